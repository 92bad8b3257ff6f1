// Package deployed finds the deployment in a stack (Account.Find), and reads the settings that it was deployed with, so that the
// next deployment changes only what the user asks for, whichever tool runs it.
//
// Settings are the `-c KEY=VALUE` pairs of docs/reference/aws.md; those at their default are omitted. The store is the
// bucket and table behind the API: either the stack's own, or adopted ones named by the settings bucket and table. The
// API never switches to another store unless the caller names the one being replaced.
package deployed
