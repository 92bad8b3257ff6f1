package consume_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	commitInterval = 100 * time.Millisecond
	storeLatency   = 2 * time.Millisecond
)

// paced is a system with a commit interval. Each store call of the consumers' process takes storeLatency.
type paced struct {
	*testsys.System
	consumers *testsys.Process
}

func withPaced(t *testing.T, segments int, rules []fault.Rule, test func(s paced)) {
	testsys.Simulate(t, system.Deps{Profile: system.Embedded().WithCommitInterval(commitInterval)}, func(s *testsys.System) {
		s.CreateTopic("a", topics.Config{MinSegments: segments})
		s.Subscribe("a", "sub", topics.SubscriptionConfig{})
		slow := fault.Options{Before: func(context.Context) { time.Sleep(storeLatency) }}
		p := s.NewProcess(testsys.WithFaults(fault.NewPlan(slow, append(rules, fault.Rule{Fault: fault.Delay})...)))
		p.Topic("a")
		test(paced{s, p})
	})
}

func (s paced) send(n int) {
	batch := make([]produce.Message, n)
	for i := range batch {
		batch[i] = produce.Message{Key: fmt.Append(nil, i), Body: []byte("x")}
	}
	s.consumers.Send("a", batch...)
}

func (s paced) claim(n int) []queue.Receipt {
	return testsys.Receipts(s.consumers.Claim("a", "sub", n))
}

// ack acknowledges a response. It takes ctx for the consumer's turn, and ignores its cancellation.
func (s paced) ack(ctx context.Context, got consume.Claimed) {
	errs, err := s.consumers.Consume.Ack(context.WithoutCancel(ctx), "a", "sub", testsys.Receipts(got))
	if err := errors.Join(append(errs, err)...); err != nil {
		s.T.Error(err)
	}
}

// startInterval makes three claims overlap, so that the cursor is paced. They take four messages in two updates, and it
// returns the receipts of each update.
func (s paced) startInterval() (first, second []queue.Receipt) {
	var wg sync.WaitGroup
	wg.Go(func() { first = s.claim(2) })
	synctest.Wait()
	var third []queue.Receipt
	wg.Go(func() { second = s.claim(1) })
	synctest.Wait()
	third = s.claim(1)
	wg.Wait()
	return first, append(second, third...)
}

func TestLoneConsumerIsNotPaced(t *testing.T) {
	withPaced(t, 1, nil, func(s paced) {
		s.send(30)
		start := time.Now()
		s.WantOps("three claims and acks", "get 1, get cursor 2, get head 3, settle 3, take 3", func() {
			for range 3 {
				s.consumers.Ack("a", "sub", s.claim(10)...)
			}
		})
		if took := time.Since(start); took != 12*storeLatency {
			s.T.Errorf("took %v, want only the time of the store calls", took)
		}
	})
}

// An SDK's consumer acknowledges one response while it claims the next.
func TestConsumerWithOverlappingAcksIsNotPaced(t *testing.T) {
	withPaced(t, 1, nil, func(s paced) {
		const rounds = 10
		s.send(rounds)
		start := time.Now()
		receipts := s.claim(1)
		for range rounds {
			var ack sync.WaitGroup
			previous := receipts
			ack.Go(func() { s.consumers.Ack("a", "sub", previous...) })
			receipts = s.claim(1)
			ack.Wait()
		}
		if took := time.Since(start); took >= commitInterval {
			s.T.Errorf("took %v, want less than an interval", took)
		}
	})
}

