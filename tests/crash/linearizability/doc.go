// Package linearizability has clients use a running system and record what they ask and are answered, to be checked by the
// models of tests/support/history. tests/crash/kill and its own tests run one server on the embedded store, localstack-tests/fleet many
// on a table and bucket.
//
// Vocabulary: a client is one user of the SDK; a holder is a process that takes leases (Hold), and is killed and stopped
// like a server.
//
// Invariants: a client's calls follow from the seed, though not their times; a call is made once, or again under
// its guard, never by the SDK itself; at the end each acknowledged message has been delivered to each subscription.
//
// Non-goals: the faults, which each test makes.
package linearizability
