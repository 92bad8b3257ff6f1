package engine

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const campaignKeys, campaignRounds = 500, 60

// sendCampaign sends 60 messages for each of 500 keys, and uses up the one token of each key. The keys take turns, unless shuffled
// is set.
func (f *rateFixture) sendCampaign(shuffled bool) {
	keys := customers(campaignKeys)
	f.send(campaignKeys, keys...)
	rest := slices.Repeat(keys, campaignRounds-1)
	if shuffled {
		rand.New(rand.NewPCG(1, 2)).Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	}
	f.send(len(rest), rest...)
	f.Ack("jobs", "workers", consumetest.Receipts(f.claim(campaignKeys))...)
}

// wantQuiet sends a message of a new key, checks that the next claim gets it, and returns the number of that claim's commits.
func (f *rateFixture) wantQuiet(key string) (commits int64) {
	f.t.Helper()
	f.send(1, key)
	var got []consumetest.Received
	ops := f.Count(func() { got = f.claim(10) })
	if len(got) != 1 || got[0].Body != key {
		f.t.Errorf("got %d messages, want only that of %s", len(got), key)
	}
	f.Ack("jobs", "workers", consumetest.Receipts(got)...)
	// Each commit updates a cursor record, or moves a chain in the index.
	return ops.Ops("take") + ops.Ops("delete due")
}

func (f *rateFixture) firstRecord() *record.Cursor {
	m := f.Topic("jobs")
	item, err := f.Records.Get(f.T.Context(), record.CursorKey(m.Subscriptions["workers"].ID, m.Segments[0].ID))
	f.Must(err)
	cur, _ := item.Record.(*record.Cursor)
	return cur
}

// slowProcess returns a new process whose store calls each take the given time.
func (f *rateFixture) slowProcess(latency time.Duration) *testsys.Process {
	wait := func(context.Context) { time.Sleep(latency) }
	return f.NewProcess(testsys.WithFaults(fault.NewPlan(fault.Options{Before: wait}, fault.Rule{Fault: fault.Delay})))
}

func TestBacklogOfLimitedKeysHoldsUpNoOtherKey(t *testing.T) {
	simulateBothWrites(t, 1, topics.SubscriptionConfig{RateLimitPerKey: perHour(1, 1)}, func(f *rateFixture) {
		f.sendCampaign(false)
		if commits := f.wantQuiet("first"); commits != 1 {
			t.Errorf("right after the campaign, the claim made %d commits, want 1", commits)
		}
		want := int64(1) // a server leaves the backlog in the first record
		if f.Consume.TuneForDynamoDB {
			want += cursors.MaxAttempts // simulated time stands still, so only their number limits the splits
		}
		if commits := f.wantQuiet("second"); commits != want {
			t.Errorf("the next claim made %d commits, want %d", commits, want)
		}

		f.send(1, "third")
		began := time.Now()
		got := consumetest.Messages(f.T, f.slowProcess(2*time.Millisecond).Claim("jobs", "workers", 10).Deliveries)
		if took := time.Since(began); len(got) != 1 || took > 250*time.Millisecond {
			t.Errorf("a new process got %d messages after %v, want 1 within 250 ms", len(got), took)
		}
	})
}

// Whenever their tokens return, some keys have their oldest message in a chain and others in the first record.
func TestBacklogKeepsOrderAndLimitsWhileItMovesToChains_Slow(t *testing.T) {
	for name, cfg := range map[string]topics.SubscriptionConfig{
		"unordered":     {},
		"fair":          {Fair: true},
		"ordered":       {Ordering: record.OrderingKey},
		"two in flight": {MaxInFlightPerKey: 2},
	} {
		t.Run(name, func(t *testing.T) {
			cfg.RateLimitPerKey = perHour(1, 1)
			simulateRate(t, 1, cfg, func(f *rateFixture) {
				f.sendCampaign(true)
				f.split() // the other keys are in a successor, which opens early
				f.wantQuiet("quiet")
				offsets := make(map[string][]queue.Offset)
				for _, m := range f.readAll() {
					offsets[m.Body] = append(offsets[m.Body], m.Offset)
				}
				servers := []*testsys.Process{f.Process, f.slowProcess(time.Millisecond)}
				for round := 1; round <= 4; round++ {
					time.Sleep(time.Hour)
					served := make(map[string]bool)
					for i := range 12 {
						p := servers[i%len(servers)]
						got := consumetest.Messages(f.T, p.Claim("jobs", "workers", 100).Deliveries)
						for _, m := range got {
							if served[m.Body] || m.Offset != offsets[m.Body][round] {
								t.Errorf("round %d: %s got offset %d, want only %d", round, m.Body, m.Offset, offsets[m.Body][round])
								return
							}
							served[m.Body] = true
						}
						if len(got) > 0 {
							p.Ack("jobs", "workers", consumetest.Receipts(got)...)
						}
						if size := f.firstRecord().EstimatedSize(); size > 150_000 {
							t.Errorf("the first record has %d bytes", size)
						}
					}
					if len(served) != campaignKeys {
						t.Errorf("round %d: %d keys were served, want %d", round, len(served), campaignKeys)
					}
					servers[1] = f.slowProcess(time.Millisecond)
				}
				if waiting := len(cursors.UnfinishedIn(f.firstRecord())); waiting > cursors.MaxWaiting {
					t.Errorf("the first record still has %d ranges", waiting)
				}
			})
		})
	}
}

