// Package access tests that a token with prefixes stays within them, through the native and the SQS API of a whole system on the
// memory drivers (docs/internals/decisions/0050).
//
// Vocabulary: the operator has a token without prefixes, and the tenant an admin token for names that begin with "shop-". A reference
// is anything that connects a topic to another topic, name or target.
//
// Invariants: every name outside the tenant's prefix contains "payroll", and no response to the tenant may have that word unless
// its request had it.
//
// Non-goals: which right each route needs (internal/transport/rest); signatures (internal/transport/sqsauth).
package access
