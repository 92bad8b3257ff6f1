package client_test

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// process is an in-process server with its client.
type process struct {
	*client.Client
	handler http.Handler
	calls   atomic.Int64
	// lose drops the next response.
	lose atomic.Bool
	// afterLoss, if set, runs before the client notices a lost response.
	afterLoss func()
}

func (p *process) RoundTrip(r *http.Request) (*http.Response, error) {
	p.calls.Add(1)
	w := httptest.NewRecorder()
	p.handler.ServeHTTP(w, r.Clone(r.Context()))
	if p.lose.Swap(false) {
		if p.afterLoss != nil {
			p.afterLoss()
		}
		return nil, io.ErrUnexpectedEOF
	}
	return w.Result(), nil
}

// twoProcesses runs a test in a synctest bubble, with two servers that share stores. The topic "blue" exists.
func twoProcesses(t *testing.T, test func(t *testing.T, a, b *process)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		s := testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{})
		var both [2]process
		for i := range both {
			p := &both[i]
			p.handler = rest.New(s.NewProcess().System, rest.Deps{})
			p.Client = must(client.New("http://127.0.0.1", client.Options{HTTPClient: &http.Client{Transport: p}, Random: seed.Source(t)}))(t)
		}
		topic(t, both[0].Client, "blue", client.TopicConfig{})
		test(t, &both[0], &both[1])
	})
}

func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func (p *process) put(t *testing.T, topic string) client.Result {
	t.Helper()
	r := must(p.Produce(t.Context(), topic, make([]client.Message, 1), client.Guard{}))(t)[0]
	return must(r, r.Err)(t)
}

// consume runs a consumer whose handler takes a second.
func (p *process) consume(t *testing.T, topic string, o client.ConsumerOptions) (handled *atomic.Int64, ended chan error) {
	t.Helper()
	handled, ended = new(atomic.Int64), make(chan error, 1)
	c := must(client.NewConsumer(p.Client, topic, "billing", o))(t)
	go func() {
		ended <- c.Run(t.Context(), func(context.Context, *client.Received) error {
			time.Sleep(time.Second)
			handled.Add(1)
			return nil
		})
	}()
	return handled, ended
}

func TestStreamConsumerEnds(t *testing.T) {
	for name, c := range map[string]struct {
		o    client.ConsumerOptions
		want error
	}{
		"plain":            {client.ConsumerOptions{}, client.ErrEndOfTopic},
		"several claims":   {client.ConsumerOptions{Claims: 4, MaxMessages: 2}, client.ErrEndOfTopic},
		"piggybacked acks": {client.ConsumerOptions{Parallelism: 1, MaxMessages: 1, Prefetch: -1}, client.ErrEndOfTopic},
		"stop when empty":  {client.ConsumerOptions{StopWhenEmpty: true}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			twoProcesses(t, func(t *testing.T, a, b *process) {
				a.put(t, "blue")
				a.put(t, "blue")
				c.o.Wait, c.o.OnError = 20*time.Second, func(err error) { t.Error(err) }
				began := time.Now()
				handled, ended := b.consume(t, "blue", c.o)
				synctest.Wait()
				must(a.SealTopic(t.Context(), "blue", client.SealOptions{}))(t)
				if err := <-ended; !errors.Is(err, c.want) || handled.Load() != 2 || time.Since(began) > 10*time.Second {
					t.Errorf("%v after %d messages and %v", err, handled.Load(), time.Since(began))
				}
			})
		})
	}
}

// The old topic's seal must stop neither producers nor consumers whose process has not seen the link change.
func TestStreamBlueGreen(t *testing.T) {
	for name, late := range map[string]time.Duration{"producer first": 0, "consumer first": 1900 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			twoProcesses(t, func(t *testing.T, a, b *process) {
				topic(t, a.Client, "green", client.TopicConfig{})
				must(a.SetLink(t.Context(), "live", "blue"))(t)
				handled, ended := b.consume(t, "live", client.ConsumerOptions{})
				synctest.Wait()
				must(a.SetLink(t.Context(), "live", "green"))(t)
				must(a.SealTopic(t.Context(), "blue", client.SealOptions{}))(t)
				time.Sleep(late)
				b.put(t, "live")
				must(a.SealTopic(t.Context(), "green", client.SealOptions{}))(t)
				if err := <-ended; !errors.Is(err, client.ErrEndOfTopic) || handled.Load() != 1 {
					t.Errorf("%v after %d messages", err, handled.Load())
				}
			})
		})
	}
}

