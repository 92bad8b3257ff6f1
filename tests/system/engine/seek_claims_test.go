package engine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// soughtQueue has a subscription whose claims last ten minutes.
type soughtQueue struct{ purgedQueue }

func simulateSeeks(t *testing.T, profile system.Profile, config topics.SubscriptionConfig, test func(soughtQueue)) {
	t.Helper()
	testsys.Simulate(t, system.Deps{Profile: profile}, func(s *testsys.System) {
		config.VisibilityTimeout = 10 * time.Minute
		s.CreateTopic("t", topics.Config{})
		s.Subscribe("t", "s", config)
		test(soughtQueue{purgedQueue{s}})
	})
}

func (q soughtQueue) seek(to topics.StartKind) {
	q.T.Helper()
	q.Must(q.NewProcess().Topics.Seek(q.T.Context(), "t", "s", topics.Start{Kind: to}))
}

func (q soughtQueue) split() {
	q.Must(q.Scale.Split(q.T.Context(), scale.SplitRequest{Topic: "t", Segment: q.Topic("t").Open[0].ID}))
}

func (q soughtQueue) extend(p *testsys.Process, receipts []queue.Receipt) {
	q.T.Helper()
	errs, err := p.Consume.Extend(q.T.Context(), "t", "s", receipts, 10*time.Minute)
	if err != nil || slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		q.T.Fatalf("extend: %v, %v", errs, err)
	}
}

// finish acknowledges messages until none is claimable, and checks their number.
func (q soughtQueue) finish(when string, want int) {
	q.T.Helper()
	n := 0
	for got := q.claim(500); len(got) > 0; got = q.claim(500) {
		n += len(got)
		q.ack(got)
	}
	if n != want {
		q.T.Fatalf("%s: finished %d messages, want %d", when, n, want)
	}
}

func (q soughtQueue) wantEnd() {
	q.T.Helper()
	q.Advance(time.Hour)
	q.finish("in the end", 0)
	q.wantStatus("in the end", 0, 0)
	if findings := q.Fsck(); len(findings) > 0 {
		q.T.Error(findings)
	}
}

func seekConfigs() map[string]topics.SubscriptionConfig {
	return map[string]topics.SubscriptionConfig{
		"plain": {}, "fair": {Fair: true}, "ordered": {Ordering: record.OrderingKey}, "limit per key": {MaxInFlightPerKey: 1},
		"fair and ordered": {Fair: true, Ordering: record.OrderingKey},
	}
}

func TestSeekKeepsLiveClaims(t *testing.T) {
	ends := map[string]func(soughtQueue, []queue.Receipt){
		"ack":     func(q soughtQueue, running []queue.Receipt) { q.ack(running) },
		"release": func(q soughtQueue, running []queue.Receipt) { q.release(running, 0) },
		"expiry":  func(q soughtQueue, _ []queue.Receipt) { q.Advance(time.Hour) },
	}
	for name, config := range seekConfigs() {
		for ending, end := range ends {
			for _, split := range []bool{false, true} {
				// begin leaves a running job behind two finished ones, of which one has its key.
				begin := func(q soughtQueue) []queue.Receipt {
					q.send("a", "b")
					q.finish("at first", 2)
					if split {
						q.split()
					}
					q.send("a")
					return q.wantClaimed("at first", 1)
				}
				t.Run(fmt.Sprint("backward, ", name, ", ", ending, ", ", split), func(t *testing.T) {
					simulateSeeks(t, testsys.Profile(t), config, func(q soughtQueue) {
						running := begin(q)
						q.seek(topics.StartEarliest)
						q.seek(topics.StartEarliest)
						q.wantStatus("after the seek", 2, 1)
						held, repeated := 0, 1
						if config.TracksKeys() {
							held = 1
						}
						if ending == "ack" {
							repeated = 0
						}
						q.finish("beside the running job", 2-held)
						q.Advance(9 * time.Minute)
						q.extend(q.Process, running)
						q.Advance(9 * time.Minute)
						q.finish("after the extension", 0)
						end(q, running)
						q.finish("after the running job", held+repeated)
						q.wantEnd()
					})
				})
				t.Run(fmt.Sprint("forward, ", name, ", ", ending, ", ", split), func(t *testing.T) {
					simulateSeeks(t, testsys.Profile(t), config, func(q soughtQueue) {
						running := begin(q)
						q.send("a", "b")
						if split {
							q.Must(q.Scale.Split(q.T.Context(), scale.SplitRequest{Topic: "t", Segment: running[0].Segment}))
						}
						q.seek(topics.StartLatest)
						q.wantStatus("after the seek", 0, 1)
						q.send("a")
						held := 0
						if config.TracksKeys() {
							held = 1
						}
						q.finish("beside the running job", 1-held)
						q.extend(q.NewProcess(), running)
						end(q, running)
						q.Advance(time.Minute)
						q.finish("after the running job", held)
						q.wantEnd()
					})
				})
			}
		}
	}
}

