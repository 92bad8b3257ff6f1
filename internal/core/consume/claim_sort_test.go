package consume_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

const tenants, jobsOfTenant = 20, 6

// tenantJobs has the bodies "a0 b0 ... a1 b1 ...".
func tenantJobs() string { return eachKey(jobsOfTenant, tenantRound()) }

func tenantRound() string {
	var round []string
	for i := range tenants {
		round = append(round, fmt.Sprintf("%c#", 'a'+i))
	}
	return strings.Join(round, " ")
}

func limitToOne(s *record.Subscription) { s.MaxInFlightPerKey = 1 }

// newBusyTenants returns a backlog in which the first job of each tenant has been running for a while.
func newBusyTenants(t *testing.T, plan *fault.Plan, change func(*record.Subscription)) *contendedBacklog {
	b := newContendedBacklog(t, plan, func(s *record.Subscription) {
		s.MaxInFlight = queue.DefaultMaxInFlight
		change(s)
	}, tenantJobs())
	service := b.Service
	b.UseBareProcess()
	b.held = b.Claim("a", tenants)
	// Only the claims of a cursor that has been contended expect others at its chains.
	b.Must(b.Service.Cursors.SetDistribution(t.Context(), b.Cursor(b.m, b.seg), record.DistributionAbandoned))
	b.Service = service
	b.Advance(cursors.MaxActiveTime)
	return b
}

// withChains runs a test after polls have found all tenants at their limit for some seconds.
func withChains(t *testing.T, change func(*record.Subscription), test func(*testing.T, *contendedBacklog)) {
	faketime.Test(t, func(t *testing.T) {
		b := newBusyTenants(t, nil, change)
		b.WantClaim("at the limit", 1, "")
		for range 3 {
			b.Advance(time.Second)
			b.WantClaim("still at the limit", 1, "")
		}
		if first := b.Cursor(b.m, b.seg); first.Next != tenants*jobsOfTenant || len(first.Retries)+len(first.Claims) > 0 {
			t.Fatalf("the first record is %+v, want all messages in chains", first)
		}
		b.Advance(cursors.DistributionTime) // no sort follows
		// Each claim replaces some of the index entries that are due, which leaves one for the expiry of each tenant's job.
		for range 3 * tenants {
			b.WantClaim("at the limit", 1, "")
		}
		test(t, b)
		b.WantValidCursors(b.m)
	})
}

func eachKeyedKind(t *testing.T, test func(*testing.T, func(*record.Subscription))) {
	for name, change := range map[string]func(*record.Subscription){"limited": limitToOne, "ordered": orderByKey} {
		t.Run(name, func(t *testing.T) { test(t, change) })
	}
}

// ackAndClaim acknowledges a message in a claim of one, and checks the body of the next.
func (b *contendedBacklog) ackAndClaim(done consumetest.Received, visibility time.Duration, want string) {
	b.T.Helper()
	got := b.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 1, Visibility: visibility, Ack: []queue.Receipt{done.Receipt()}})
	if len(got) != 1 || got[0].Body != want {
		b.T.Fatalf("after the ack of %s, claimed %+v, want %s", done.Body, got, want)
	}
}

func TestStoreCallsOfBusyTenants(t *testing.T) {
	eachKeyedKind(t, func(t *testing.T, change func(*record.Subscription)) {
		withChains(t, change, func(_ *testing.T, b *contendedBacklog) {
			b.ackAndClaim(b.held[3], 0, "d1") // renews the time of the last claim
			b.Advance(time.Second)
			b.WantOps("poll", "get cursor 1, get head 1, query due 1", func() { b.WantClaim("at the limit", 1, "") })
			b.WantOps("ack and claim", "get cursor 1, get head 1, query cursor 1, query due 1, take 1", func() { b.ackAndClaim(b.held[2], 0, "c1") })
			b.Advance(cursors.DistributionTime)
			extension := "query cursor 1, settle 1"
			if b.m.Subscriptions["sub"].OrderedByKey() {
				extension = "put due 1, " + extension
			}
			b.WantOps("extension", extension, func() {
				errs, err := b.Service.Extend(b.T.Context(), "a", "sub", consumetest.Receipts(b.held[:1]), time.Hour)
				b.WantNoErrors("extension", errs, err)
			})
		})
	})
}

func TestNextJobOfATenantExpiresOnTime(t *testing.T) {
	eachKeyedKind(t, func(t *testing.T, change func(*record.Subscription)) {
		withChains(t, change, func(_ *testing.T, b *contendedBacklog) {
			b.ackAndClaim(b.held[2], time.Second, "c1")
			b.Advance(time.Second)
			b.WantClaim("after the short visibility timeout", 1, "c1")
		})
	})
}

