// Package fault injects failures into a meta.Store or a blob.Store. A Plan decides what happens to each call: the store
// rejects it, its response is lost, it arrives late or twice, its request runs out of time, or the process crashes before
// or after it.
//
// A plan represents one process and is shared by all of that process's stores. Its faults come from rules (NewPlan) or
// from EachStep, which repeats a scenario with one fault at a time until every call has failed in every way:
//
//	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
//		records := memmeta.New(t)
//		err := open(fault.Meta(records, plan)).Append(ctx, batch) // may fail at any step, in any way
//		err = plan.Recover(func(plan *fault.Plan) error {
//			return open(fault.Meta(records, plan)).Append(ctx, batch) // may fail too, and then runs again
//		})
//		// check the invariants on the bare store
//	})
//
// EachSite does the same for scenarios of a whole system, and can take a sample of the calls of each call site.
//
// Calls of the metadata store are named "get", "get all", "query" and "transact"; an Apply has the name of its op, such
// as "append" or "put page". Calls of the blob store are named "create object", "put object", "get object", "open
// object", "head object", "list objects", "delete objects", "start upload", "put part", "complete upload" and
// "abort upload".
//
// Every injected fault obeys the stores' contracts. An error that says that nothing happened leaves the store
// untouched, and no call is executed more than once except under Repeat. There are no torn objects, lost acknowledged
// writes, stale reads or corrupt bytes. Replicated adds writes that can be read although a failover would lose them.
//
// Concurrent calls are numbered in order of arrival, so only a single caller's order is repeatable. All methods are
// safe for concurrent use.
package fault