func TestKeptClaimsCountTowardsTheLimitOfTheirKey(t *testing.T) {
	for _, split := range []bool{false, true} {
		for _, finished := range []int{5, 1500} { // the second moves to a chain
			t.Run(fmt.Sprint(split, ", ", finished), func(t *testing.T) {
				simulateSeeks(t, testsys.Profile(t), topics.SubscriptionConfig{MaxInFlightPerKey: 3}, func(q soughtQueue) {
					q.Send("t", slices.Repeat([]produce.Message{{Key: []byte("a"), Body: []byte("x")}}, finished)...)
					q.seek(topics.StartLatest)
					if split {
						q.split()
					}
					q.send("a", "a")
					running := q.wantClaimed("at first", 2)
					q.seek(topics.StartEarliest)
					q.ack(q.wantClaimed("beside two running jobs", 1))
					replayed := q.wantClaimed("after that job", 1)
					q.ack(running[:1])
					replayed = append(replayed, q.wantClaimed("beside one running job", 1)...)
					q.ack(append(replayed, running[1]))
					q.wantClaimed("after the running jobs", min(3, finished-3))
					if kept := q.Topic("t").Subscriptions["s"].Kept; kept != nil {
						t.Errorf("the subscription still has %+v", kept)
					}
				})
			})
		}
	}
}

func TestKeptClaimHoldsItsFIFOGroup(t *testing.T) {
	simulateSeeks(t, testsys.Profile(t), topics.SubscriptionConfig{Ordering: record.OrderingKey}, func(q soughtQueue) {
		receive := func() int {
			c, err := q.NewProcess().Consume.Claim(q.T.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s", FIFO: true, MaxMessages: 10})
			q.Must(err)
			return len(c.Deliveries)
		}
		q.send("a")
		q.finish("at first", 1)
		q.send("a")
		running := q.wantClaimed("at first", 1)
		q.seek(topics.StartEarliest)
		beside := receive()
		q.ack(running)
		if after := receive(); beside != 0 || after != 1 {
			t.Errorf("received %d messages beside the running one and %d after it, want 0 and 1", beside, after)
		}
	})
}

// startMany leaves n running jobs in claims of their own, each behind a finished one.
func (q soughtQueue) startMany(n int) (running []queue.Receipt) {
	claimOne := func() []queue.Receipt {
		for ; ; q.Advance(100 * time.Millisecond) { // a claim may only move keys to chains
			if got := testsys.Receipts(q.Claim("t", "s", 1)); len(got) > 0 {
				return got
			}
		}
	}
	for i := range n {
		key := []byte(fmt.Sprint("k", i))
		q.Send("t", produce.Message{Key: key, Body: []byte("x")}, produce.Message{Key: key, Body: []byte("x")})
		q.Ack("t", "s", claimOne()...)
		running = append(running, claimOne()...)
	}
	return running
}

func TestSeekKeepsTheClaimsOfLeaves(t *testing.T) {
	for name, n := range map[string]int{"plain": 700, "fair": 300, "ordered": 150, "limit per key": 150} {
		t.Run(name, func(t *testing.T) {
			config := seekConfigs()[name]
			simulateSeeks(t, testsys.Profile(t), config, func(q soughtQueue) {
				q.Restart(func(d *system.Deps) { d.MaxCursorBytes = dynamoCursorBytes })
				running := q.startMany(n)
				first, err := q.Backlog.Cursors.Read(q.T.Context(), record.CursorKey(q.Topic("t").Subscriptions["s"].ID, running[0].Segment))
				if err != nil || first.Leaves.End == 0 {
					q.T.Fatalf("the cursor has no leaves: %+v, %v", first, err)
				}
				q.seek(topics.StartEarliest)
				q.wantStatus("after the seek", uint64(n), uint64(n))
				held := 0
				if config.TracksKeys() {
					held = n
				}
				q.finish("beside the running jobs", n-held)
				q.extend(q.Process, running)
				q.ack(running)
				q.finish("after them", held)
				q.wantEnd()
			})
		})
	}
}

// One record holds the kept claims of a subscription that tracks keys.
func TestSeekRefusesTooManyClaimsWithKeys(t *testing.T) {
	simulateSeeks(t, testsys.Profile(t), topics.SubscriptionConfig{MaxInFlightPerKey: 1}, func(q soughtQueue) {
		m, until := q.Topic("t"), q.Millis().Add(time.Hour)
		sub := m.Subscriptions["s"]
		cur := &record.Cursor{Subscription: sub.ID, Segment: m.Open[0].ID, Next: 3000, Claims: make(map[queue.ClaimID]record.Claim)}
		for off := range cur.Next {
			id := q.IDs.Claim()
			cur.Claims[id] = record.Claim{ID: id, Attempt: 1, Parts: []record.Part{{OffsetRange: record.OffsetRange{Lo: off, Hi: off + 1}, Expires: until}}}
		}
		q.Must(q.Meta.Apply(q.T.Context(), meta.Put{Record: cur, Version: meta.NewVersion(q.IDs)}))
		_, err := q.Topics.Seek(q.T.Context(), "t", "s", topics.Start{})
		if after := q.Topic("t").Subscriptions["s"]; queue.CodeOf(err) != queue.CodeJobsRunning || after.ID != sub.ID || after.Seek != nil {
			t.Errorf("the seek has returned %v, and left %+v", err, after)
		}
	})
}

func TestSeekThatFailsKeepsLiveClaims(t *testing.T) {
	recoveries := map[string]func(soughtQueue, []queue.Receipt){
		"a claim":      func(q soughtQueue, _ []queue.Receipt) { q.Advance(time.Minute) },
		"an extension": func(q soughtQueue, running []queue.Receipt) { q.extend(q.Process, running); q.Advance(time.Minute) },
		"another seek": func(q soughtQueue, _ []queue.Receipt) { q.seek(topics.StartEarliest) },
	}
	for name, finishSeek := range recoveries {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				simulateSeeks(t, system.Lambda(), topics.SubscriptionConfig{MaxInFlightPerKey: 1}, func(q soughtQueue) {
					q.send("a", "b")
					q.finish("at first", 2)
					q.send("c")
					running := q.wantClaimed("at first", 1)
					q.split()
					q.send("a")
					running = append(running, q.wantClaimed("after the split", 1)...)
					id := q.Topic("t").Subscriptions["s"].ID

					_, err := q.NewProcess(testsys.WithFaults(plan)).Topics.Seek(q.T.Context(), "t", "s", topics.Start{})
					finishSeek(q, running)
					beside := q.claim(100)
					replayed := 0
					if q.Topic("t").Subscriptions["s"].ID != id {
						replayed = 1
					}
					if len(beside) != replayed || err == nil && replayed == 0 {
						t.Fatalf("claimed %v after a seek that has returned %v", beside, err)
					}
					q.ack(append(beside, running...))
					plan.Release()
					q.Advance(time.Minute)
					n := len(q.claim(100))
					if lateSeek := replayed == 0 && q.Topic("t").Subscriptions["s"].ID != id; n != replayed && !lateSeek {
						t.Errorf("claimed %d messages after the running jobs, want %d", n, replayed)
					}
				})
			}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
		})
	}
}

