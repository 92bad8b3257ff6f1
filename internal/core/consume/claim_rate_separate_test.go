package consume_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func withSeparateTokenWrites(d *consume.Deps) { d.SeparateTokenWrites, d.TuneForDynamoDB = true, true }

func perDay(n int) record.RateLimit {
	return record.RateLimit{Deliveries: n, Period: 24 * time.Hour, Burst: n}
}

// claimInFunction claims up to n messages in a new process that writes tokens separately.
func claimInFunction(f *consumetest.Fixture, store meta.Store, n int) []consumetest.Received {
	f.T.Helper()
	deps := f.DepsOn(store, f.Blob)
	withSeparateTokenWrites(&deps)
	got, err := consume.New(deps).Claim(f.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: n})
	if err != nil {
		f.T.Errorf("claim: %v", err)
	}
	return consumetest.Messages(f.T, got.Deliveries)
}

// racedBuckets calls rival before each write of a token bucket.
type racedBuckets struct {
	meta.Store
	rival func()
}

func (s racedBuckets) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindRateBuckets {
		s.rival()
	}
	return s.Store.Apply(ctx, op)
}

func wantFirstAttempts(t *testing.T, got []consumetest.Received, want ...string) {
	t.Helper()
	var bodies []string
	for _, msg := range got {
		bodies = append(bodies, msg.Body)
		if msg.Attempt != 1 {
			t.Errorf("%s arrived as attempt %d", msg.Body, msg.Attempt)
		}
	}
	slices.Sort(bodies)
	if !slices.Equal(bodies, want) {
		t.Errorf("got %v, want %v", bodies, want)
	}
}

func TestSeparateTokenWritesStoreCalls(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: withSeparateTokenWrites})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.RateLimit = perDay(3) })
	f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	f.Claim("a", 1)
	const reads = "get all rate_buckets 1, get cursor 1, get head 1"
	teststore.WantOps(t, "an empty poll", f.Count(func() { f.Claim("a", 5) }), reads)
	f.Add(m.Open[0], false, consumetest.Numbered(5)...)
	s := f.Count(func() { consumetest.WantOffsets(t, "the rest of the burst", f.Claim("a", 5), 1, 2) })
	teststore.WantOps(t, "a claim", s, reads+", get payload 1, put rate_buckets 1, take 1")
	teststore.WantOps(t, "a claim without tokens", f.Count(func() { f.Claim("a", 5) }), "")
}

// Thirty functions compete for a few messages at a time, until the quota is used up.
func TestContentionWastesNoTokens(t *testing.T) {
	const quota = 20
	fast := record.RateLimit{Deliveries: 2, Period: time.Second, Burst: 2}
	for name, limits := range map[string]struct{ total, perKey record.RateLimit }{
		"total":                         {total: perDay(quota)},
		"per key":                       {perKey: perDay(quota)},
		"total, with a rate per key":    {total: perDay(quota), perKey: fast},
		"per key, with a rate in total": {total: fast, perKey: perDay(quota)},
	} {
		t.Run(name, func(t *testing.T) {
			consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
				m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
					s.RateLimit, s.RateLimitPerKey, s.VisibilityTimeout = limits.total, limits.perKey, time.Hour
					if limits.perKey.IsSet() {
						s.ChainsFrom = record.ChainsFromCreation
					}
				})
				store := racedBuckets{consumetest.SlowWrites{Store: f.Meta}, func() { time.Sleep(20 * time.Millisecond) }}
				var delivered atomic.Int64
				for range 12 {
					f.AddKeys(m.Open[0], false, "a1 a2 a3")
					var wg sync.WaitGroup
					for range 30 {
						wg.Go(func() { delivered.Add(int64(len(claimInFunction(f, store, 1)))) })
					}
					wg.Wait()
					time.Sleep(time.Second)
				}
				if got, inFlight := delivered.Load(), f.Status().InFlight; got != quota || inFlight != quota {
					t.Errorf("%d messages were delivered and %d are in flight, want %d", got, inFlight, quota)
				}
				f.WantValidCursors(m)
			})
		})
	}
}

