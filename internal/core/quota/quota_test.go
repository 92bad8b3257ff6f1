package quota_test

import (
	"bytes"
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture has the topic "t".
type fixture struct {
	*testsys.System
}

func simulate(t *testing.T, config topics.Config, test func(context.Context, fixture)) {
	testsys.Simulate(t, system.Deps{Profile: testsys.Profile(t)}, func(s *testsys.System) {
		s.CreateTopic("t", config)
		test(s.T.Context(), fixture{s})
	})
}

func sized(n int) produce.Message { return produce.Message{Body: make([]byte, n)} }

func delayed(n int, d time.Duration) produce.Message {
	return produce.Message{Body: make([]byte, n), Delay: d, HasDelay: true}
}

// backlog returns what a process measures a second later.
func (f fixture) backlog(p *testsys.Process) int {
	time.Sleep(time.Second)
	usage, err := p.Quota.Usage(f.T.Context(), p.Topic("t"))
	f.Must(err)
	return int(usage.Bytes)
}

func (f fixture) wantBacklog(want int) {
	f.T.Helper()
	if warm, cold := f.backlog(f.Process), f.backlog(f.NewProcess()); warm != want || cold != want {
		f.T.Errorf("the backlog is %d, and %d in a new process; want %d", warm, cold, want)
	}
}

func (f fixture) wantRefused(m produce.Message) {
	f.T.Helper()
	_, err := f.Produce.Produce(f.T.Context(), produce.Request{Topic: "t", Messages: []produce.Message{m}})
	wantRefusal(f.T, err)
}

func (f fixture) consume(subscription string, n int) {
	for n > 0 {
		receipts := testsys.Receipts(f.Claim("t", subscription, n))
		f.Ack("t", subscription, receipts...)
		for _, r := range receipts {
			n -= int(r.Hi - r.Lo)
		}
	}
}

func TestBacklogIsThatOfTheSlowestSubscription(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		simulate(t, topics.Config{MaxBacklogBytes: 1000}, func(ctx context.Context, f fixture) {
			f.Subscribe("t", "fast", topics.SubscriptionConfig{})
			f.Subscribe("t", "slow", topics.SubscriptionConfig{})
			for range 100 {
				f.Send("t", sized(10))
			}
			f.wantRefused(sized(1))
			f.consume("fast", 100)
			f.wantBacklog(1000)
			f.Claim("t", "slow", 1) // never acknowledged
			f.consume("slow", 97)
			f.wantBacklog(30)

			f.Must(f.Scale.Split(ctx, scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID}))
			f.Send("t", sized(5000))
			f.wantBacklog(5030)
			f.Must(f.Backlog.Purge(ctx, "t", "slow"))
			f.wantBacklog(5000)
			f.Must(f.Delay.Purge(ctx, "t"))
			f.wantBacklog(0)
		})
	})
}

func TestDelayedMessageFromStaleMapSurvivesEarlierPurge(t *testing.T) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		ctx := s.T.Context()
		s.CreateTopic("t", topics.Config{Delays: record.DelaysAllowed})
		s.Subscribe("t", "s", topics.SubscriptionConfig{})
		s.Send("t", delayed(1, 10*time.Minute))
		m, waiting, err := s.Topics.BeginPurge(ctx, "t")
		s.Must(err)
		stale := s.NewProcess()
		s.Must(stale.Catalog.Open(ctx, "t"))
		s.Must(s.Topics.CommitPurge(ctx, m, waiting))
		stale.Send("t", delayed(1, time.Minute))
		time.Sleep(2 * time.Minute)
		if got := testsys.Receipts(s.Claim("t", "s", 10)); len(got) != 1 {
			s.T.Errorf("claimed %v, want the message that was sent after the purge", got)
		}
	})
}

func TestConsumedMessagesDoNotLimitTheRate(t *testing.T) {
	simulate(t, topics.Config{MaxBacklogBytes: 1000}, func(_ context.Context, f fixture) {
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		for range 10 {
			f.Send("t", sized(600))
			f.consume("s", 1)
		}
	})
}

func TestStoredMessagesCountUntilTheyExpire(t *testing.T) {
	for name, config := range map[string]topics.Config{
		"retention": {MaxBacklogBytes: 1000, Retention: topics.Retention{Age: time.Minute}},
		"expiry":    {MaxBacklogBytes: 1000, DefaultTTL: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, config, func(ctx context.Context, f fixture) {
				for range 40 {
					f.Send("t", sized(25))
				}
				f.wantRefused(sized(1))
				time.Sleep(time.Minute)
				f.wantBacklog(0)
				time.Sleep(time.Hour)
				f.Must(f.Compact.Run(ctx))
				f.Send("t", sized(7))
				f.wantBacklog(7)
			})
		})
	}
}

