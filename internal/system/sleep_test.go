package system_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/logread"
	"github.com/spillway-mq/spillway/internal/engine/longpoll"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/readers"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// withReliableSignals runs a test on two processes with a reliable relay, and on a single process that is both a and b.
func withReliableSignals(t *testing.T, test func(p *pair)) {
	t.Helper()
	t.Run("relay", func(t *testing.T) {
		simulatePair(t, func(p *pair) {
			p.tellB(notify.KindReliable)
			test(p)
		})
	})
	t.Run("only process", func(t *testing.T) {
		simulatePair(t, func(p *pair) {
			p.a = p.NewProcess(onlyProcess)
			p.b = p.a
			test(p)
		})
	})
}

func onlyProcess(d *system.Deps) { d.Profile, d.OnlyProcess = system.Embedded(), true }

func (p *pair) tellB(kind notify.Kind) {
	p.relayB.in <- notify.Hint{Kind: kind}
	synctest.Wait()
}

type pollResult struct {
	consume.Claimed
	err error
	at  time.Time
}

// sleepAtB returns when a long poll on the link has slept for longer than settings are cached.
func (p *pair) sleepAtB(subscription string) <-chan pollResult {
	got := make(chan pollResult, 1)
	go func() {
		claimed, err := p.b.Consume.Claim(p.T.Context(), consume.ClaimRequest{Topic: "link", Subscription: subscription, Wait: queue.MaxWait})
		got <- pollResult{claimed, err, time.Now()}
	}()
	time.Sleep(3 * time.Second)
	if len(got) > 0 {
		p.T.Fatalf("the poll did not wait: %+v", <-got)
	}
	return got
}

func (p *pair) wantMessage(poll <-chan pollResult, since time.Time, within time.Duration) {
	p.T.Helper()
	if got := <-poll; len(got.Deliveries) == 0 || got.at.Sub(since) > within+relayLatency {
		p.T.Errorf("got %d deliveries and the error %v after %s, want a message within %s", len(got.Deliveries), got.err, got.at.Sub(since), within)
	}
}

func TestWaitingPollsMakeNoStoreCall(t *testing.T) {
	withReliableSignals(t, func(p *pair) {
		began := time.Now()
		polls := []<-chan pollResult{p.sleepAtB("s"), p.sleepAtB("s"), p.sleepAtB("s")}
		calls := p.Count(func() {
			for i, poll := range polls { // each takes over from the one before
				if got, want := <-poll, queue.MaxWait+time.Duration(i)*3*time.Second; got.err != nil || got.at.Sub(began) != want {
					p.T.Errorf("poll %d ended after %s with %v, want %s", i, got.at.Sub(began), got.err, want)
				}
			}
		}).Calls()
		if calls != 0 {
			p.T.Errorf("got %d store calls, want none", calls)
		}
	})
}

func TestWaitingReadersMakeNoStoreCall(t *testing.T) {
	withReliableSignals(t, func(p *pair) {
		m, ctx := p.b.Topic("t"), p.T.Context()
		var reads sync.WaitGroup
		reads.Go(func() {
			p.Must(p.b.LogRead.Records(ctx, logread.RecordsRequest{Topic: "t", Segment: m.Open[0].ID, Wait: queue.MaxWait}))
		})
		reads.Go(func() {
			p.Must(p.b.Readers.Poll(ctx, readers.Topic{Name: "t", ID: m.ID()}, map[queue.SegmentID]readers.Position{m.Open[0].ID: {}}, queue.MaxWait))
		})
		synctest.Wait()
		calls := p.Count(func() { time.Sleep(15 * time.Second) }).Calls()
		sent := time.Now()
		p.a.Send("t", produce.Message{})
		reads.Wait()
		if calls != 0 || time.Since(sent) > relayLatency {
			p.T.Errorf("got %d store calls and the message after %s, want none and at once", calls, time.Since(sent))
		}
	})
}