func TestClaimReleasesMessagesWhoseTokensAreGone(t *testing.T) {
	for name, tc := range map[string]struct {
		config          func(*record.Subscription)
		rivals          string
		delivered, rest []string
	}{
		"total": {
			func(s *record.Subscription) { s.RateLimit = perDay(4) },
			"c1",
			[]string{"a1", "a2", "b1"},
			[]string{"b2"},
		},
		"per key": {
			func(s *record.Subscription) { s.RateLimitPerKey, s.ChainsFrom = perDay(2), record.ChainsFromCreation },
			"a3",
			[]string{"a1", "b1", "b2"},
			[]string{"a2"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { tc.config(s) })
			f.AddKeys(m.Open[0], false, "a1 b1 a2 b2 "+tc.rivals)
			got := claimInFunction(f, racedBuckets{f.Meta, sync.OnceFunc(func() { f.Ack("a", f.WantClaim("the rival", 1, tc.rivals)) })}, 4)
			wantFirstAttempts(t, got, tc.delivered...)
			f.Ack("a", got)
			wantFirstAttempts(t, claimInFunction(f, f.Meta, 4))
			f.Advance(12 * time.Hour)
			wantFirstAttempts(t, claimInFunction(f, f.Meta, 4), tc.rest...)
		})
	}
}

func TestClaimWaitsForATokenThatIsAlmostDue(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
			s.RateLimit = record.RateLimit{Deliveries: 20, Period: time.Second, Burst: 1}
		})
		f.Add(m.Open[0], false, consumetest.Numbered(3)...)
		began := time.Now()
		wantFirstAttempts(t, claimInFunction(f, racedBuckets{f.Meta, sync.OnceFunc(func() { f.Claim("a", 1) })}, 1), "m0")
		if took := time.Since(began); took != 50*time.Millisecond {
			t.Errorf("the claim took %v, want 50ms", took)
		}
		wantFirstAttempts(t, claimInFunction(f, f.Meta, 1))
		time.Sleep(50 * time.Millisecond)
		wantFirstAttempts(t, claimInFunction(f, f.Meta, 1), "m2")
	})
}

func TestClaimReleasesItsMessagesIfTheBucketStaysContended(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.RateLimit = perDay(100) })
		f.Add(m.Open[0], false, consumetest.Numbered(100)...)
		rivals, began := 0, time.Now()
		wantFirstAttempts(t, claimInFunction(f, racedBuckets{f.Meta, func() { rivals += len(f.Claim("a", 1)) }}, 1))
		if took := time.Since(began).Round(10 * time.Millisecond); took != 3*time.Second {
			t.Errorf("the claim gave up after %v, want 3s", took)
		}
		if rest := f.Claim("a", 100); len(rest) != 100-rivals {
			t.Errorf("%d messages and tokens are left, want %d", len(rest), 100-rivals)
		}
	})
}

func TestFaultsDuringSeparateTokenWrites(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan, Change: withSeparateTokenWrites})
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.RateLimit = perDay(3) })
		f.Add(m.Open[0], false, consumetest.Numbered(5)...)
		got, _ := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 2})
		f.UseBareProcess()
		first := append(consumetest.Messages(t, got.Deliveries), f.Claim("a", 5)...)
		if len(first) > 3 || len(plan.Fired()) == 0 && len(first) != 3 {
			t.Errorf("got %d messages under a limit of 3", len(first))
		}
		f.Ack("a", first)
		total := len(first)
		for range 2 {
			f.Advance(24 * time.Hour)
			if later := f.Claim("a", 5); len(later) > 0 {
				f.Ack("a", later)
				total += len(later)
			}
		}
		if total != 5 {
			t.Errorf("got %d messages in all, want 5", total)
		}
	})
}
