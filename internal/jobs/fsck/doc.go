// Package fsck checks that what the stores hold fits together: it reads every record, lists every object, and says what is
// missing, corrupt, unreferenced or inconsistent.
//
// Vocabulary: a look is one walk over everything; a suspect is what the first look found wrong; bytes are an object or a payload
// record; an account is what is known of some bytes; a run is what one ref owns of them (internal/jobs/compact).
//
// Invariants:
//   - Without Options.Repair nothing is written.
//   - It may run beside any number of processes that use the stores. Things move meanwhile, so only what two looks find wrong
//     is reported, and bytes that nothing refers to only when they are old: others may be about to be used.
//   - A repair never removes what a message needs: it hands what is left over to the compactor, which looks for owners by itself.
//
// Memory grows with what the first look has to remember: about 100 bytes for each object and for each small batch that is not merged
// yet, 500 for a segment and 200 for a subscription's state in a segment. It does not grow with messages.
//
// Non-goals: mending what was lost, checks of a running process.
package fsck
