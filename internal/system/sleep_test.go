package system_test

import (
	"context"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/readers"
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

func TestStoreCallsOfAnIdleWorkersPoll(t *testing.T) {
	withReliableSignals(t, func(p *pair) {
		// PostgreSQL reads the settings, and the cursor together with the head. The only process knows that the settings are
		// unchanged, and reads the other two separately.
		const want = 2
		poll := func() {
			p.Must(p.b.Consume.Claim(p.T.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s", Wait: queue.MaxWait}))
		}
		poll()
		if got := p.Count(poll).Calls(); got != want {
			p.T.Errorf("got %d store calls, want %d", got, want)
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
	// operate changes the first message, which is in flight or, with postponed, waits for an hour.
	operate := func(action backlog.PendingAction, others int, postponed bool) func(context.Context, *pair) func() {
		return func(ctx context.Context, p *pair) func() {
			held := hold(p, others)
			if postponed {
				p.Must(p.a.Consume.Release(ctx, "t", "w", held, consume.ReleaseOptions{Delay: time.Hour, HasDelay: true}))
			}
			ids := []queue.MessageID{{Segment: held[0].Segment, Offset: held[0].Lo}}
			return func() {
				p.Must(p.a.Backlog.ChangePending(ctx, backlog.PendingChange{Topic: "t", Subscription: "w", Action: action, IDs: ids}))
			}
		}
	}
	byKey := topics.SubscriptionConfig{Ordering: record.OrderingKey}
	for name, c := range map[string]struct {
		config topics.SubscriptionConfig
		// prepare runs before the poll, and returns the change.
		prepare func(ctx context.Context, p *pair) func()
		within  time.Duration
	}{
		"send": {prepare: func(_ context.Context, p *pair) func() {
			return func() { p.a.Send("t", produce.Message{}) }
		}},
		"send with a dedup ID": {prepare: func(_ context.Context, p *pair) func() {
			return func() { p.a.Send("t", produce.Message{DedupID: "d"}) }
		}},
		"conditional send": {prepare: func(_ context.Context, p *pair) func() {
			expected := map[queue.SegmentID]queue.Offset{p.a.Topic("t").Open[0].ID: 0}
			return func() {
				p.Must(p.a.TrySend(produce.Request{Topic: "t", Messages: []produce.Message{{}}, ExpectedOffset: expected}))
			}
		}},
		"send to several segments": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.CreateTopic("wide", topics.Config{MinSegments: 4})
			p.a.Subscribe("wide", "w", topics.SubscriptionConfig{})
			p.Must(p.a.Topics.Link(ctx, "link", "wide"))
			return func() { p.a.Send("wide", withManyKeys()...) }
		}},
		"named message": {within: later, prepare: func(ctx context.Context, p *pair) func() {
			p.a.CreateTopic("delays", topics.Config{DefaultDelay: later})
			p.a.Subscribe("delays", "w", topics.SubscriptionConfig{})
			p.Must(p.a.Topics.Link(ctx, "link", "delays"))
			return func() { p.Must(p.a.Named.Replace(ctx, "delays", produce.Message{DedupID: "name"}, "")) }
		}},
		"redrive": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Subscribe("other", "w", topics.SubscriptionConfig{})
			p.a.Send("other", produce.Message{})
			p.Must(p.a.Redrive.Start(ctx, "other", record.RedriveConfig{Subscription: "w", To: "t"}))
			return func() { p.Must(p.a.Redrive.Run(ctx)) }
		}},
		"operator's release":                        {prepare: operate(backlog.ActionRelease, 0, false)},
		"operator's retry":                          {prepare: operate(backlog.ActionRetry, 0, true)},
		"operator's skip of the key's held message": {config: byKey, prepare: operate(backlog.ActionSkip, 1, false)},
		"operator's skip of the key's retry":        {config: byKey, prepare: operate(backlog.ActionSkip, 1, true)},
		"ack that a claim carries": {config: byKey, prepare: func(ctx context.Context, p *pair) func() {
			p.a.Send("t", produce.Message{Key: []byte("other")})
			held := append(testsys.Receipts(p.a.Claim("t", "w", 1)), hold(p, 1)...)
			p.a.Send("t", produce.Message{Key: []byte("other")})
			return func() { // unblocks two keys, and takes one of them
				p.Must(p.a.Consume.Claim(ctx, consume.ClaimRequest{Topic: "t", Subscription: "w", MaxMessages: 1, Ack: held}))
			}
		}},
		"delayed send": {within: later, prepare: func(ctx context.Context, p *pair) func() {
			p.a.CreateTopic("delays", topics.Config{DefaultDelay: later})
			p.a.Subscribe("delays", "w", topics.SubscriptionConfig{})
			p.Must(p.a.Topics.Link(ctx, "link", "delays"))
			return func() { p.a.Send("delays", produce.Message{}) }
		}},
		"shortened delay": {within: later, prepare: func(ctx context.Context, p *pair) func() {
			p.a.CreateTopic("delays", topics.Config{DefaultDelay: time.Minute})
			p.a.Subscribe("delays", "w", topics.SubscriptionConfig{})
			p.Must(p.a.Topics.Link(ctx, "link", "delays"))
			p.a.Send("delays", produce.Message{})
			waiting, _, err := p.a.Delay.List(ctx, "delays", delay.ListOptions{Limit: 1})
			p.Must(err)
			return func() { p.Must(p.a.Delay.Edit(ctx, "delays", waiting[0].ID, delay.Edit{Delay: new(later)})) }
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
		"ack of the key's earlier message": {config: byKey, prepare: ack},
		"ack at the in-flight limit":       {config: topics.SubscriptionConfig{MaxInFlight: 1}, prepare: ack, within: longpoll.PollIntervalPerSegment},
		"resume": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Send("t", produce.Message{})
			p.Must(p.a.Topics.Pause(ctx, "t", true))
			return func() { p.Must(p.a.Topics.Pause(ctx, "t", false)) }
		}},
		"seek": {within: catalog.CacheTTL, prepare: func(ctx context.Context, p *pair) func() {
			p.a.Ack("t", "w", hold(p, 0)...)
			return func() { p.Must(p.a.Topics.Seek(ctx, "t", "w", topics.Start{Kind: topics.StartEarliest})) }
		}},
		"switched link": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Subscribe("other", "w", topics.SubscriptionConfig{})
			p.a.Send("other", produce.Message{})
			return func() { p.Must(p.a.Topics.Link(ctx, "link", "other")) }
		}},
		"switched link that is no longer cached": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Subscribe("other", "w", topics.SubscriptionConfig{})
			p.a.Send("other", produce.Message{})
			return func() {
				p.b.Catalog.Invalidate("link")
				p.Must(p.a.Topics.Link(ctx, "link", "other"))
			}
		}},
		"expiry of the key's earlier message": {
			config: byKey, within: later,
			prepare: func(ctx context.Context, p *pair) func() {
				p.a.Send("t", produce.Message{Key: []byte("k"), TTL: later})
				p.Must(p.a.Consume.Release(ctx, "t", "w", hold(p, 0), consume.ReleaseOptions{Delay: time.Hour, HasDelay: true}))
				return func() {}
			},
		},
		"repair": {prepare: func(ctx context.Context, p *pair) func() {
			p.a.Ack("t", "w", hold(p, 0)...)
			return func() { // like a repair, this write of a cursor has no signal of its own
				m := p.a.Topic("t")
				p.Must(p.Records.Apply(ctx, meta.Delete{Key: record.CursorKey(m.Subscriptions["w"].ID, m.Open[0].ID), If: meta.Any()}))
				p.Must(p.a.Check(ctx, p.Records, nil, fsck.Options{Repair: true}, &fsck.Stream{W: io.Discard, Flush: func() error { return nil }}))
			}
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

// withManyKeys returns messages that go to all segments of a small topic.
func withManyKeys() (messages []produce.Message) {
	for i := range 40 {
		messages = append(messages, produce.Message{Key: []byte{byte(i)}})
	}
	return messages
}

// Every signal makes the polls of all processes read the store, so a request sends one at most, and only if it concerns them.
func TestSignalsPerRequest(t *testing.T) {
	for name, c := range map[string]struct {
		byKey bool
		// request is called with a message in flight, and others ready.
		request func(ctx context.Context, p *pair, held []queue.Receipt)
		want    int64
	}{
		"claim":        {request: func(_ context.Context, p *pair, _ []queue.Receipt) { p.a.Claim("wide", "w", 100) }},
		"claim by key": {byKey: true, request: func(_ context.Context, p *pair, _ []queue.Receipt) { p.a.Claim("wide", "w", 100) }},
		"claim of an expired claim": {byKey: true, request: func(_ context.Context, p *pair, _ []queue.Receipt) {
			time.Sleep(time.Minute)
			p.a.Claim("wide", "w", 100)
		}},
		"ack":        {request: func(_ context.Context, p *pair, held []queue.Receipt) { p.a.Ack("wide", "w", held...) }},
		"ack by key": {byKey: true, want: 1, request: func(_ context.Context, p *pair, held []queue.Receipt) { p.a.Ack("wide", "w", held...) }},
		"claim that carries an ack": {request: func(ctx context.Context, p *pair, held []queue.Receipt) {
			p.Must(p.a.Consume.Claim(ctx, consume.ClaimRequest{Topic: "wide", Subscription: "w", Ack: held}))
		}},
		"longer claim": {request: func(ctx context.Context, p *pair, held []queue.Receipt) {
			p.Must(p.a.Consume.Extend(ctx, "wide", "w", held, 10*time.Second))
		}},
		"release with a long delay": {request: func(ctx context.Context, p *pair, held []queue.Receipt) {
			p.Must(p.a.Consume.Release(ctx, "wide", "w", held, consume.ReleaseOptions{Delay: time.Hour, HasDelay: true}))
		}},
		"send with a long delay": {request: func(_ context.Context, p *pair, _ []queue.Receipt) {
			p.a.Send("delays", produce.Message{})
		}},
		"send to several segments": {want: 1, request: func(_ context.Context, p *pair, _ []queue.Receipt) {
			p.a.Send("wide", withManyKeys()...)
		}},
		"idempotent send to several segments": {want: 1, request: func(_ context.Context, p *pair, _ []queue.Receipt) {
			p.Must(p.a.TrySend(produce.Request{Topic: "wide", Messages: withManyKeys(), Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}}))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePair(t, func(p *pair) {
				config := topics.SubscriptionConfig{VisibilityTimeout: 5 * time.Second}
				if c.byKey {
					config.Ordering = record.OrderingKey
				}
				p.a.CreateTopic("wide", topics.Config{MinSegments: 4})
				p.a.CreateTopic("delays", topics.Config{DefaultDelay: time.Minute})
				p.a.Subscribe("wide", "w", config)
				p.a.Send("wide", withManyKeys()...)
				held := testsys.Receipts(p.a.Claim("wide", "w", 1))
				synctest.Wait()
				before := p.relayA.sent.Load()
				c.request(p.T.Context(), p, held)
				if got := p.relayA.sent.Load() - before; got != c.want {
					p.T.Errorf("got %d signals, want %d", got, c.want)
				}
			})
		})
	}
}

// A seek gives the subscription a new ID, so the first poll stops watching the old one for the second.
func TestAllSleepingPollsFollowASeek(t *testing.T) {
	withReliableSignals(t, func(p *pair) {
		first, second := p.sleepAtB("s"), p.sleepAtB("s")
		p.Must(p.a.Topics.Seek(p.T.Context(), "t", "s", topics.Start{Kind: topics.StartLatest}))
		for range 2 {
			time.Sleep(time.Second)
			p.a.Send("t", produce.Message{})
		}
		sent := time.Now()
		p.wantMessage(first, sent, 0)
		p.wantMessage(second, sent, 0)
	})
}

// slowSettles delays updates of claims.
type slowSettles struct{ meta.Store }

func (s slowSettles) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, ok := op.(record.AckUpdate); ok {
		time.Sleep(lateBy)
	}
	return s.Store.Apply(ctx, op)
}

