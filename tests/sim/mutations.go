package sim

import (
	"context"
	_ "embed"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Mutations returns the deliberate bugs that the simulator must detect, each within a few hundred runs.
func Mutations() []Mutation {
	all := slices.Concat(
		logMutations(), claimMutations(), delayMutations(), collectMutations(), retainMutations(),
		scaleMutations(), streamMutations(), redriveMutations(), triggerMutations(), groupMutations(), ownershipMutations(),
	)
	often := map[string][]string{
		"sequence barriers report success but are not set": {"update-topic", "process"},
		"delayed index queries see only the first shard":   {"throttled"},
		"delayed entries are changed at any version":       {"edit", "cancel", "promote"},
		"segment changes ignore the topic's version":       {"split", "rescale"},
		"segment changes ignore all versions":              {"split", "rescale"},
		"retry does not look in predecessors":              {"split"},
	}
	all = slices.Concat(all, floodMutations(), forwardMutations(), fanOutMutations(), rateMutations(), failoverMutations(), signalMutations())
	all = slices.Concat(all, namedMutations(), revertMutations(), activityMutations(), distributionMutations(), gateMutations())
	all = slices.Concat(all, starvationMutations(), leafIndexMutations(), jobMutations(), freeingMutations())
	seeds := foundBy()
	for i := range all {
		all[i].From, all[i].Often = seeds[all[i].Name], append(all[i].Often, often[all[i].Name]...)
	}
	return all
}

// mutationSeeds has a line for each mutation, with the seed that last detected it and its name. `make test SUITE=mutations` writes it.
//
//go:embed mutation_seeds.txt
var mutationSeeds string //checks:state it is never changed

// foundBy returns the seed that last detected each mutation.
func foundBy() map[string]uint64 {
	seeds := make(map[string]uint64)
	for line := range strings.Lines(mutationSeeds) {
		seed, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		seeds[name], _ = strconv.ParseUint(seed, 10, 64) // without a valid seed, the search starts at the first
	}
	return seeds
}

func logMutations() []Mutation {
	return []Mutation{
		onHead("append does not look for its refs in the tail", func(_ *record.Append, h *record.Head) {
			h.Tail = nil
		}),
		onHead("append ignores the producer's sequence, and the tail", func(_ *record.Append, h *record.Head) {
			h.Producers, h.Tail = nil, nil
		}),
		onHead("append ignores the seal", func(_ *record.Append, h *record.Head) { h.Sealed = false }),
		onHead("append treats an evicted producer as new", func(_ *record.Append, h *record.Head) { h.ProducersEvicted = false }),
		mutateOps("retried appends leave no marker", func(a record.Append, _ *rand.Rand) meta.Op {
			a.SeenFrom, a.Deadline = nil, 0
			if a.Producer != nil && record.IsRetryMarker(a.Producer.ID) {
				a.Producer = nil
			}
			return a
		}),
		mutateOps("append does not put its payload", func(a record.Append, _ *rand.Rand) meta.Op {
			a.Payload = nil
			return a
		}),
		mutateOps("append is doubled", func(a record.Append, rng *rand.Rand) meta.Op {
			if rng.IntN(10) == 0 && len(a.Refs) == 1 {
				again := a.Refs[0]
				again.ID[0] ^= 1
				a.Refs = []record.Ref{a.Refs[0], again}
			}
			return a
		}),
		{Name: "append is acknowledged before it is durable", Records: acksEarly},
		omitBeside[meta.Put, record.Trim]("roll loses the page"),
		mutateOps("roll trims one ref too many from the page", func(p meta.Put, _ *rand.Rand) meta.Op {
			if page, ok := p.Record.(*record.RefPage); ok && len(page.Refs) > 1 {
				altered := *page
				altered.Refs = altered.Refs[:len(altered.Refs)-1]
				p.Record = &altered
			}
			return p
		}),
		omitBeside[record.Trim, meta.Put]("roll does not trim the head"),
		mutateOps("roll loses the producers that it evicts", func(p meta.Put, _ *rand.Rand) meta.Op {
			if p.Record.Kind() == meta.KindProducer {
				return nil
			}
			return p
		}),
		{Name: "objects are lost", Objects: func(s blob.Store, rng *rand.Rand) blob.Store { return &blobMutant{s, rng} }},
		{Name: "reads of heads are stale", Records: func(s meta.Store, _ *rand.Rand) meta.Store {
			return &staleReads{s, make(map[meta.Key]meta.Item), make(map[meta.Key]meta.Item)}
		}},
		{Name: "transactions are torn", Records: tornTransactions},
	}
}

func claimMutations() []Mutation {
	leave := func(name string, kind meta.Kind) Mutation {
		return mutateOps(name, func(p meta.Put, _ *rand.Rand) meta.Op {
			if p.Record.Kind() == kind {
				return nil
			}
			return p
		})
	}
	return []Mutation{
		leave("due times of leaves are not recorded", meta.KindLeafDue),
		leave("chain marks are not recorded", meta.KindChainMark),
		mutateOps("a cursor split leaves its claims in the parent too", func(u record.ClaimUpdate, _ *rand.Rand) meta.Op {
			if u.Split.End != 0 {
				return nil
			}
			return u
		}),
		mutateOps("a split loses the last of its leaves", func(p meta.Put, _ *rand.Rand) meta.Op {
			if c, ok := p.Record.(*record.Cursor); ok && c.Leaf != "" && len(c.Claims) > 0 {
				return nil
			}
			return p
		}),
		onCursor("claims ignore the next offset", func(t *record.ClaimUpdate, c *record.Cursor) {
			if t.From != t.To && len(c.Claims) > 0 {
				c.Next = t.From
			}
		}),
		onCursor("claims take messages of other claims", func(t *record.ClaimUpdate, _ *record.Cursor) {
			t.Drop = nil
		}),
		onCursor("acks ignore the claim ID", func(s *record.AckUpdate, c *record.Cursor) {
			for _, id := range slices.SortedFunc(claimIDs(c), compareClaims) {
				if len(s.Done) > 0 && c.Claims[id].Holds(s.Done[0].Lo) {
					s.Claim = id
				}
			}
		}),
		mutateOps("acks include the next message", func(s record.AckUpdate, _ *rand.Rand) meta.Op {
			if len(s.Done) > 0 {
				s.Done = slices.Clone(s.Done)
				s.Done[len(s.Done)-1].Hi++
			}
			return s
		}),
		mutateOps("releases do not count the delivery", func(s record.AckUpdate, _ *rand.Rand) meta.Op {
			s.Release = slices.Clone(s.Release)
			for i := range s.Release {
				s.Release[i].Attempts = 0
			}
			return s
		}),
		mutateOps("acks report success but are not stored", func(s record.AckUpdate, rng *rand.Rand) meta.Op {
			if len(s.Done) > 0 && rng.IntN(10) == 0 {
				return nil
			}
			return s
		}),
		alterQueries("claims ignore the backoff", func(r meta.Record) meta.Record {
			if sub, ok := r.(*record.Subscription); ok {
				altered := *sub
				altered.Backoff = nil
				return &altered
			}
			return r
		}),
		omitBeside[record.Append, record.ClaimUpdate]("dead letters are not appended after expiry"),
		omitBeside[record.Append, record.AckUpdate]("dead letters are not appended on rejection"),
		omitBeside[record.ClaimUpdate, record.Append]("dead letters stay claimable"),
	}
}

func delayMutations() []Mutation {
	return []Mutation{
		omitBeside[meta.Delete, record.Append]("promotion leaves the entry"),
		omitBeside[record.Append, meta.Delete]("promotion does not append"),
		mutateOps("delayed entries are changed at any version", func(d meta.Delete, _ *rand.Rand) meta.Op {
			d.If = meta.Any()
			return d
		}),
		mutateOps("attempts are overwritten", func(p meta.Put, _ *rand.Rand) meta.Op {
			if p.Record.Kind() == meta.KindAttempt {
				p.If = meta.Any()
			}
			return p
		}),
		mutateOps("sequence barriers report success but are not set", func(a record.Append, _ *rand.Rand) meta.Op {
			if len(a.Refs) == 0 {
				return nil
			}
			return a
		}),
		{Name: "single puts are repeated", Records: func(s meta.Store, rng *rand.Rand) meta.Store {
			return &resending{Store: s, rng: rng}
		}},
		{Name: "delayed index queries see only the first shard", Records: func(s meta.Store, _ *rand.Rand) meta.Store { return oneShard{s} }},
		{Name: "clocks run ahead", ClockAhead: 20 * time.Second},
	}
}

// oneShard hides all shards of a delayed index except the first.
type oneShard struct{ meta.Store }

// Query implements meta.Store.
func (s oneShard) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if strings.HasPrefix(q.PK, "d/") && !strings.HasSuffix(q.PK, "/0") {
		return meta.Page{}, nil
	}
	return s.Store.Query(ctx, q)
}