func TestEveryChangeWakesASleepingPoll(t *testing.T) {
	const later = 8 * time.Second
	// hold leaves a message in flight, with others of its key behind it.
	hold := func(p *pair, others int) []queue.Receipt {
		for range 1 + others {
			p.a.Send("t", produce.Message{Key: []byte("k")})
		}
		return testsys.Receipts(p.a.Claim("t", "w", 1))
	}
	ack := func(_ context.Context, p *pair) func() {
		held := hold(p, 1)
		return func() { p.a.Ack("t", "w", held...) }
	}
	for name, c := range map[string]struct {
		config topics.SubscriptionConfig
		// prepare runs before the poll, and returns the change.
		prepare func(ctx context.Context, p *pair) func()
		within  time.Duration
	}{
		"send": {prepare: func(_ context.Context, p *pair) func() {
			return func() { p.a.Send("t", produce.Message{}) }
		}},
		"delayed send": {within: later, prepare: func(ctx context.Context, p *pair) func() {
			p.a.CreateTopic("delays", topics.Config{DefaultDelay: later})
			p.a.Subscribe("delays", "w", topics.SubscriptionConfig{})
			p.Must(p.a.Topics.Link(ctx, "link", "delays"))
			return func() { p.a.Send("delays", produce.Message{}) }
		}},
		"release with a delay": {within: later, prepare: func(ctx context.Context, p *pair) func() {
			held := hold(p, 0)
			return func() {
				p.Must(p.a.Consume.Release(ctx, "t", "w", held, consume.ReleaseOptions{Delay: later, HasDelay: true}))
			}
		}},
		"shortened claim": {within: later, prepare: func(ctx context.Context, p *pair) func() {
			held := hold(p, 0)
			return func() { p.Must(p.a.Consume.Extend(ctx, "t", "w", held, later)) }
		}},
		"ack of the key's earlier message": {config: topics.SubscriptionConfig{Ordering: record.OrderingKey}, prepare: ack},
		"ack at the in-flight limit":       {config: topics.SubscriptionConfig{MaxInFlight: 1}, prepare: ack, within: longpoll.PollIntervalPerSegment},
		"resume": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Send("t", produce.Message{})
			p.Must(p.a.Topics.Pause(ctx, "t", true))
			return func() { p.Must(p.a.Topics.Pause(ctx, "t", false)) }
		}},
		"seek": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Ack("t", "w", hold(p, 0)...)
			return func() { p.Must(p.a.Topics.Seek(ctx, "t", "w", topics.Start{Kind: topics.StartEarliest})) }
		}},
		"switched link": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Subscribe("other", "w", topics.SubscriptionConfig{})
			p.a.Send("other", produce.Message{})
			return func() { p.Must(p.a.Topics.Link(ctx, "link", "other")) }
		}},
		"dead letter": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Subscribe("other", "w", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "t"})
			p.a.Send("other", produce.Message{})
			held := testsys.Receipts(p.a.Claim("other", "w", 1))
			return func() { p.Must(p.a.Consume.Release(ctx, "other", "w", held, consume.ReleaseOptions{})) }
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withReliableSignals(t, func(p *pair) {
				p.a.Subscribe("t", "w", c.config)
				change := c.prepare(p.T.Context(), p)
				poll, changed := p.sleepAtB("w"), time.Now()
				change()
				p.wantMessage(poll, changed, c.within)
			})
		})
	}
}

// The hint of the pause is lost, and the poll wakes with settings that are too old to use.
func TestPauseAppliesToAPollThatSleptThroughIt(t *testing.T) {
	simulatePair(t, func(p *pair) {
		p.tellB(notify.KindReliable)
		p.b.Send("t", produce.Message{})
		p.b.Ack("t", "s", testsys.Receipts(p.b.Claim("t", "s", 1))...) // a handoff needs a cursor
		poll := p.sleepAtB("s")
		p.relayA.broken.Store(true)
		p.Must(p.a.Topics.Pause(p.T.Context(), "t", true))
		p.b.Send("t", produce.Message{})
		if got := <-poll; !got.Paused {
			p.T.Errorf("got %+v, want a pause", got)
		}
	})
}

func TestPollsResumePollingWhenTheRelayBecomesUnreliable(t *testing.T) {
	simulatePair(t, func(p *pair) {
		p.tellB(notify.KindReliable)
		poll := p.sleepAtB("s")
		p.relayA.broken.Store(true)
		p.tellB(notify.KindUnreliable)
		p.a.Send("t", produce.Message{})
		p.wantMessage(poll, time.Now(), longpoll.PollIntervalPerSegment)
	})
}

// lateReleases reports an unknown outcome for updates of claims, and applies them some seconds later.
type lateReleases struct{ meta.Store }

const lateBy = 7 * time.Second

func (s lateReleases) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, ok := op.(record.AckUpdate); !ok {
		return s.Store.Apply(ctx, op)
	}
	time.AfterFunc(lateBy, func() { _, _ = s.Store.Apply(context.WithoutCancel(ctx), op) })
	return meta.Result{}, &queue.Error{Kind: queue.KindOutcomeUnknown}
}

func TestPollFindsAWriteThatArrivesAfterItsRequestHasEnded(t *testing.T) {
	simulatePair(t, func(p *pair) {
		p.b = p.NewProcess(onlyProcess, testsys.WithMeta(lateReleases{p.Records}))
		p.b.Send("t", produce.Message{})
		held := testsys.Receipts(p.b.Claim("t", "s", 1))
		poll, released := p.sleepAtB("s"), time.Now()
		ctx, cancel := context.WithTimeout(p.T.Context(), time.Millisecond)
		defer cancel()
		if errs, _ := p.b.Consume.Release(ctx, "t", "s", held, consume.ReleaseOptions{}); !queue.Is(errs[0], queue.KindOutcomeUnknown) {
			p.T.Fatalf("got %v, want an unknown outcome", errs)
		}
		p.wantMessage(poll, released, lateBy+notify.MaxLossDelay)
	})
}
