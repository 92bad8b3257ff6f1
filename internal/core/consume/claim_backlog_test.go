package consume_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// commitCounter counts the writes to a store, each transaction as one.
type commitCounter struct {
	meta.Store
	n *atomic.Int64
}

func (c commitCounter) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	c.n.Add(1)
	return c.Store.Apply(ctx, op)
}

func (c commitCounter) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	c.n.Add(1)
	return c.Store.Transact(ctx, ops)
}

// mixedBacklog has the jobs of many tenants in random order. A job's body is its tenant.
type mixedBacklog struct {
	*consumetest.Fixture
	m       *catalog.Map
	seg     *record.Segment
	commits atomic.Int64
	// tenantAt has the tenant of each offset.
	tenantAt []string
}

func limitToTwo(s *record.Subscription) { s.MaxInFlightPerKey = 2 }

// tenantRules returns the kinds of subscription that block a tenant.
func tenantRules() map[string]func(*record.Subscription) {
	return map[string]func(*record.Subscription){
		"limit":          limitToTwo,
		"fair limit":     func(s *record.Subscription) { s.MaxInFlightPerKey, s.Fair = 2, true },
		"ordered":        orderByKey,
		"fair and order": func(s *record.Subscription) { s.Ordering, s.Fair = record.OrderingKey, true },
		"rate limit": func(s *record.Subscription) {
			s.RateLimitPerKey, s.ChainsFrom = record.RateLimit{Deliveries: 1, Period: time.Hour, Burst: 1}, 1
		},
	}
}

func newMixedBacklog(t *testing.T, jobs, tenants, perBatch int, rule func(*record.Subscription)) *mixedBacklog {
	b := &mixedBacklog{}
	b.Fixture = consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.Meta = commitCounter{d.Meta, &b.commits} }})
	b.m = b.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
		s.MaxInFlight, s.VisibilityTimeout = 10*queue.DefaultMaxInFlight, time.Hour
		rule(s)
	})
	b.seg = b.m.Open[0]
	names, random := make([]string, tenants), rand.New(rand.NewPCG(1, 2))
	for i := range names {
		names[i] = fmt.Sprint("t", i)
	}
	all := make([]string, jobs)
	for i := range all {
		all[i] = names[random.IntN(tenants)]
	}
	for part := range slices.Chunk(all, perBatch) {
		b.send(part...)
	}
	return b
}

func (b *mixedBacklog) send(tenants ...string) {
	records := make([]batch.Record, len(tenants))
	for i, tenant := range tenants {
		records[i] = batch.Record{Key: []byte(tenant), Body: []byte(tenant)}
	}
	b.AddRecords(b.seg, true, records)
	b.tenantAt = append(b.tenantAt, tenants...)
}

// claimUntil claims n jobs at a time until it gets one of the given tenant. It returns all jobs, and the commits that they took.
func (b *mixedBacklog) claimUntil(tenant string, n int) (all []consumetest.Received, commits int64) {
	b.T.Helper()
	before := b.commits.Load()
	for range 5000 {
		got := b.Claim("a", n)
		all = append(all, got...)
		if slices.ContainsFunc(got, func(m consumetest.Received) bool { return m.Body == tenant }) {
			return all, b.commits.Load() - before
		}
	}
	b.T.Fatalf("no job of %s after %d commits", tenant, b.commits.Load()-before)
	return nil, 0
}

func eachTenantRule(t *testing.T, test func(*testing.T, func(*record.Subscription))) {
	for name, rule := range tenantRules() {
		t.Run(name, func(t *testing.T) { test(t, rule) })
	}
}

