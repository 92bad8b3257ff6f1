// Package deployed knows what a stack of Spillway was deployed with, so that the next deployment changes only what it is told
// to, whichever program makes it.
//
// Vocabulary: settings are those of docs/guides/aws.md, by their keys and with values in the form of `-c KEY=VALUE`; those at their
// default are not among them. The store is the bucket and the table behind the API: the stack's own, or adopted ones, which
// the settings bucket and table name.
//
// Invariants: the API never gets another store unless the caller names the one that it gives up.
//
// Non-goals: synthesizing templates (infra), and deploying them.
package deployed