func TestWaitingTenantGoesBeforeAnAcknowledgedOne(t *testing.T) {
	eachKeyedKind(t, func(t *testing.T, change func(*record.Subscription)) {
		withChains(t, change, func(_ *testing.T, b *contendedBacklog) {
			b.Ack("a", b.held[:1])
			b.Advance(2 * time.Second)
			b.ackAndClaim(b.held[2], 0, "a1")
			b.WantClaim("the acknowledged tenant", 1, "c1")
		})
	})
}

func TestNewTenantPassesBusyOnes(t *testing.T) {
	eachKeyedKind(t, func(t *testing.T, change func(*record.Subscription)) {
		faketime.Test(t, func(t *testing.T) {
			b := newBusyTenants(t, nil, change)
			b.AddKeys(b.seg, true, "new1")
			b.WantClaim("behind the backlog", 1, "new1")
		})
	})
}

func TestStoreCallsOfSteadySends(t *testing.T) {
	eachKeyedKind(t, func(t *testing.T, change func(*record.Subscription)) {
		withChains(t, change, func(t *testing.T, b *contendedBacklog) {
			b.Advance(time.Second)
			b.AddKeys(b.seg, false, "new1")
			b.WantOps("the first claim, which finds the shards empty", "get cursor 1, get head 1, get payload 1, query 9, query chain 1, query due 1, take 2", func() {
				b.WantClaim("a new tenant", 1, "new1")
			})
			b.AddKeys(b.seg, false, "other1")
			b.WantOps("the next", "get cursor 1, get head 1, get payload 1, query 1, query chain 1, take 1", func() {
				b.WantClaim("another new tenant", 1, "other1")
			})
			b.AddKeys(b.seg, false, "a6 last1")
			b.WantClaim("behind a job of a busy tenant", 2, "last1")
		})
	})
}

// lostEntries hides each entry of the index from a Get, as if competing claims had just deleted it. It counts those calls.
type lostEntries struct {
	meta.Store
	gets *int
}

func (s lostEntries) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	item, err := s.Store.Get(ctx, key)
	if _, isEntry := item.Record.(*record.LeafDue); isEntry {
		*s.gets++
		return meta.Item{}, &queue.Error{Op: "get", Kind: queue.KindNotFound}
	}
	return item, err
}

func TestPollLeavesAPageOfTheIndexToThoseAhead(t *testing.T) {
	withChains(t, limitToOne, func(t *testing.T, b *contendedBacklog) {
		for i := range 18 { // a page of outdated entries
			b.Put(&record.LeafDue{Subscription: b.m.Subscriptions["sub"].ID, Segment: b.seg.ID, At: b.Millis(), Leaf: string(record.ChainOf(uint64(i + 1)))})
		}
		b.Advance(time.Second)
		b.Ack("a", b.held[:1])
		gets := 0
		b.Service = processOnDynamoDB(b.Fixture, lostEntries{b.Meta, &gets})
		b.WantClaim("on the next page", 1, "a1")
		if gets != 2 {
			t.Errorf("the claim has checked %d entries, want 2", gets)
		}
	})
}

func TestSuccessorsShareOneReadOfAContendedAncestor(t *testing.T) {
	withChains(t, limitToOne, func(t *testing.T, b *contendedBacklog) {
		b.m = publish(b.Fixture, splitSegment(b.Fixture, b.m, b.seg))
		for _, seg := range b.m.Open {
			b.AddKeys(seg, false, "a6")
		}
		b.Advance(cursors.DistributionLease + cursors.DistributionTime)
		b.WantClaim("to fill the caches", 1, "")
		b.Service.Repeatable = true // so that the ancestor's turn does not come between those of its successors
		b.WantOps("a poll", "get 2, get all chain 2, get cursor 2, get head 4, query 17, query chain 2, query cursor 3, query due 1", func() {
			b.WantClaim("at the limit", 1, "")
		})
		b.Ack("a", b.held[1:2])
		b.WantClaim("after an ack in the ancestor", 1, "b1")
	})
}

func TestFastOrderedJobsGetNoChains(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := newContendedBacklog(t, nil, orderByKey, tenantJobs())
		wantCount(t, "the first jobs", b.Claim("a", tenants), tenants)
		b.WantClaim("while those run", 1, "")
		if n := b.CountLeaves(b.m, b.seg); n != 0 {
			t.Errorf("the cursor has %d leaves, want none", n)
		}
	})
}

func countChains(f *consumetest.Fixture, m *catalog.Map, seg *record.Segment) (n int) {
	for _, item := range f.QueryAll(f.Cursor(m, seg).Key().PK) {
		if _, isMark := item.Record.(*record.ChainMark); isMark {
			n++
		}
	}
	return n
}