// holdWithSlowSettles makes b the only process, and returns the receipt of a message that it has claimed.
func (p *pair) holdWithSlowSettles() []queue.Receipt {
	p.b = p.NewProcess(onlyProcess, testsys.WithMeta(slowSettles{p.Records}))
	p.b.Send("t", produce.Message{})
	return testsys.Receipts(p.b.Claim("t", "s", 1))
}

func TestPollFindsTheEndAfterAnAckThatBeganBeforeTheSeal(t *testing.T) {
	simulatePair(t, func(p *pair) {
		held, began := p.holdWithSlowSettles(), time.Now()
		go p.b.Ack("t", "s", held...)
		poll := p.sleepAtB("s")
		p.Must(p.b.Delay.Seal(p.T.Context(), "t", false))
		if got := <-poll; !got.End || got.at.Sub(began) > lateBy+longpoll.PollIntervalPerSegment {
			p.T.Errorf("got %+v after %s, want the end soon after the ack", got, got.at.Sub(began))
		}
	})
}

func TestPollThatBeginsDuringASlowReleaseLearnsItsDelay(t *testing.T) {
	simulatePair(t, func(p *pair) {
		held, began := p.holdWithSlowSettles(), time.Now()
		how := consume.ReleaseOptions{Delay: queue.MaxWait + time.Second, HasDelay: true}
		go func() { p.Must(p.b.Consume.Release(p.T.Context(), "t", "s", held, how)) }()
		time.Sleep(lateBy - time.Second)
		p.wantMessage(p.sleepAtB("s"), began, how.Delay)
	})
}

