package sim

import (
	"math/rand/v2"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func namedMutations() []Mutation {
	writesName := putsRecord[*record.Dedup]
	return []Mutation{
		onNamed("a replacement leaves the earlier job waiting", putsReceipt, omitIf(deletesEntry)).detectedBy(ruleNamedRemoved),
		onNamed("a replacement stores no new job", putsReceipt, omitIf(putsRecord[*record.Delayed])).detectedBy(ruleNamedLost),
		onNamed("a replacement ignores a concurrent one", putsReceipt, unconditionalIf(writesName)).detectedBy(ruleNamedRemoved),
		onNamed("a replacement ignores a concurrent promotion", putsReceipt, unconditionalIf(deletesEntry)).detectedBy(ruleNamedRemoved),
		onNamed("a replacement leaves no receipt", writesName, omitIf(putsReceipt)).detectedBy(ruleNamedOnce),
		onNamed("a cancellation ignores a concurrent promotion", freesName, unconditionalIf(deletesEntry)).detectedBy(ruleNamedRemoved),
		onNamed("a cancellation does not free the ID", freesName, omitIf(freesName)).detectedBy(ruleNamedLost),
		onNamed("a cancellation leaves no receipt for the send", freesName, omitIf(putsRecord[*record.Attempt])).detectedBy(ruleNamedOnce),
		onNamed("a promotion ignores a cancellation", isAppend, unconditionalIf(deletesEntry)).detectedBy(ruleNamedOnce),
		onNamed("an edit does not extend the name", putsRecord[*record.Redirect], omitIf(writesName)).detectedBy(ruleNamedFound),
		onNamed("a send ignores that it was aborted", putsRecord[*record.Delayed], unconditionalIf(putsRecord[*record.DedupOutcome])).
			detectedBy(ruleNamedFound),
	}
}

// onNamed returns a mutation that rewrites the transactions with an op for which selects is true.
func onNamed(name string, selects func(meta.Op) bool, change func([]meta.Op) []meta.Op) Mutation {
	return Mutation{Name: name, Workload: namedWorkload, Records: func(s meta.Store, _ *rand.Rand) meta.Store {
		return &mutant{Store: s, rewrite: func(ops []meta.Op) []meta.Op {
			if len(ops) > 1 && slices.ContainsFunc(ops, selects) {
				return change(ops)
			}
			return ops
		}}
	}}
}

func omitIf(matches func(meta.Op) bool) func([]meta.Op) []meta.Op {
	return func(ops []meta.Op) []meta.Op { return slices.DeleteFunc(ops, matches) }
}

func unconditionalIf(matches func(meta.Op) bool) func([]meta.Op) []meta.Op {
	return func(ops []meta.Op) []meta.Op {
		for i, op := range ops {
			if put, ok := op.(meta.Put); ok && matches(op) {
				put.If = meta.Any()
				ops[i] = put
			}
			if del, ok := op.(meta.Delete); ok && matches(op) {
				del.If = meta.Any()
				ops[i] = del
			}
		}
		return ops
	}
}

func isAppend(op meta.Op) bool {
	_, ok := op.(record.Append)
	return ok
}

func deletesEntry(op meta.Op) bool {
	del, ok := op.(meta.Delete)
	return ok && del.Kind == meta.KindDelayed
}

// putsReceipt reports whether op stores the receipt of a replacement. That of a send has no hash.
func putsReceipt(op meta.Op) bool {
	put, _ := op.(meta.Put)
	attempt, ok := put.Record.(*record.Attempt)
	return ok && attempt.Hash != "" && attempt.Response != nil
}

func freesName(op meta.Op) bool {
	put, _ := op.(meta.Put)
	rec, ok := put.Record.(*record.Dedup)
	return ok && rec.Entry == "" && rec.Commit.Segment == ""
}
