// Package local embeds a Spillway server in a Go program. It is the server of "spillway serve" on a data folder: the
// HTTP and SQS APIs, metrics, triggers and background tasks. The package also backs up and restores a data
// folder. For a server in a test, see package spillwaytest.
//
// A data folder holds all state: objects/, meta.db with its write-ahead log, and url.key. Only one process can use it
// at a time. A folder that has lost one of its parts is rejected, not initialized again.
//
// The package reads no flags and no environment variables of its own, and handles no signals.
//
// Functions and methods with internal types that have no alias here, such as Check and ReadRecords, serve the command
// line and are not API.
package local
