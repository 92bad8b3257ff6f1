// Package claimplan decides which messages a claim takes from one cursor record. Make turns a record and a request into an update. It
// may read the log and the cursor's leaves, but writes to no store. Package consume chooses the records, and writes the updates.
//
// A plan scans the record's due entries and then the new messages, and turns the selection into claims (plan.go). A FIFO claim, a
// trigger's selector and a fair subscription each have their own order of scans. admission.go adds the same rules to all of those.
//
// Pitfall: with ordering by key, the messages of a key that a plan selects must always be that key's first unfinished ones. The
// conditional update does not detect a message that was left out.
package claimplan
