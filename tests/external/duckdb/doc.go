// Package duckdb reads a topic's Parquet files with DuckDB, as docs/guides/files.md describes: from the data folder of
// a local server, as one table partitioned by day. The tests of internal/background/compact cover how and when the files are
// written.
//
// The tests need the build tag clients, because they require Node.js and what tools/duckdb installs. Run them with
// `make test SUITE=duckdb`.
package duckdb
