package named_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestReplace(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		for _, window := range []time.Duration{0, time.Second, time.Hour} {
			run(t, withWindow(window), func(f *fixture) {
				f.wantCode(queue.CodeDelayedNotFound)
				f.replace(job("first", time.Hour), false)
				f.wait(time.Minute)
				second := f.replace(job("second", time.Hour), true)
				if second.Delayed == nil || second.Visible != second.Created.Add(time.Hour) || len(second.Warnings) > 0 {
					f.t.Errorf("the result is %+v", second)
				}
				f.wantWaiting("second")

				f.wait(time.Hour)
				f.Must(delaytest.PromoteAll(f.t.Context(), f.Delay))
				f.wait(queue.IdempotencyWindow) // as long as a client retries a cancellation
				f.wantCode(queue.CodeAlreadyPromoted)

				f.replace(job("third", time.Hour), false)
				if now := f.replace(job("now", 0), true); now.Delayed != nil || now.ID.Offset != 1 {
					f.t.Errorf("without a delay, the result is %+v", now)
				}
				f.wantCode(queue.CodeAlreadyPromoted)
				f.wantDelivered("now", "second")
			})
		}
	})
}

func TestCancellationFreesTheID(t *testing.T) {
	withKey, perKey := job("old", time.Hour), job("old", time.Hour)
	withKey.Key, perKey.Key, perKey.DedupPerKey = []byte("k"), []byte("k"), true
	byID := func(f *fixture, id queue.DelayedID) error { return f.Delay.Cancel(f.t.Context(), topic, id, "") }
	for what, c := range map[string]struct {
		message produce.Message
		cancel  func(*fixture, queue.DelayedID) error
	}{
		"by name":       {withKey, func(f *fixture, _ queue.DelayedID) error { return f.cancel() }},
		"by ID":         {withKey, byID},
		"by ID per key": {perKey, byID},
		"after an edit": {withKey, func(f *fixture, id queue.DelayedID) error {
			f.Must(f.Delay.Edit(f.t.Context(), topic, id, delay.Edit{Body: new([]byte("edited")), Delay: new(day)}))
			return byID(f, id)
		}},
	} {
		t.Run(what, func(t *testing.T) {
			run(t, withWindow(time.Hour), func(f *fixture) {
				m := c.message
				first := f.send(m)
				if !f.send(m).Duplicate {
					f.t.Error("a repeat within the window was stored")
				}
				f.Must(c.cancel(f, *first.Delayed))
				f.wantCode(queue.CodeDelayedNotFound)
				m.Body = []byte("new")
				if f.send(m).Duplicate || !f.send(m).Duplicate {
					f.t.Error("the send after the cancellation must be stored, and begin a window")
				}
				f.wantDelivered("new")
			})
		})
	}
}

// TestCancellationOnAClockThatIsAhead checks that a freed ID is free for a process whose clock is behind.
func TestCancellationOnAClockThatIsAhead(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		f.send(job("old", time.Hour))
		ahead := f.NewProcess(withClock(func() time.Time { return f.Now().Add(5 * time.Second) }))
		f.Must(ahead.Named.Cancel(f.t.Context(), topic, name, nil, ""))
		f.send(job("new", 2*time.Second))
		f.Must(delaytest.PromoteAll(f.t.Context(), ahead.Delay))
		f.wantCode(queue.CodeAlreadyPromoted)
		f.wantDelivered("new")
	})
}

func TestNameOutlastsTheWindow(t *testing.T) {
	run(t, withWindow(time.Second), func(f *fixture) {
		sent := f.send(job("body", 200*day))
		f.wait(199 * day)
		f.wantWaiting("body")

		f.Must(f.Delay.Edit(f.t.Context(), topic, *sent.Delayed, delay.Edit{Delay: new(queue.MaxMaxDelay)}))
		f.Must(f.Topics.Update(f.t.Context(), topic, wire.TopicPatch{DedupWindow: new(0.0)}))
		f.wait(166 * day)
		f.wantWaiting("body")

		f.replace(job("new", time.Hour), true)
		f.wantDelivered("new")
		if n := f.count(meta.KindDedup) + f.count(meta.KindRedirect); n > 0 {
			f.t.Errorf("%d records outlast their message", n)
		}
	})
}

