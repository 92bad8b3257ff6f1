// Package powerloss simulates power failures under a directory, for code that uses the real file system.
//
// A seccomp filter stops every fsync and fdatasync of the test's process, including those of libraries. At each one the
// package reads the directory tree and records a Cut: what is durable, and what has changed since. A test then opens
// images of each cut, which have all durable data and a subset of the changes. This needs Linux 5.7, but no privileges.
//
// Syncing a file makes its content and size durable, and syncing a directory its entries. Until then each sector, size
// and entry independently has either its durable or its latest value. The model leaves out values that were overwritten
// in between, torn sectors and failed syncs. It does not recognize O_SYNC, msync or syncfs.
package powerloss