func TestStreamSeekAfterTheEnd(t *testing.T) {
	twoProcesses(t, func(t *testing.T, a, b *process) {
		a.put(t, "blue")
		must(a.SealTopic(t.Context(), "blue", client.SealOptions{}))(t)
		for round := range 2 {
			handled, ended := b.consume(t, "blue", client.ConsumerOptions{})
			if err := <-ended; !errors.Is(err, client.ErrEndOfTopic) || handled.Load() != 1 {
				t.Errorf("round %d: %v after %d messages", round, err, handled.Load())
			}
			must(0, a.Seek(t.Context(), "blue", "billing", client.Position{Word: client.Earliest}))(t)
		}
	})
}

func TestStreamLostResponses(t *testing.T) {
	twoProcesses(t, func(t *testing.T, a, _ *process) {
		ctx, id := t.Context(), a.put(t, "blue").ID
		want := func(calls int64, want error) func(any, error) {
			return func(_ any, err error) {
				t.Helper()
				if made := a.calls.Swap(0); made != calls || !errors.Is(err, want) {
					t.Errorf("got %v after %d requests, want %v after %d", err, made, want, calls)
				}
				a.lose.Store(true)
			}
		}
		patch := client.TopicPatch{DefaultTTL: client.Seconds(time.Hour), IfModifiedAt: must(a.GetTopic(ctx, "blue"))(t).ModifiedAt}
		a.calls.Store(0)
		a.lose.Store(true)
		want(2, client.ErrOutcomeUnknown)(a.UpdateTopic(ctx, "blue", patch))
		a.lose.Store(false)
		want(1, client.ErrConflict)(a.UpdateTopic(ctx, "blue", patch))
		one := make([]client.Message, 1)
		want(1, client.ErrOutcomeUnknown)(a.Produce(ctx, "blue", one, client.Guard{ExpectedOffset: &client.Offsets{id.Segment: 1}}))
		want(2, nil)(a.Produce(ctx, "blue", one, client.Guard{IdempotencyKey: "k", ExpectedOffset: &client.Offsets{id.Segment: 2}}))
		want(2, nil)(a.TruncateTopic(ctx, "blue", client.Position{Message: id}))
		want(2, nil)(a.TruncateTopic(ctx, "blue", client.Position{Time: 1}))
		want(1, client.ErrOutcomeUnknown)(a.TruncateTopic(ctx, "blue", client.Position{Word: client.Latest}))
		want(1, client.ErrOutcomeUnknown)(a.TruncateTopic(ctx, "blue", client.Position{Time: wire.Time(time.Now().Add(time.Hour).UnixMilli())}))
		want(2, nil)(a.CreateSubscription(ctx, "blue", "s", client.SubscriptionConfig{}))
		want(2, nil)(a.PauseSubscription(ctx, "blue", "s"))
		want(2, nil)(a.PauseTopic(ctx, "blue"))
		want(1, client.ErrOutcomeUnknown)(a.PurgeSubscription(ctx, "blue", "s"))
		want(1, client.ErrOutcomeUnknown)(a.PurgeTopic(ctx, "blue"))
		want(2, nil)(nil, a.Seek(ctx, "blue", "s", client.Position{Word: client.Earliest}))
		want(1, client.ErrOutcomeUnknown)(nil, a.Seek(ctx, "blue", "s", client.Position{Word: client.Latest}))
		want(1, client.ErrOutcomeUnknown)(a.StartRedrive(ctx, "blue", client.RedriveRequest{Discard: true}))
		want(1, client.ErrOutcomeUnknown)(a.DismissProblem(ctx, "blue", "s", wire.ProblemDropped))
		want(1, client.ErrOutcomeUnknown)(a.DismissGroupProblem(ctx, "blue", "g", wire.ProblemGroupDropped))
		want(2, nil)(a.FenceTopic(ctx, "blue", "one", client.FenceOptions{If: client.Of("")}))
		want(2, nil)(a.ForkTopic(ctx, "blue", "try", client.ForkOptions{}))
		want(2, nil)(a.SealTopic(ctx, "blue", client.SealOptions{}))
		want(2, nil)(a.RenameTopic(ctx, "blue", "old", client.RenameOptions{}))
		want(2, nil)(a.SetLink(ctx, "live", "old"))
		want(2, nil)(nil, a.DeleteLink(ctx, "live"))
	})
}