func TestSendsAfterTheWindowShareTheName(t *testing.T) {
	setUp := func(f *fixture) (first, second produce.Run) {
		first = f.send(job("first", 9*day))
		f.wait(day)
		second = f.send(job("second", day))
		f.wantWaiting("second")
		return first, second
	}
	run(t, withWindow(time.Minute), func(f *fixture) {
		setUp(f)
		f.wait(time.Hour)
		f.send(job("at once", 0))
		f.wantWaiting("second")
		f.replace(job("new", time.Hour), true)
		f.wantDelivered("at once", "new")
	})
	run(t, withWindow(time.Minute), func(f *fixture) {
		first, _ := setUp(f)
		f.Must(f.Delay.Cancel(f.t.Context(), topic, *first.Delayed, ""))
		if !f.send(job("third", day)).Duplicate {
			f.t.Error("cancelling the first message has freed the ID of the second")
		}
		f.wantDelivered("second")
	})
	run(t, withWindow(time.Minute), func(f *fixture) {
		_, second := setUp(f)
		f.Must(f.Delay.Cancel(f.t.Context(), topic, *second.Delayed, ""))
		f.wait(7 * day)
		f.wantWaiting("first")
		f.Must(f.cancel())
		f.wantDelivered()
	})
}

func TestOnlyTheNewestSendsKeepTheName(t *testing.T) {
	run(t, withWindow(time.Second), func(f *fixture) {
		for i := range record.MaxNamed + 1 {
			sent := f.send(job(fmt.Sprint(i), day))
			f.Must(f.Delay.Edit(f.t.Context(), topic, *sent.Delayed, delay.Edit{Delay: new(2 * day)})) // adds a forward to remove
			f.wait(time.Second)
		}
		f.replace(job("new", time.Hour), true)
		f.wantDelivered("0", "new")
	})
}

func TestCopyWithoutAWindowHasNoName(t *testing.T) {
	run(t, withWindow(0), func(f *fixture) {
		f.Send(topic, job("body", time.Hour))
		if err := f.cancel(); err == nil || !strings.Contains(err.Error(), "no dedup_window") || strings.Contains(err.Error(), name) {
			f.t.Errorf("Cancel: %v; want the cause, but not the name", err)
		}
	})
}

func TestOtherMessagesOfTheEntryStay(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		other := job("other", time.Hour)
		other.DedupID = "other"
		f.Send(topic, other, job("old", time.Hour))
		f.replace(job("new", time.Hour), true)
		f.collect()
		f.wantDelivered("new", "other")
	})
}

func TestReplacementsLeaveNothingBehind(t *testing.T) {
	run(t, withWindow(time.Minute), func(f *fixture) {
		f.Must(f.Delay.Edit(f.t.Context(), topic, *f.send(job("first", day)).Delayed, delay.Edit{Delay: new(2 * day)}))
		f.wait(day)
		f.Must(delaytest.PromoteAll(f.t.Context(), f.Delay)) // deletes the entry that the edit has emptied
		for i := range 1000 {
			body := "small"
			if i%100 == 0 {
				body = strings.Repeat("large", 50_000)
			}
			f.replace(job(body, 300*day), true)
		}
		f.collect()
		want := map[meta.Kind]int{
			meta.KindDelayed: 1, meta.KindDedup: 1, meta.KindPayload: 1, meta.KindRedirect: 0, meta.KindDedupOutcome: 0, meta.KindAttempt: 0,
		}
		for kind, n := range want {
			if got := f.count(kind); got != n {
				f.t.Errorf("%d records of kind %s, want %d", got, kind, n)
			}
		}
		f.Must(f.cancel())
		f.collect()
		if n := f.count(meta.KindDelayed) + f.count(meta.KindDedup) + f.count(meta.KindPayload) + len(f.ObjectKeys()); n > 0 {
			f.t.Errorf("%d records and objects are left", n)
		}
	})
}

