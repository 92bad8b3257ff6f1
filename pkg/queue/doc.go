// Package queue defines the basic types that all of Spillway shares: names, ids, slots, times, filters, limits and
// errors.
//
// A topic is a named stream of messages, partitioned into segments. A message's key hashes to one of 65,536 slots on a
// ring, and each segment is an append-only log that owns a range of slots. A message is identified by its segment and
// its offset in that segment.
//
// An id, a name or a receipt that parses is well formed. Every limit of the system has a single definition, and every
// error that reaches a caller has one of the codes that [Codes] lists. The package does no I/O and imports only the
// standard library.
package queue