// delayedWrite calls before ahead of the first update of a cursor.
type delayedWrite struct {
	meta.Store
	before func()
}

func (s delayedWrite) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	switch op.(type) {
	case record.ClaimUpdate, record.AckUpdate:
		s.before()
	}
	return s.Store.Apply(ctx, op)
}

func TestSeekOvertakesARequest(t *testing.T) {
	overtaken := func(q soughtQueue) *testsys.Process {
		return q.NewProcess(testsys.WithMeta(delayedWrite{q.Meta, sync.OnceFunc(func() { q.seek(topics.StartEarliest) })}))
	}
	t.Run("claim", func(t *testing.T) {
		simulateSeeks(t, system.Lambda(), topics.SubscriptionConfig{}, func(q soughtQueue) {
			q.send("a")
			got := testsys.Receipts(overtaken(q).Claim("t", "s", 1))
			q.wantClaimed("beside the slow claim", 1-len(got))
			q.ack(got)
		})
	})
	t.Run("forwarded claim", func(t *testing.T) {
		simulateSeeks(t, system.PostgreSQL(), topics.SubscriptionConfig{}, func(q soughtQueue) {
			q.send("a")
			owner := routerTo{overtaken(q)}
			got := testsys.Receipts(q.NewProcess(func(d *system.Deps) { d.Router = owner }).Claim("t", "s", 1))
			q.wantClaimed("beside the slow claim", 1-len(got))
			q.ack(got)
		})
	})
	t.Run("ack", func(t *testing.T) {
		simulateSeeks(t, system.Lambda(), topics.SubscriptionConfig{}, func(q soughtQueue) {
			q.send("a")
			overtaken(q).Ack("t", "s", q.wantClaimed("at first", 1)...)
			q.wantEnd()
		})
	})
}