func TestUploadedBody(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		ctx := f.t.Context()
		send := func(body string) produce.Run {
			object, err := f.Produce.PutUpload(ctx, f.Topic(topic), strings.NewReader(body), blob.Expected{Size: int64(len(body))})
			f.Must(err)
			result, err := f.Produce.References(ctx, produce.ReferencesRequest{
				Topic: topic, References: []produce.Reference{{Object: object, Delay: time.Hour, HasDelay: true, DedupID: name}},
			})
			f.Must(err)
			return result.Runs[0]
		}
		f.Must(f.Delay.Cancel(ctx, topic, *send("first").Delayed, ""))
		f.Must(f.Delay.Edit(ctx, topic, *send("second").Delayed, delay.Edit{Delay: new(9 * day)}))
		f.wait(8 * day)
		f.wantWaiting("second")
		f.replace(job("new", time.Hour), true)
		f.wantDelivered("new")
	})
}

func TestBacklogLimit(t *testing.T) {
	cfg := withWindow(0)
	cfg.MaxBacklogBytes = 1 << 20
	run(t, cfg, func(f *fixture) {
		body := strings.Repeat("x", 100_000)
		f.replace(job(body, time.Hour), false)
		for range 10 {
			f.send(produce.Message{Body: []byte(body)})
		}
		f.wait(time.Minute)
		if _, err := f.Named.Replace(f.t.Context(), topic, job(body+"x", time.Hour), ""); !quota.IsBacklogFull(err) {
			f.t.Errorf("a larger body: %v", err)
		}
		f.wantWaiting(body)
		f.replace(job(body, time.Hour), true)
		f.Must(f.cancel())
	})
}

func TestInvalidReplacementChangesNothing(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		f.send(job("old", time.Hour))
		unnamed, long := job("", 0), job("", 0)
		unnamed.DedupID, long.DedupID = "", strings.Repeat("n", queue.MaxDedupIDBytes+1)
		for _, c := range []struct {
			field   string
			message produce.Message
		}{{"name", unnamed}, {"name", long}, {"delay", job("", -1)}, {"body", job(strings.Repeat("x", int(f.Topic(topic).Topic.Config.MaxMessageBytes)+1), 0)}} {
			_, err := f.Named.Replace(f.t.Context(), topic, c.message, "")
			if e, ok := errors.AsType[*queue.Error](err); !ok || e.Field != c.field {
				f.t.Errorf("got %v, want an error about %s", err, c.field)
			}
		}
		f.wantDelivered("old")
	})
}

func TestPurge(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		f.send(job("old", time.Hour))
		f.Must(f.Delay.Purge(f.t.Context(), topic))
		f.wantCode(queue.CodeDelayedNotFound)
		f.replace(job("new", time.Hour), false)
		f.wantDelivered("new")
	})
}

func TestSealAndFence(t *testing.T) {
	run(t, withWindow(0), func(f *fixture) {
		ctx := f.t.Context()
		f.Must(f.Named.Replace(ctx, topic, job("old", time.Hour), "key"))
		f.Must(f.Delay.Seal(ctx, topic, false))
		if _, err := f.Named.Replace(ctx, topic, job("new", time.Hour), ""); !queue.Is(err, queue.KindSealed) {
			f.t.Errorf("Replace: %v", err)
		}
		if retry, err := f.Named.Replace(ctx, topic, job("old", time.Hour), "key"); err != nil || !retry.Replayed {
			f.t.Errorf("a retry: %+v, %v", retry, err)
		}
		f.Must(f.cancel())
		if !f.Topic(topic).Topic.Closed() {
			f.t.Error("the seal is incomplete, although no message is waiting")
		}
	})
	run(t, withWindow(0), func(f *fixture) {
		f.replace(job("old", time.Hour), false)
		f.Must(f.Delay.Cancel(f.t.Context(), topic, *f.replace(job("new", time.Hour), true).Delayed, ""))
		f.Must(f.Topics.Fence(f.t.Context(), topic, "writer", nil))
		if _, err := f.Named.Replace(f.t.Context(), topic, job("late", time.Hour), ""); !queue.Is(err, queue.KindFenced) {
			f.t.Errorf("Replace: %v", err)
		}
		f.wantDelivered()
	})
}

