// Package minio tests that a real MinIO server can send its bucket events to a topic without an adapter.
//
// The test has the build tag postgres, and `make test SUITE=postgres` installs MinIO and runs it.
package minio