func TestForkCountsWhatItInherits(t *testing.T) {
	simulate(t, topics.Config{MaxBacklogBytes: 1000}, func(ctx context.Context, f fixture) {
		f.Send("t", sized(300))
		f.Send("t", sized(200))
		f.Must(f.Topics.Rename(ctx, "t", "parent", false))
		f.Must(f.Topics.Fork(ctx, "parent", "t", topics.Start{Kind: topics.StartLatest}))
		f.Send("parent", sized(50))
		f.wantBacklog(500)
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		f.consume("s", 1)
		f.wantBacklog(200)
	})
}

func TestUnevenSizesAreWithinTheMargin(t *testing.T) {
	const limit = 1_000_000
	simulate(t, topics.Config{MaxBacklogBytes: limit}, func(_ context.Context, f fixture) {
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		random, sizes, want := rand.New(rand.NewPCG(1, 2)), make([]int, 1000), 0
		for i := range sizes {
			sizes[i] = random.IntN(50)
			if random.IntN(60) == 0 {
				sizes[i] = 30_000
			}
			f.Send("t", sized(sizes[i]))
			want += sizes[i]
		}
		for len(sizes) > 0 {
			n := min(1+random.IntN(100), len(sizes))
			f.consume("s", n)
			for _, size := range sizes[:n] {
				want -= size
			}
			sizes = sizes[n:]
			for _, p := range []*testsys.Process{f.Process, f.NewProcess()} {
				if got := f.backlog(p); max(got-want, want-got) > limit/256 {
					f.T.Errorf("with %d messages left, the backlog is %d; want %d", len(sizes), got, want)
				}
			}
		}
	})
}

func TestRetriesInLeavesCount(t *testing.T) {
	simulate(t, topics.Config{MaxBacklogBytes: 1 << 20}, func(ctx context.Context, f fixture) {
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		for range 256 {
			f.Send("t", sized(8), sized(8))
			f.Must(f.Consume.Release(ctx, "t", "s", testsys.Receipts(f.Claim("t", "s", 1)), consume.ReleaseOptions{HasDelay: true, Delay: time.Hour}))
			f.consume("s", 1)
		}
		f.wantBacklog(256 * 8)
	})
}

func TestDelayedMessagesCountOnceAndArePromoted(t *testing.T) {
	simulate(t, topics.Config{MaxBacklogBytes: 1000, Delays: record.DelaysAllowed}, func(ctx context.Context, f fixture) {
		sent := f.Send("t", delayed(100, time.Minute), delayed(1000, time.Minute), delayed(30, 10*time.Minute))
		f.wantRefused(delayed(1, time.Minute))
		f.Must(f.Delay.Cancel(ctx, "t", *sent.Runs[0].Delayed, ""))
		f.wantBacklog(1030)
		time.Sleep(time.Minute)
		if n, _, err := delaytest.PromoteAll(ctx, f.Delay); n != 1 || err != nil {
			f.T.Errorf("promoted %d, %v", n, err)
		}
		f.wantBacklog(1030)
		f.Must(f.Delay.Purge(ctx, "t"))
		f.wantBacklog(0)
	})
}

func TestLargeDelayedIndexIsCountedInSteps(t *testing.T) {
	simulate(t, topics.Config{MaxBacklogBytes: 10_000, Delays: record.DelaysAllowed}, func(ctx context.Context, f fixture) {
		messages := make([]produce.Message, 9000)
		for i := range messages {
			messages[i] = delayed(1, 10*time.Minute+time.Duration(i)*time.Millisecond)
		}
		f.Send("t", messages...)
		if first, second := f.backlog(f.Process), f.backlog(f.Process); first != 8000 || second != 9000 {
			f.T.Errorf("counted %d and then %d", first, second)
		}
		m := f.Topic("t")
		time.Sleep(time.Second)
		f.WantOps("between passes", "get all head 1", func() { f.Must(f.Quota.Check(ctx, m)) })
		f.Send("t", delayed(1000, time.Minute))
		f.wantRefused(sized(1))
	})
}

func TestUploadsCount(t *testing.T) {
	simulate(t, topics.Config{MaxBacklogBytes: 1000}, func(ctx context.Context, f fixture) {
		expected := blob.Expected{Size: 1000}
		key, err := f.Produce.PutUpload(ctx, f.Topic("t"), bytes.NewReader(make([]byte, 1000)), expected)
		f.Must(err)
		req := produce.ReferencesRequest{Topic: "t", References: []produce.Reference{{Object: key}}}
		f.Must(f.Produce.References(ctx, req))
		wantRefusal(f.T, teststore.LastError(f.Produce.References(ctx, req)))
		wantRefusal(f.T, teststore.LastError(f.Produce.Uploads(ctx, "t", []blob.Expected{expected})))
	})
}