// readAll returns all messages of the topic, through a subscription of its own.
func (f *rateFixture) readAll() (all []consumetest.Received) {
	f.Must(f.Topics.CreateSubscription(f.T.Context(), "jobs", "all", topics.SubscriptionConfig{}, topics.Start{}))
	for {
		claimed := f.Claim("jobs", "all", 1000)
		if len(claimed.Deliveries) == 0 {
			slices.SortFunc(all, func(a, b consumetest.Received) int { return int(a.Offset) - int(b.Offset) })
			return all
		}
		all = append(all, consumetest.Messages(f.T, claimed.Deliveries)...)
		f.Ack("jobs", "all", testsys.Receipts(claimed)...)
	}
}

// Each backlog takes a new process many seconds to get through. Its claims keep their progress, and say that there is more.
func TestClaimReturnsWithinASecondOfItsWait_Slow(t *testing.T) {
	limited := topics.SubscriptionConfig{RateLimitPerKey: perHour(1, 1)}
	ordered := topics.SubscriptionConfig{Ordering: record.OrderingKey, VisibilityTimeout: time.Hour}
	sendSingly := func(f *rateFixture, n int, m produce.Message) {
		m.Body = make([]byte, 2000) // too large to be stored in the ref
		for range n {
			f.Send("jobs", m)
		}
	}
	for name, test := range map[string]struct {
		segments int
		cfg      topics.SubscriptionConfig
		backlog  func(f *rateFixture)
	}{
		"more limited messages than a scan skips": {1, limited, func(f *rateFixture) {
			f.send(cursors.MaxBacklogSkips+20_000, customers(500)...)
			f.Ack("jobs", "workers", consumetest.Receipts(f.claim(500))...)
		}},
		"many limited keys": {1, limited, func(f *rateFixture) {
			f.send(16_000, customers(8000)...)
			for range 8 {
				f.Ack("jobs", "workers", consumetest.Receipts(f.claim(1000))...)
			}
		}},
		"many segments": {16, limited, func(f *rateFixture) {
			f.send(200_000, customers(500)...)
			f.wantClaim("the burst", 500)
		}},
		"chains that are due without tokens": {1, limited, func(f *rateFixture) {
			f.send(16_000, customers(2000)...)
			for range 25 {
				f.claim(1000)
			}
			f.update(wire.SubscriptionConfig{RateLimitPerKey: &wire.RateLimit{Deliveries: 1, Period: 7200, Burst: 1}})
		}},
		"blocked messages in small batches": {1, ordered, func(f *rateFixture) {
			sendSingly(f, 5000, produce.Message{Key: []byte("a")})
			f.claim(1)
		}},
		"a blocked predecessor in small batches": {1, topics.SubscriptionConfig{MaxInFlightPerKey: 1, VisibilityTimeout: time.Hour}, func(f *rateFixture) {
			sendSingly(f, 5000, produce.Message{Key: []byte("a")})
			f.split()
			f.claim(1)
		}},
		"expired messages": {1, topics.SubscriptionConfig{}, func(f *rateFixture) {
			sendSingly(f, 10_000, produce.Message{TTL: time.Second})
			time.Sleep(time.Minute)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRate(t, test.segments, test.cfg, func(f *rateFixture) {
				test.backlog(f)
				f.send(1, "quiet")
				p := f.slowProcess(10 * time.Millisecond)
				for i := range 100 {
					req := consume.ClaimRequest{Topic: "jobs", Subscription: "workers", Wait: time.Duration(i%2) * time.Second}
					began := time.Now()
					claimed, err := p.Consume.Claim(f.T.Context(), req)
					f.Must(err)
					if took := time.Since(began); took > req.Wait+time.Second {
						t.Errorf("claim %d with a wait of %v took %v", i, req.Wait, took)
					}
					if got := consumetest.Messages(f.T, claimed.Deliveries); len(got) > 0 || !claimed.More {
						if len(got) != 1 || got[0].Body != "quiet" {
							t.Errorf("claim %d got %d messages without More, want the quiet one", i, len(got))
						}
						return
					}
				}
				t.Error("the quiet message did not arrive")
			})
		})
	}
}