// work lets workers of one handler drain a backlog, and checks the limit and the order of each key. Each claim has a new process.
func (b *contendedBacklog) work(t *testing.T, workers, jobs, limit int, jobTime time.Duration) (mostChains int) {
	b.T.Helper()
	var all, running []consumetest.Received
	last := make(map[string]queue.Offset)
	for round := 0; len(all) < jobs; round++ {
		if round == jobs {
			b.T.Fatalf("only %d of %d jobs have started", len(all), jobs)
		}
		perKey := make(map[string]int)
		for range workers {
			b.Restart()
			b.Advance(jobTime / time.Duration(workers))
			running = append(running, b.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 1, FreeSlots: new(1), Visibility: time.Hour})...)
		}
		for _, m := range running {
			key := string(consumetest.KeyOf(m.Body))
			perKey[key]++
			if perKey[key] > limit || limit == 1 && m.Offset < last[key] {
				b.T.Fatalf("%s has started out of turn, among %v", m.Body, consumetest.Offsets(running))
			}
			last[key] = m.Offset
		}
		mostChains = max(mostChains, countChains(b.Fixture, b.m, b.seg))
		b.Ack("a", running)
		all, running = append(all, running...), nil
	}
	wantEachOffsetOnce(t, all, queue.Offset(jobs))
	b.WantValidCursors(b.m)
	return mostChains
}

func TestOnlyTenantsThatStayAtTheirLimitGetChains(t *testing.T) {
	for name, c := range map[string]struct {
		limit   int
		jobTime time.Duration
		chains  bool
	}{
		"fast jobs, one at a time": {1, time.Second, false},
		"fast jobs, two at a time": {2, time.Second, false},
		"slow jobs, one at a time": {1, 20 * time.Second, true},
		"slow jobs, two at a time": {2, 20 * time.Second, true},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				b := newContendedBacklog(t, nil, func(s *record.Subscription) { s.MaxInFlightPerKey = c.limit }, eachKey(12, tenantRound()))
				if chains := b.work(t, 3*tenants, 12*tenants, c.limit, c.jobTime); chains > 0 != c.chains {
					t.Errorf("up to %d tenants had chains", chains)
				}
			})
		})
	}
}

func TestRunningJobsOfManyTenantsShareLeaves(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const jobs = 100
		b := newContendedBacklog(t, nil, limitToOne, eachKey(jobs, "#key1"))
		running := b.claimAll(1)
		wantEachOffsetOnce(t, running, jobs)
		leaves, chains, inFirst := b.CountLeaves(b.m, b.seg), countChains(b.Fixture, b.m, b.seg), b.Cursor(b.m, b.seg).InFlight()
		if leaves == 0 || leaves > jobs/5 || chains > 0 || inFirst > jobs/4 {
			t.Fatalf("%d leaves, %d chains and %d jobs in the first record; want most jobs in a few shared leaves", leaves, chains, inFirst)
		}
		b.Restart()
		b.AddKeys(b.seg, true, "0key2 other")
		b.WantClaim("beside a job in a shared leaf", 2, "other")
		b.Ack("a", running[:1])
		b.WantClaim("after its ack", 2, "0key2")
	})
}

func TestLoweredLimitHoldsInSharedLeaves(t *testing.T) {
	const keys = 300
	withDistribution(t, limitToTwo, eachKey(keys, "#key1 #key2"), func(t *testing.T, b *contendedBacklog) {
		b.Ack("a", b.held)
		b.Advance(time.Millisecond)
		sub := b.m.Subscriptions["sub"]
		sub.MaxInFlightPerKey, sub.Modified = 1, b.Millis()
		perKey := make(map[string]int)
		for _, m := range b.claimAll(4) {
			key := string(consumetest.KeyOf(m.Body))
			perKey[key]++
			if perKey[key] > 1 {
				t.Fatalf("%s has two jobs running", key)
			}
		}
		if len(perKey) < keys-len(b.held) {
			t.Errorf("only %d keys have a job running", len(perKey))
		}
	})
}

func TestSortKeepsEachTenantsJobsInTurnAfterAFault(t *testing.T) {
	eachKeyedKind(t, func(t *testing.T, change func(*record.Subscription)) {
		consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			b := newBusyTenants(t, plan, change)
			for range 2 { // to shared leaves, and on to chains
				if got, _ := b.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1}); len(got.Deliveries) > 0 {
					t.Fatal("a claim has exceeded the limit")
				}
				b.Advance(cursors.MaxActiveTime)
			}
			b.WantValidCursors(b.m)
			b.UseBareProcess()
			all, running := b.held, b.held
			for len(running) > 0 {
				b.Ack("a", running)
				b.Advance(cursors.DistributionLease)
				running = b.claimAll(1)
				all = append(all, running...)
				if len(running) != tenants && len(all) < tenants*jobsOfTenant {
					t.Fatalf("%d jobs are running, want %d", len(running), tenants)
				}
				round := queue.Offset(len(all)/tenants - 1)
				if slices.ContainsFunc(running, func(m consumetest.Received) bool { return m.Offset/tenants != round }) {
					t.Fatalf("round %d has the jobs %v", round, consumetest.Offsets(running))
				}
			}
			wantEachOffsetOnce(t, all, tenants*jobsOfTenant)
		})
	})
}