// routeTo gives all segments to one process.
type routeTo struct{ owner *testsys.Process }

func (routeTo) Owner(queue.TopicID) ownership.ServerID { return "owner" }
func (routeTo) Prefers(*record.Segment) bool           { return false }

func (routeTo) Observe(*record.Segment) {}

func (r routeTo) Call(ctx context.Context, _ ownership.ServerID, method ownership.Method, body []byte, _ time.Duration) ([]byte, error) {
	return r.owner.ServeCall(ctx, method, body)
}

// The poll wakes when a claim expires by its own clock, which is too early for the owner.
func TestPollWaitsForAnOwnerWhoseClockIsBehind(t *testing.T) {
	simulatePair(t, func(p *pair) {
		const visibility = 5 * time.Second
		p.a.Subscribe("t", "w", topics.SubscriptionConfig{VisibilityTimeout: visibility})
		p.a.Send("t", produce.Message{})
		p.a.Claim("t", "w", 1)
		claimed := time.Now()
		p.b = p.NewProcess(onlyProcess, func(d *system.Deps) {
			d.Router = routeTo{p.a}
			d.Clock = func() time.Time { return time.Now().Add(5 * time.Millisecond) }
		})
		p.wantMessage(p.sleepAtB("w"), claimed, visibility+longpoll.PollIntervalPerSegment)
	})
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