func TestRejectedRetryHasUnknownOutcome(t *testing.T) {
	for name, change := range map[string]func(ctx context.Context, c *client.Client, delayedID string) (any, error){
		"rename": func(ctx context.Context, c *client.Client, _ string) (any, error) {
			return c.RenameTopic(ctx, "green", "old", client.RenameOptions{})
		},
		"fork": func(ctx context.Context, c *client.Client, _ string) (any, error) {
			return c.ForkTopic(ctx, "green", "try", client.ForkOptions{})
		},
		"seal": func(ctx context.Context, c *client.Client, _ string) (any, error) {
			return c.SealTopic(ctx, "green", client.SealOptions{})
		},
		"link": func(ctx context.Context, c *client.Client, _ string) (any, error) {
			return c.SetLink(ctx, "live", "green")
		},
		"edit": func(ctx context.Context, c *client.Client, id string) (any, error) {
			return c.EditDelayed(ctx, "green", id, client.DelayedEdit{Body: []byte("new")})
		},
	} {
		t.Run(name, func(t *testing.T) {
			twoProcesses(t, func(t *testing.T, a, _ *process) {
				ctx := t.Context()
				topic(t, a.Client, "green", client.TopicConfig{Delays: client.Of(client.DelaysAllowed)})
				id := must(a.ReplaceNamed(ctx, "green", "n", client.Message{Delay: client.Of(time.Minute)}))(t).Delayed.String()
				a.afterLoss = func() {
					if name == "rename" {
						topic(t, a.Client, "green", client.TopicConfig{})
					} else {
						must(a.RenameTopic(ctx, "green", "moved", client.RenameOptions{}))(t)
					}
				}
				a.lose.Store(true)
				_, err := change(ctx, a.Client, id)
				if !errors.Is(err, client.ErrOutcomeUnknown) || errors.Is(err, client.ErrTopicNotFound) || errors.Is(err, client.ErrTopicExists) {
					t.Errorf("got %v, want only an unknown outcome", err)
				}
				if _, err := change(ctx, a.Client, id); err == nil || errors.Is(err, client.ErrOutcomeUnknown) {
					t.Errorf("without a lost response, got %v, want the server's rejection", err)
				}
			})
		})
	}
}

func TestConsumerReportsPauses(t *testing.T) {
	twoProcesses(t, func(t *testing.T, a, b *process) {
		heard := make(chan bool, 10)
		must(a.CreateSubscription(t.Context(), "blue", "billing", client.SubscriptionConfig{}))(t)
		handled, ended := b.consume(t, "blue", client.ConsumerOptions{Limit: 1, OnPause: func(paused bool) { heard <- paused }})
		synctest.Wait()
		must(a.PauseTopic(t.Context(), "blue"))(t)
		time.Sleep(time.Minute)
		a.put(t, "blue")
		time.Sleep(time.Minute)
		if len(heard) != 1 || !<-heard || handled.Load() != 0 {
			t.Error("the consumer did not pause, or did not report it exactly once")
		}
		must(a.ResumeTopic(t.Context(), "blue"))(t)
		if err := <-ended; err != nil || len(heard) != 1 || <-heard || handled.Load() != 1 {
			t.Errorf("the consumer did not resume, or did not report it exactly once: %v", err)
		}
	})
}

