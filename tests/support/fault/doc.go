// Package fault makes stores fail on purpose. It wraps any meta.Store and blob.Store, and a Plan decides what
// happens to each call: the store refuses it, its answer is lost, it arrives late or twice, or the process dies
// before or after it.
//
// A plan stands for one process and is shared by all of its stores. Its faults come from rules (Script), or from
// EachStep, which repeats a scenario with one fault in one call until every call has failed in every way:
//
//	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
//		records := memmeta.New(t)
//		first := open(fault.Meta(records, plan))
//		err := first.Append(ctx, batch) // may fail, at any step, in any way
//		second := open(records)         // the next process: it works on the bare store
//		// finish or retry with second, and check the invariants
//	})
//
// Names of calls. Records: "get", "get all", "query", "transact", and the meta.Op's own name for an Apply
// ("append", "put page"). Objects: "create object", "put object", "get object", "open object", "head
// object", "list objects", "delete objects".
//
// Invariants: a fault that says that nothing happened leaves the store untouched; one that says that the call was
// applied has applied it exactly once (Repeat: twice). Every error made here is a *queue.Error of a kind that the
// contract allows. Calls made at the same time are numbered as they come in, so only a single caller's order is
// fixed. All methods are safe for concurrent use.
//
// Non-goals: faults that the contracts exclude (torn objects, lost writes that were acknowledged, stale reads),
// corrupt bytes, counting costs (internal/store/meter).
package fault