// While paced, four consumers of single messages can take only 20 of the 40 messages a second.
func TestFewConsumersDoNotFallBehind(t *testing.T) {
	for name, tc := range map[string]struct{ wait, maxDelay time.Duration }{
		"long polls":  {queue.MaxWait, 2*commitInterval + 20*storeLatency},
		"short polls": {0, 3*commitInterval + 20*storeLatency},
	} {
		t.Run(name, func(t *testing.T) {
			withPaced(t, 1, nil, func(s paced) {
				const messages = 120
				ctx, cancel := context.WithCancel(s.T.Context())
				var wg sync.WaitGroup
				var acked atomic.Int64
				req := consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, Wait: tc.wait}
				for n := range 4 {
					wg.Go(func() {
						ctx := consumetest.InTurn(ctx, n)
						keylock.Yield(ctx)
						for ctx.Err() == nil {
							got, _ := s.consumers.Consume.Claim(ctx, req) // a failure shows in the count of acks
							if len(got.Deliveries) == 0 {
								continue
							}
							if delay := s.Millis().Sub(got.Deliveries[0].Ref.Created); delay > tc.maxDelay {
								s.T.Errorf("a message waited %v, want at most %v", delay, tc.maxDelay)
							}
							s.ack(ctx, got)
							acked.Add(1)
						}
					})
				}
				for range messages {
					s.send(1)
					time.Sleep(25*time.Millisecond - 2*storeLatency)
				}
				time.Sleep(2 * tc.maxDelay)
				cancel()
				wg.Wait()
				time.Sleep(commitInterval) // a shared update can outlive its canceled callers
				if acked.Load() != messages {
					s.T.Errorf("%d messages were acknowledged, want %d", acked.Load(), messages)
				}
			})
		})
	}
}

func TestPacedClaimsAndAcksShareOneUpdate(t *testing.T) {
	for name, tc := range map[string]struct {
		claims int
		fault  fault.Fault // of the shared update
		ops    string
	}{
		"claims and acks":   {claims: 5, ops: "get cursor 1, get head 1, take 1"},
		"response lost":     {claims: 5, fault: fault.FailAfter, ops: "get cursor 2, get head 1, take 1"},
		"only acks":         {ops: "get cursor 1, take 1"},
		"only acks, failed": {fault: fault.FailBefore, ops: "get cursor 1, settle 2"},
		// Each ack finds its claim gone, and checks whether the subscription was replaced.
		"only acks, response lost": {fault: fault.FailAfter, ops: "get cursor 1, get name 2, query topic 2, settle 2, take 1"},
	} {
		t.Run(name, func(t *testing.T) {
			withPaced(t, 1, []fault.Rule{{Op: "take", Nth: 3, Fault: tc.fault}}, func(s paced) {
				s.send(14)
				first, second := s.startInterval()
				start := time.Now()
				calls := s.Count(func() {
					var wg sync.WaitGroup
					wg.Go(func() { s.consumers.Ack("a", "sub", first...) })
					wg.Go(func() { s.consumers.Ack("a", "sub", second...) })
					for range tc.claims {
						wg.Go(func() {
							if got := s.claim(2); len(got) != 1 || got[0].Hi-got[0].Lo != 2 {
								s.T.Errorf("claimed %v, want two messages", got)
							}
						})
					}
					wg.Wait()
				})
				// Two reloads of the topic at the same instant may or may not be coalesced.
				if got := strings.Replace(teststore.Ops(calls), "get name 1, query topic 1", "get name 2, query topic 2", 1); got != tc.ops {
					s.T.Errorf("got store ops %q, want %q", got, tc.ops)
				}
				if took := time.Since(start); took < commitInterval-3*storeLatency || took > commitInterval+5*storeLatency {
					s.T.Errorf("took %v, want one interval", took)
				}
				status, err := s.Backlog.Status(s.T.Context(), "a", "sub")
				if err != nil || status.Segments[0].Committed != 4 || status.InFlight != uint64(2*tc.claims) {
					s.T.Errorf("status %+v, %v; want 4 messages done and %d in flight", status, err, 2*tc.claims)
				}
			})
		})
	}
}

func TestPacedAckReportsEachReceipt(t *testing.T) {
	withPaced(t, 1, nil, func(s paced) {
		s.send(4)
		first, second := s.startInterval()
		second[0].Claim = queue.ClaimID{1}
		errs, err := s.consumers.Consume.Ack(s.T.Context(), "a", "sub", append(first, second...))
		if err != nil || errs[0] != nil {
			s.T.Fatalf("got %v, %v; want the first receipt acknowledged", errs, err)
		}
		teststore.WantCode(s.T, errs[1], queue.CodeClaimLost)
	})
}

