package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// distributionMutations returns bugs that affect only distributed cursors.
func distributionMutations() []Mutation {
	all := []Mutation{
		mutateOps("distributed leaves are not indexed", func(p meta.Put, _ *rand.Rand) meta.Op {
			if due, ok := p.Record.(*record.LeafDue); ok && strings.Contains(due.Leaf, ".") {
				return nil
			}
			return p
		}).detectedBy(ruleLeafIndex),
		mutateOps("distributions reset the delivery count", func(p meta.Put, _ *rand.Rand) meta.Op {
			if leaf, ok := p.Record.(*record.Cursor); ok && isDistributedLeaf(leaf) {
				altered := *leaf
				altered.Retries = slices.Clone(leaf.Retries)
				for i := range altered.Retries {
					altered.Retries[i].Attempts = 0
				}
				p.Record = &altered
			}
			return p
		}).detectedBy("claim"),
		hideShards("claims do not wait for distributed keys", func(q meta.Range) bool { return !q.Reverse && q.Limit > 1 }).detectedBy(ruleDistributedKeys),
		hideShards("acks do not search the shards", func(q meta.Range) bool { return q.Reverse }).detectedBy("ack"),
	}
	for i := range all {
		all[i].Often = []string{Distributions}
	}
	uncounted := hideShards("limits do not count shared leaves", func(q meta.Range) bool { return !q.Reverse && q.Limit > 1 }).detectedBy(ruleDistributedKeys)
	uncounted.Often = []string{Tenants}
	return append(all, uncounted)
}

// hideShards returns a mutation in which the matching queries find nothing in the shards of a cursor.
func hideShards(name string, matches func(meta.Range) bool) Mutation {
	return Mutation{Name: name, Records: func(s meta.Store, _ *rand.Rand) meta.Store { return hiddenShards{s, matches} }}
}

type hiddenShards struct {
	meta.Store
	matches func(meta.Range) bool
}

// Query implements meta.Store.
func (s hiddenShards) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if strings.HasPrefix(q.PK, "c/") && strings.Contains(q.PK, ".") && s.matches(q) {
		return meta.Page{}, nil
	}
	return s.Store.Query(ctx, q)
}
