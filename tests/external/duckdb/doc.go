// Package duckdb reads the Parquet files of topics with DuckDB, as the users of docs/guides/files.md do: in the data folder of a local
// server, as one table by day.
//
// The tests are built with the tag clients alone, since they want Node.js and what tools/duckdb installs: `make test-duckdb`.
//
// Non-goals: how files are written and when, which internal/jobs/compact tests.
package duckdb