func TestClaimAfterATruncationDoesNotUseTheMapOfAWaitingOne(t *testing.T) {
	withPaced(t, 1, nil, func(s paced) {
		s.send(14)
		s.startInterval()
		var wg sync.WaitGroup
		wg.Go(func() { s.claim(2) })
		synctest.Wait()
		s.Must(s.consumers.Topics.Truncate(s.T.Context(), "a", topics.Start{Kind: topics.StartLatest}))
		if got := s.claim(2); len(got) > 0 {
			s.T.Errorf("claimed %v after the truncation", got)
		}
		wg.Wait()
	})
}

func TestEmptyPollsAreNotPaced(t *testing.T) {
	withPaced(t, 4, nil, func(s paced) {
		start := time.Now()
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				s.claim(1)
				s.claim(1)
			})
		}
		wg.Wait()
		if took := time.Since(start); took >= commitInterval {
			s.T.Errorf("the polls took %v, want less than an interval", took)
		}
	})
}

// The consumers take turns, so the counts are the same in every run. Pacing allows one update for each of the 20
// intervals, and a few while it starts and for the last acks. Without pacing, claims and acks need at least 40.
func TestPacedConsumersKeepUp(t *testing.T) {
	checkConsumersKeepUp(t, []pacedLoad{
		{segments: 1, consumers: 300, take: 1, maxUpdates: 24, maxDelay: 130 * time.Millisecond},
		{segments: 1, consumers: 30, take: 10, maxUpdates: 24, maxDelay: 130 * time.Millisecond},
		{segments: 1, consumers: 4, take: 100, maxUpdates: 24, maxDelay: 130 * time.Millisecond},
		{segments: 1, consumers: 50, take: 1, maxUpdates: 200, maxDelay: 800 * time.Millisecond}, // too few while paced
	})
}

// Each claim starts at a random segment, so these limits are statistical. Four segments need about 100 updates with
// pacing, and about 310 without.
func TestPacedConsumersKeepUpOnSeveralSegments_Slow(t *testing.T) {
	checkConsumersKeepUp(t, []pacedLoad{{segments: 4, consumers: 40, take: 10, maxUpdates: 180, maxDelay: 250 * time.Millisecond}})
}

// pacedLoad describes long-polling consumers, and the limits that they must keep.
type pacedLoad struct {
	segments, consumers, take int
	maxUpdates                int64
	maxDelay                  time.Duration
}

// checkConsumersKeepUp sends 1,000 messages a second, as the group commits of an interval would.
func checkConsumersKeepUp(t *testing.T, loads []pacedLoad) {
	const intervals, perInterval = 20, 100
	for _, tc := range loads {
		t.Run(fmt.Sprintf("%d segments, %d consumers of %d", tc.segments, tc.consumers, tc.take), func(t *testing.T) {
			withPaced(t, tc.segments, nil, func(s paced) {
				ctx, cancel := context.WithCancel(s.T.Context())
				var wg sync.WaitGroup
				var acked atomic.Int64
				req := consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: tc.take, Wait: queue.MaxWait}
				for n := range tc.consumers {
					wg.Go(func() {
						ctx := consumetest.InTurn(ctx, n)
						keylock.Yield(ctx)
						for {
							got, err := s.consumers.Consume.Claim(ctx, req)
							if err != nil {
								return
							}
							if delay := s.Millis().Sub(got.Deliveries[0].Ref.Created); delay > tc.maxDelay {
								s.T.Errorf("a message waited %v, want at most %v", delay, tc.maxDelay)
							}
							s.ack(ctx, got)
							for _, d := range got.Deliveries {
								acked.Add(int64(d.Count))
							}
						}
					})
				}
				time.Sleep(time.Second)
				ops := s.Count(func() {
					tick := time.NewTicker(commitInterval)
					defer tick.Stop()
					for range intervals {
						s.send(perInterval)
						<-tick.C
					}
					time.Sleep(8 * commitInterval)
				})
				cancel()
				wg.Wait()
				if acked.Load() != intervals*perInterval {
					s.T.Errorf("%d messages were acknowledged, want %d", acked.Load(), intervals*perInterval)
				}
				if n := ops.Ops("take") + ops.Ops("settle"); n > tc.maxUpdates {
					s.T.Errorf("%d cursor updates, want at most %d: %s", n, tc.maxUpdates, teststore.Ops(ops))
				}
			})
		})
	}
}
