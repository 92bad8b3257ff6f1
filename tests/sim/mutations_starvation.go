package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// starvationMutations returns bugs that lose nothing, and that a run which drains would not notice.
func starvationMutations() []Mutation {
	all := []Mutation{
		{Name: "leaves keep their first place in the index", Records: keepsLeafEntries},
		{Name: "the leaves that became due last come first", Records: func(s meta.Store, _ *rand.Rand) meta.Store { return newestLeavesFirst{s} }},
		alterQueries("claims do not see truncations", func(r meta.Record) meta.Record {
			if topic, ok := r.(*record.Topic); ok {
				altered := *topic
				altered.Start = record.Cut{}
				return &altered
			}
			return r
		}),
	}
	for i := range all {
		all[i].Workload, all[i].Rule = starvationWorkload, ruleStarvation
	}
	return all
}

// keepsLeafEntries gives each leaf one index entry, which is always due and stays for as long as the leaf exists.
func keepsLeafEntries(s meta.Store, _ *rand.Rand) meta.Store {
	m := &mutant{Store: s}
	m.rewrite = func(ops []meta.Op) []meta.Op {
		for i, op := range ops {
			put, _ := op.(meta.Put)
			if due, ok := put.Record.(*record.LeafDue); ok {
				altered := *due
				altered.At = min(due.At, 2) // 1 marks a deferred flood
				put.Record = &altered
				ops[i] = put
			}
		}
		return slices.DeleteFunc(ops, func(op meta.Op) bool {
			_, deletes := op.(meta.Delete)
			due, isEntry := m.find(op.Target()).(*record.LeafDue)
			if !deletes || !isEntry {
				return false
			}
			page, err := s.Query(context.Background(), due.First())
			return err == nil && len(page.Items) > 0
		})
	}
	return m
}

// newestLeavesFirst reverses the entries of a leaf index that are due.
type newestLeavesFirst struct{ meta.Store }

// Query implements meta.Store.
func (s newestLeavesFirst) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := s.Store.Query(ctx, q)
	dueBy, n := queue.MillisOf(time.Now().Add(-maxSkew)), 0
	for _, item := range page.Items {
		if due, ok := item.Record.(*record.LeafDue); ok && due.At <= dueBy {
			n++
		}
	}
	if !page.More {
		slices.Reverse(page.Items[:n])
	}
	return page, err
}

// leafIndexMutations returns bugs that only delay messages, until their claims would have expired.
func leafIndexMutations() []Mutation {
	all := []Mutation{
		mutateOps("index entries are a minute late", func(p meta.Put, _ *rand.Rand) meta.Op {
			if due, ok := p.Record.(*record.LeafDue); ok {
				altered := *due
				altered.At = due.At.Add(time.Minute)
				p.Record = &altered
			}
			return p
		}).detectedBy(ruleLeafIndex),
		omitBeside[meta.Put, record.AckUpdate]("settles do not update the index").detectedBy(ruleLeafIndex),
		{Name: "claims see index entries an hour late", Rule: ruleLate, Records: func(s meta.Store, _ *rand.Rand) meta.Store { return laggingIndex{s} }},
	}
	for i := range all {
		all[i].Often = []string{LongClaims}
	}
	return all
}

// laggingIndex adds an hour to the entries of a leaf index that queries return, unless they have been due for that long.
type laggingIndex struct{ meta.Store }

// Query implements meta.Store.
func (s laggingIndex) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := s.Store.Query(ctx, q)
	for i, item := range page.Items {
		if due, ok := item.Record.(*record.LeafDue); ok && due.At.Add(time.Hour) > queue.MillisOf(time.Now()) {
			altered := *due
			altered.At = due.At.Add(time.Hour)
			page.Items[i].Record = &altered
		}
	}
	return page, err
}
