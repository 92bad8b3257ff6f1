// Package local runs the whole of Spillway in one process on embedded storage: it opens a data folder and
// has internal/server serve it. It also checks, backs up and restores such a folder.
//
// Vocabulary: a data folder holds everything (objects/, meta.db with its write-ahead log, url.key).
//
// Invariants: one process per data folder; a folder that has lost a part is refused, not initialised again.
//
// Non-goals: command lines and environments (cmd/spillway), several processes on one folder.
package local