// wantNewTenantPasses checks the commits until a new tenant's job starts, and then the store calls while all tenants are at their limit.
func wantNewTenantPasses(t *testing.T, jobs, tenants int, rule func(*record.Subscription)) {
	b := newMixedBacklog(t, jobs, tenants, 5000, rule)
	b.send("new")
	held, commits := b.claimUntil("new", 1000)
	if commits > 50 {
		t.Errorf("the new tenant's job took %d commits, want at most 50", commits)
	}
	t.Logf("%d commits, %d leaves", commits, b.CountLeaves(b.m, b.seg))
	for range 2 { // these look at the chains of the last split
		held = append(held, b.Claim("a", 1000)...)
	}
	emptyClaim := "get cursor 1, get head 1"
	if b.CountLeaves(b.m, b.seg) > 0 {
		emptyClaim += ", query due 1"
	}
	b.WantOps("an empty claim", emptyClaim, func() { b.WantClaim("at the limit", 100, "") })

	b.send("next")
	_, commits = b.claimUntil("next", 1)
	if commits > 2 {
		t.Errorf("the next tenant's job took %d commits, want its claim and at most one split", commits)
	}
	if leaves := b.CountLeaves(b.m, b.seg); leaves > tenants/4 {
		t.Errorf("a status reads %d leaves, want at most %d", leaves, tenants/4)
	}
	if st := b.Status(); st.InFlight != uint64(len(held)+1) || st.Ready != uint64(jobs+1-len(held)) || st.UpperBound {
		t.Errorf("the status is %+v, want exactly %d of %d jobs in flight", st, len(held)+1, jobs+2)
	}
	b.WantValidCursors(b.m)
}

func TestNewTenantPassesAMixedBacklog(t *testing.T) {
	wantNewTenantPasses(t, 200_000, 2000, limitToTwo)
}

func TestNewTenantPassesAMixedBacklog_Slow(t *testing.T) {
	eachTenantRule(t, func(t *testing.T, rule func(*record.Subscription)) { wantNewTenantPasses(t, 200_000, 2000, rule) })
	t.Run("more jobs than the cache has keys", func(t *testing.T) { wantNewTenantPasses(t, 2_000_000, 2000, limitToTwo) })
}

// Small claims give every tenant a chain on its way to its limit, and single messages make a scan read many refs.
func TestNewTenantPassesAMixedBacklogOfChainedTenants_Slow(t *testing.T) {
	b := newMixedBacklog(t, 200_000, 2000, 1, limitToTwo)
	for running := 0; running < 2*2000; {
		running += len(b.Claim("a", 10))
	}
	b.send("new")
	if _, commits := b.claimUntil("new", 10); commits > 50 {
		t.Errorf("the new tenant's job took %d commits, want at most 50", commits)
	}
}

// A segment with successors moves its backlog to chains, but they open before it has.
func TestNewTenantPassesAMixedBacklogInASplitSegment_Slow(t *testing.T) {
	b := newMixedBacklog(t, 200_000, 2000, 5000, limitToTwo)
	b.send("last")
	b.claimUntil("last", 1000)
	b.m = publish(b.Fixture, splitSegment(b.Fixture, b.m, b.seg))
	b.Send(b.m, "new1")
	if _, commits := b.claimUntil("new1", 1000); commits > 50 {
		t.Errorf("the new tenant's job took %d commits, want at most 50", commits)
	}
}

// newTenantWithLastJob returns a backlog in which every tenant is at its limit of one job. The returned job is the last in its tenant's chain.
func newTenantWithLastJob(t *testing.T) (*mixedBacklog, consumetest.Received) {
	b := newMixedBacklog(t, 0, 0, 1, func(s *record.Subscription) { s.MaxInFlightPerKey = 1 })
	b.Service.Cursors.LargeRecords = false // so that the running jobs do not fit into the first record
	b.send("rare")
	var round []string
	for i := range 200 {
		round = append(round, fmt.Sprint("t", i))
	}
	for range 3 {
		b.send(slices.Repeat(round, 50)...)
	}
	b.send("rare", "new")
	held, _ := b.claimUntil("new", 1)
	for range 3 {
		b.WantClaim("at the limit", 1, "")
	}
	if !b.Cursor(b.m, b.seg).IsDone(0) {
		t.Fatal("the first job has not moved to a chain")
	}
	return b, held[0]
}

func TestAckOfTheLastJobInAChainOpensTheBacklog(t *testing.T) {
	b, job := newTenantWithLastJob(t)
	b.Ack("a", []consumetest.Received{job})
	b.WantClaim("after the ack", 1, "rare")
}

func TestAckAtAnotherServerOpensTheBacklog(t *testing.T) {
	b, job := newTenantWithLastJob(t)
	first := b.Service
	b.UseBareProcess()
	b.Ack("a", []consumetest.Received{job})
	b.Service = first
	b.Advance(10 * time.Second)
	b.WantClaim("after the ack", 1, "rare")
}