func TestRenameForkAndLink(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		ctx := f.t.Context()
		f.send(job("old", time.Hour))
		f.Must(f.Topics.Rename(ctx, topic, "renamed", true))
		f.replace(job("through the link", time.Hour), true)

		f.Must(f.Topics.Fork(ctx, "renamed", "fork", topics.Start{Kind: topics.StartLatest}))
		teststore.WantCode(f.t, f.Named.Cancel(ctx, "fork", name, nil, ""), queue.CodeDelayedNotFound)
		f.wantWaiting("through the link")

		other := f.NewProcess()
		other.Topic(topic)
		f.Must(f.Topics.Link(ctx, topic, "fork"))
		f.Must(f.Topics.Delete(ctx, "renamed"))
		f.Must(other.Named.Replace(ctx, topic, job("in the fork", time.Hour), ""))
		f.wantWaiting("in the fork")
	})
}

func TestConcurrentReplacements(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		var first atomic.Int64
		var wg sync.WaitGroup
		for range 4 {
			p := f.NewProcess()
			for range 25 {
				wg.Go(func() {
					result, err := p.Named.Replace(f.t.Context(), topic, job("body", time.Hour), "")
					if err != nil {
						f.t.Error(err)
					}
					if !result.Replaced {
						first.Add(1)
					}
				})
			}
		}
		wg.Wait()
		if n := first.Load(); n != 1 {
			f.t.Errorf("%d requests replaced nothing, want 1", n)
		}
		f.wantDelivered("body")
	})
}

// TestPrepared follows the rows of an outbox, which are drained long after they were written.
func TestPrepared(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		ctx, written := f.t.Context(), f.Millis().Add(-day)
		row := func(body string, after time.Duration) produce.Message {
			return produce.Message{Body: []byte(body), DedupID: name, DeliverAt: f.Millis().Add(day), Published: written.Add(after)}
		}
		guard := func(token string) meta.Op {
			return meta.Put{Record: &record.Attempt{Topic: "guard", Token: token, Expires: 1}, If: meta.Absent(), Version: 1}
		}
		enqueue := func(token string, rows ...produce.Message) {
			p, err := f.Produce.PrepareRequest(ctx, f.Topic(topic), produce.Request{Messages: rows})
			f.Must(err)
			f.Must(p.Commit(ctx, guard(token)))
		}
		cancel := func(token string, wantRemoved int) error {
			p, err := f.Named.Prepare(ctx, f.Topic(topic), named.Change{Message: produce.Message{DedupID: name}, Cancel: true})
			f.Must(err)
			if p.Removed() != wantRemoved {
				f.t.Errorf("the cancellation removes %d messages, want %d", p.Removed(), wantRemoved)
			}
			_, err = p.Commit(ctx, guard(token))
			return err
		}
		f.Must(cancel("1", 0))
		enqueue("2", row("a", 0), row("b", 2*time.Hour)) // two windows in one entry
		if _, failed := meta.AsConditionFailed(cancel("1", 2)); !failed {
			f.t.Error("a cancellation has ignored its guard")
		}
		f.Must(cancel("3", 2))
		enqueue("4", row("c", 2*time.Hour))
		f.wantWaiting("c")

		p, err := f.Named.Prepare(ctx, f.Topic(topic), named.Change{Message: row("d", 2*time.Hour)})
		f.Must(err)
		f.Must(p.Commit(ctx, guard("5")))
		enqueue("6", row("duplicate", 2*time.Hour))
		f.wantDelivered("d")
	})
}