func TestStreamConditions(t *testing.T) {
	c, ctx := start(t), t.Context()
	topic(t, c, "log", client.TopicConfig{Scaling: &client.Scaling{MinSegments: client.Of(4)}})
	const token = " 100%, é+ "
	must(c.FenceTopic(ctx, "log", token, client.FenceOptions{}))(t)
	all := make(client.Offsets)
	for seg, err := range c.OpenSegments(ctx, "log") {
		id := must(seg, err)(t).ID
		r := must(c.Produce(ctx, "log", make([]client.Message, 1), client.Guard{Fence: token, ExpectedOffset: &client.Offsets{id: 0}}))(t)
		all[id] = 1
		if r[0].ID.Segment != id {
			t.Errorf("%+v is not in %s", r, id)
		}
	}
	enc := batch.NewEncoder(batch.Options{})
	must(0, enc.Add(&batch.Record{}))(t)
	data, guard := must(enc.Finish(nil, [batch.NonceSize]byte{}))(t), client.Guard{Fence: token, ExpectedOffset: &all}
	now := maps.Clone(all)
	now[must(c.ProduceBatch(ctx, "log", data, guard))(t)[0].ID.Segment]++
	_, ofBatch := c.ProduceBatch(ctx, "log", data, guard)
	_, ofReference := c.Reference(ctx, "log", []client.Reference{{Object: must(c.UploadBytes(ctx, "log", data))(t)}}, guard)
	for _, err := range []error{ofBatch, ofReference} {
		if e, _ := errors.AsType[*client.APIError](err); !errors.Is(err, client.ErrOffsetMismatch) || !maps.Equal(e.Current.Offsets, now) {
			t.Errorf("%v, want a mismatch with %v", err, now)
		}
	}
	for o, want := range map[client.ProducerOptions]error{{Fence: token}: nil, {Fence: token, ByReference: true}: nil, {Fence: "old"}: client.ErrFenced} {
		p := must(client.NewProducer(c, "log", o))(t)
		must(p.Send(ctx, client.Message{}))(t)
		if err := p.Close(ctx); !errors.Is(err, want) {
			t.Errorf("%+v: %v", o, err)
		}
	}
}

func TestNegativeTTLIsRefusedByReferenceToo(t *testing.T) {
	c, ctx := start(t), t.Context()
	topic(t, c, "log", client.TopicConfig{})
	m := client.Message{TTL: -time.Second}
	inline := must(c.Produce(ctx, "log", []client.Message{m}, client.Guard{}))(t)
	object := must(c.UploadBytes(ctx, "log", []byte("body")))(t)
	byReference := must(c.Reference(ctx, "log", []client.Reference{{Object: object, Message: m}}, client.Guard{}))(t)
	for _, err := range []error{inline[0].Err, byReference[0].Results[0].Err} {
		if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "ttl") {
			t.Errorf("got %v, want an invalid ttl", err)
		}
	}
}

func TestStreamHeldBySubscriptions(t *testing.T) {
	held, latest := []wire.Hold{{Reason: wire.HoldSubscription, Name: "billing"}}, client.Of(client.CompactionLatestPerKey)
	for name, c := range map[string]struct {
		config client.TopicConfig
		want   []wire.Hold
	}{
		"consumed":       {client.TopicConfig{Retention: &client.Retention{Consumed: client.Seconds(time.Hour)}}, held},
		"latest per key": {client.TopicConfig{Compaction: latest}, held},
		"also unread":    {client.TopicConfig{Compaction: latest, CompactUnread: client.Of(true)}, nil},
		"age":            {client.TopicConfig{Retention: &client.Retention{Age: client.Seconds(time.Hour)}}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			twoProcesses(t, func(t *testing.T, a, _ *process) {
				topic(t, a.Client, "kept", c.config)
				first, last := a.put(t, "kept"), client.Result{}
				for range 63 { // all refs are in pages then
					time.Sleep(time.Second)
					last = a.put(t, "kept")
				}
				st := must(a.GetTopic(t.Context(), "kept"))(t)
				if !slices.Equal(st.HeldBy, c.want) || !st.OldestAt.Millis().Time().Equal(first.Visible) || !st.NewestAt.Millis().Time().Equal(last.Visible) {
					t.Errorf("got status %+v, want holds %v and times %v to %v", st, c.want, first.Visible, last.Visible)
				}
				_, ended := a.consume(t, "kept", client.ConsumerOptions{StopWhenEmpty: true})
				must(0, <-ended)(t)
				if got := must(a.GetTopic(t.Context(), "kept"))(t).HeldBy; got != nil {
					t.Errorf("consumed, and held by %v", got)
				}
			})
		})
	}
}