func TestRetryOfAStoredRequestGetsItsIDs(t *testing.T) {
	for name, identify := range map[string]func(r *produce.Request, id string){
		"sequence": func(r *produce.Request, id string) {
			r.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: uint64(len(id))}
		},
		"key":      func(r *produce.Request, id string) { r.Idempotency.IdempotencyKey = id },
		"dedup ID": func(r *produce.Request, id string) { r.Messages[0].DedupID = id },
	} {
		for _, delay := range []time.Duration{0, time.Minute} {
			t.Run(name+"/"+delay.String(), func(t *testing.T) {
				simulate(t, topics.Config{MaxBacklogBytes: 1000, DedupWindow: time.Hour, DefaultDelay: delay}, func(ctx context.Context, f fixture) {
					req := produce.Request{Topic: "t", Messages: []produce.Message{sized(1000)}}
					identify(&req, "a")
					first, err := f.TrySend(req)
					f.Must(err)
					again, err := f.TrySend(req)
					f.Must(err)
					if a, b := first.Runs[0], again.Runs[0]; a.ID != b.ID || delay > 0 && *a.Delayed != *b.Delayed {
						f.T.Errorf("the retry got %+v, want %+v", b, a)
					}
					identify(&req, "bb")
					wantRefusal(f.T, teststore.LastError(f.Produce.Produce(ctx, req)))
					f.wantRefused(sized(1))
					f.wantBacklog(1000)

					f.Must(f.Delay.Purge(ctx, "t"))
					f.wantBacklog(0)
					f.Must(f.TrySend(req))
					f.wantBacklog(1000)
				})
			})
		}
	}
}

func TestFailedMeasurementIsRetryable(t *testing.T) {
	for _, injected := range []fault.Fault{fault.Throttle, fault.Delay} {
		simulate(t, topics.Config{MaxBacklogBytes: 1000}, func(ctx context.Context, f fixture) {
			plan := fault.NewPlan(fault.Options{Before: func(ctx context.Context) { <-ctx.Done() }}, fault.Rule{Fault: injected})
			p, m := f.NewProcess(testsys.WithFaults(plan)), f.Topic("t")
			if err := p.Quota.Check(ctx, m); !queue.Retryable(err) || queue.Is(err, queue.KindCanceled) {
				f.T.Errorf("got %v", err)
			}
			plan.Heal()
			f.Must(p.Quota.Check(ctx, m))
		})
	}
}

func TestStoreCalls(t *testing.T) {
	simulate(t, topics.Config{MaxBacklogBytes: 1000, MinSegments: 3}, func(ctx context.Context, f fixture) {
		f.Subscribe("t", "a", topics.SubscriptionConfig{})
		f.Subscribe("t", "b", topics.SubscriptionConfig{})
		limited, unlimited := f.Topic("t"), f.CreateTopic("unlimited", topics.Config{}).Map
		f.WantOps("without a limit", "", func() { f.Must(f.Quota.Check(ctx, unlimited)) })
		f.WantOps("a measurement", "get all 1, get all head 1", func() { f.Must(f.Quota.Check(ctx, limited)) })
		f.WantOps("within a second", "", func() { f.Must(f.Quota.Check(ctx, limited)) })
		f.Send("t", sized(1000))
		f.wantRefused(sized(1))
		f.WantOps("a refusal", "", func() { f.wantRefused(sized(1)) })
	})
}

func TestConcurrentCreationsRespectTheNumberOfTopics(t *testing.T) {
	simulate(t, topics.Config{}, func(ctx context.Context, f fixture) {
		for i, name := range []string{"x.first", "x.second"} { // without and with a stored marker
			tenant := catalog.WithCaller(ctx, catalog.Caller{Scope: "x.", MaxTopics: i + 1})
			overtake := fault.Options{Before: func(context.Context) { f.Must(f.Topics.Create(tenant, name, topics.Config{})) }}
			p := f.NewProcess(testsys.WithFaults(fault.NewPlan(overtake, fault.Rule{Op: "transact", Fault: fault.Delay})))
			teststore.WantCode(f.T, teststore.LastError(p.Topics.Create(tenant, "x.late", topics.Config{})), queue.CodeForbidden)
		}
	})
}

func wantRefusal(t teststore.TB, err error) {
	t.Helper()
	if !quota.IsBacklogFull(err) || queue.CodeOf(err) != queue.CodeThrottled {
		t.Fatalf("got %v, want a refusal by the backlog limit", err)
	}
}
