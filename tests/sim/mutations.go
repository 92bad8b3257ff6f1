package sim

import (
	"context"
	"math/rand/v2"
	"slices"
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
		scaleMutations(), streamMutations(), redriveMutations(), triggerMutations(),
	)
	often := map[string][]string{
		"fences are answered and not set":            {"update-topic", "process"},
		"all shards of the index but one look empty": {"throttled"},
		"delayed entries are changed at any version": {"edit", "cancel", "promote"},
		"segment changes ignore the topic's version": {"split", "rescale"},
		"segment changes ignore all versions":        {"split", "rescale"},
		"retry does not look in predecessors":        {"split"},
	}
	all = append(all, floodMutations()...)
	for i := range all {
		all[i].From, all[i].Often = foundBy[all[i].Name], append(all[i].Often, often[all[i].Name]...)
	}
	return all
}

// foundBy holds the seed that last detected each mutation, if that was not the first seed.
var foundBy = map[string]uint64{ //checks:state it is never changed
	"redrive settles before it appends":             97,
	"purge skips nothing":                           33,
	"a dispatcher sleeps and leaves its mark":       56,
	"a dispatcher sleeps without a last look":       56,
	"a dispatcher overlooks the calls of others":    56,
	"archived segments are not found":               116,
	"segments are removed and not archived":         90,
	"append does not look for its refs in the tail": 36,
	"append ignores the seal":                       9,
	"retried appends leave no marker":               45,
	"reads of heads are stale":                      17,
	"transactions are torn":                         2,
	"roll forgets the producers that it moves":      48,
	"append takes a moved producer for a new one":   248,
	"nothing says which keys have leaves":           37,
	"claims ignore the next offset":                 52,
	"claims do not know the backoff":                89,
	"claims take messages of other claims":          3,
	"acks ignore whose claim it is":                 30,
	"acks include the next message":                 68,
	"releases do not count the delivery":            18,
	"acks are answered and not carried out":         4,
	"dead letters are not appended after expiry":    6,
	"dead letters are not appended on rejection":    23,
	"dead letters stay claimable":                   6,
	"promotion leaves the entry":                    52,
	"promotion does not append":                     52,
	"delayed entries are changed at any version":    356,
	"attempts are overwritten":                      22,
	"all shards of the index but one look empty":    145,
	"clocks run ahead":                              3,
	"garbage is deleted without a grace period":     5,
	"topics are removed without a grace period":     102,
	"object releases are not recorded":              67,
	"removals are not recorded":                     19,
	"objects are said to have one owner":            3,
	"object references end at the first release":    125,
	"segment changes ignore the topic's version":    4,
	"segment changes ignore all versions":           4,
	"successors' ranges end one slot early":         21,
	"replaced segments' heads stay open":            21,
	"replaced segments have no successors":          21,
	"successors start in the old epoch":             21,
	"the leader's changes ignore the lease":         21,
	"segment changes record no event":               21,
	"retry does not look in predecessors":           200,
	"merges go below the minimum":                   82,
	"splits go above the maximum":                   17,
	"the segment map is out of date":                21,
	"fences are answered and not set":               808,
	"nothing says when leaves are due":              5,
	"leaves hold what their cursor keeps":           5,
	"a split loses the last of its leaves":          5,
	"subscriptions pass a segment that they need":   130,
	"retention deletes without a grace period":      27,
	"pages are deleted before the start is raised":  11,
	"retention drops unfinished messages":           139,
	"payloads expire by their creation":             75,

	"a filter skips the committed offset wrongly": 33,
	"a key's limit does not count its leaves":     25,

	"rename overwrites its target":                23,
	"rename leaves the old name":                  1,
	"rename does not tell the sweep":              251,
	"re-pointing keeps the old topic":             2,
	"fork does not notice a split":                14,
	"fork does not notice a deletion":             37,
	"fork leaves out segments that were split":    3,
	"delete forgets the forks":                    26,
	"expire below a fork":                         49,
	"seal does not wait for delayed messages":     17,
	"gates are not raised":                        30,
	"a split does not notice a fence":             63,
	"append ignores the expected offset":          8,
	"only segments that get messages are checked": 19,
	"truncate does not wait for caches":           249,
	"a split forgets the truncation":              29,
	"acks are lost after a truncation":            7,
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
		onHead("append takes a moved producer for a new one", func(_ *record.Append, h *record.Head) { h.ProducersEvicted = false }),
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
		mutateOps("roll forgets the producers that it moves", func(p meta.Put, _ *rand.Rand) meta.Op {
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
		leave("nothing says when leaves are due", meta.KindLeafDue),
		leave("nothing says which keys have leaves", meta.KindChainMark),
		mutateOps("leaves hold what their cursor keeps", func(u record.ClaimUpdate, _ *rand.Rand) meta.Op {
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
		onCursor("acks ignore whose claim it is", func(s *record.AckUpdate, c *record.Cursor) {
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
		mutateOps("acks are answered and not carried out", func(s record.AckUpdate, rng *rand.Rand) meta.Op {
			if len(s.Done) > 0 && rng.IntN(10) == 0 {
				return nil
			}
			return s
		}),
		alterQueries("claims do not know the backoff", func(r meta.Record) meta.Record {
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
		mutateOps("fences are answered and not set", func(a record.Append, _ *rand.Rand) meta.Op {
			if len(a.Refs) == 0 {
				return nil
			}
			return a
		}),
		{Name: "single puts are repeated", Records: func(s meta.Store, rng *rand.Rand) meta.Store {
			return &resending{Store: s, rng: rng}
		}},
		{Name: "all shards of the index but one look empty", Records: func(s meta.Store, _ *rand.Rand) meta.Store { return oneShard{s} }},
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
