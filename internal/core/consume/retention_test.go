package consume_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// No kind of read returns messages that are older than the retention age, even before the compactor drops them, and
// all agree on what is left.
func TestRetentionAgeAppliesByTheClock(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, func(topic *record.Topic, _ *record.Subscription) { topic.Config.Retention.Age = time.Hour })
	sub, seg := m.Subscriptions["sub"], m.Open[0]
	for range 40 { // some of them in a page
		f.Add(seg, false, consumetest.Numbered(2)...)
	}
	f.Advance(30 * time.Minute)
	young := f.Millis()
	f.Add(seg, false, consumetest.Numbered(3)...)
	held := f.Claim("a", 2)
	check := func(what string, left int, oldest queue.Millis) {
		t.Helper()
		seen, err := f.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "a"})
		if err != nil || len(consumetest.Messages(t, seen.Deliveries)) != left {
			t.Errorf("%s: peek returned %d, %v, want %d", what, len(consumetest.Messages(t, seen.Deliveries)), err, left)
		}
		log, err := f.LogRead().Records(t.Context(), logread.RecordsRequest{Topic: "a", Segment: seg.ID})
		if err != nil || len(consumetest.Messages(t, log.Deliveries)) != left || log.Next != 83 {
			t.Errorf("%s: the log returned %d up to %d, %v, want %d", what, len(consumetest.Messages(t, log.Deliveries)), log.Next, err, left)
		}
		for off, there := range map[queue.Offset]bool{3: left > 3, 81: left > 0} {
			if _, err := f.LogRead().Message(t.Context(), "a", queue.MessageID{Segment: seg.ID, Offset: off}); (err == nil) != there {
				t.Errorf("%s: message %d: got error %v, want readable %v", what, off, err, there)
			}
		}
		backlog, err := f.Backlog().Backlog(t.Context(), m, sub, seg, 0)
		if err != nil || backlog.Oldest != oldest {
			t.Errorf("%s: backlog = %+v, %v; want Oldest %d", what, backlog, err, oldest)
		}
		st, err := f.Backlog().Status(t.Context(), "a", "sub")
		if err != nil || st.Ready+st.InFlight != uint64(left) || st.HasOldest != (left > 0) || st.OldestAge >= time.Hour {
			t.Errorf("%s: status = %+v, %v; want %d messages, none an hour old", what, st, err, left)
		}
	}
	check("before", 83, f.Millis().Add(-30*time.Minute))
	f.Advance(30*time.Minute - time.Millisecond)
	check("a moment before", 83, f.Millis().Add(time.Millisecond-time.Hour))
	f.Advance(time.Millisecond)
	f.Ack("a", held[:1]) // succeeds for an aged message, as it does for an expired one
	check("an hour after the first", 3, young)
	got := f.Claim("a", 100)
	consumetest.WantOffsets(t, "claimed", got, 80, 81, 82)
	f.Release("a", got, consume.ReleaseOptions{})
	f.Advance(time.Hour)
	check("after all", 0, 0)
	if got := f.Claim("a", 100); len(got) != 0 {
		t.Errorf("claimed %v, want nothing", consumetest.Offsets(got))
	}
	if cur := f.Cursor(m, seg); cur.Committed != 83 {
		t.Errorf("cursor = %+v, want Committed = 83", cur)
	}
}

// beforeQueryStore calls a hook before the first query.
type beforeQueryStore struct {
	meta.Store
	query func()
}

func (b *beforeQueryStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if hook := b.query; hook != nil {
		b.query = nil
		hook()
	}
	return b.Store.Query(ctx, q)
}

// Retention may drop a page after a reader has read the head that points to it.
func TestReadsSkipAPageThatIsDroppedMeanwhile(t *testing.T) {
	for name, read := range map[string]func(*consumetest.Fixture, *record.Segment) []consumetest.Received{
		"claim": func(f *consumetest.Fixture, _ *record.Segment) []consumetest.Received { return f.Claim("a", 2) },
		"log": func(f *consumetest.Fixture, seg *record.Segment) []consumetest.Received {
			got, err := f.LogRead().Records(t.Context(), logread.RecordsRequest{Topic: "a", Segment: seg.ID, Limit: 2})
			if err != nil {
				t.Error(err)
			}
			return consumetest.Messages(t, got.Deliveries)
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := &beforeQueryStore{}
			f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) {
				store.Store = d.Meta
				d.Log = segment.New(segment.Deps{Meta: store, IDs: d.IDs, Clock: d.Clock})
			}})
			seg := f.CreateTopic("a", 1, nil).Open[0]
			for range queue.RollRefs + 5 {
				f.Add(seg, false, consumetest.Numbered(1)...)
			}
			store.query = func() {
				f.Truncate(seg, queue.RollRefs)
				if _, err := f.Bare.Apply(t.Context(), meta.Delete{Key: record.PageKey(seg.ID, 0), Kind: meta.KindPage}); err != nil {
					t.Error(err)
				}
			}
			consumetest.WantOffsets(t, name, read(f, seg), queue.RollRefs, queue.RollRefs+1)
		})
	}
}

// sweepPayloads removes all records that the store may have expired by now.
func sweepPayloads(f *consumetest.Fixture) { f.Records.Sweep(f.Millis()) }

// A dead letter whose payload record expires gets a copy, which follows the dead-letter topic's retention. One record
// holds all copies of a transaction, and no object reference is written.
func TestDeadLetterOutlivesItsSource(t *testing.T) {
	const day = 24 * time.Hour
	for name, keeps := range map[string]time.Duration{"for ever": 0, "for a month": 30 * day, "for a shorter time": day} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m, dead := f.CreateWithDeadLetters(1, 1)
			dead.Topic.Config.Retention.Age = keeps
			f.PayloadAge = 7 * day
			f.Add(m.Open[0], false, consumetest.Numbered(3)...)
			f.Add(m.Open[0], false, consumetest.Bodies("alone")...)
			f.Add(m.Open[0], true, consumetest.Bodies("an object")...)
			got := f.Claim("a", 10)
			s := f.Count(func() { f.Release("a", []consumetest.Received{got[0], got[2], got[3]}, consume.ReleaseOptions{}) })
			teststore.WantOps(t, "release", s, "append 1, get cursor 1, get head 1, put payload 1, settle 1, transact 1")
			s = f.Count(func() { f.Release("a", got[4:], consume.ReleaseOptions{}) })
			teststore.WantOps(t, "release of a message in an object", s, "append 1, get cursor 1, get head 1, put hold 1, settle 1, transact 1, trim 1")

			want := []string{"m0", "m2", "alone", "an object"}
			if keeps == day {
				f.Advance(day - time.Minute)
			} else {
				f.Advance(7*day + 5*queue.GracePeriod) // the source's payload records have expired
			}
			sweepPayloads(f)
			var have []string
			for _, l := range f.Claim("dead", 10) {
				have = append(have, l.Body)
			}
			wantSet(t, have, want)
			f.Advance(31 * day)
			sweepPayloads(f)
			if got := f.PeekAll(logread.PeekRequest{Topic: "dead"}); keeps == 0 && len(got) != len(want) || keeps != 0 && len(got) != 0 {
				t.Errorf("a month later: got %v, want all dead letters if they are kept forever, and otherwise none", got)
			}
		})
	}
}

func wantSet(t *testing.T, have, want []string) {
	t.Helper()
	count := make(map[string]int)
	for _, s := range have {
		count[s]++
	}
	for _, s := range want {
		count[s]--
	}
	for s, n := range count {
		if n != 0 {
			t.Errorf("%q occurs %+d times too often: got %q, want %q", s, n, have, want)
		}
	}
}

// Whichever store call fails, no message is lost, and dead letters have their own bytes.
func TestFaultsWhileCopyingDeadLetters(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m, _ := f.CreateWithDeadLetters(3, 1)
		f.PayloadAge = 24 * time.Hour
		f.Add(m.Open[0], false, consumetest.Numbered(3)...)
		first := f.Service
		f.UseBareProcess()
		got := f.Claim("a", 3)
		f.Service = first
		_, _ = f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(got[:2]), consume.ReleaseOptions{DeadLetter: true})
		wantAllAccountedFor(f, 3, nil)
		before := f.PeekAll(logread.PeekRequest{Topic: "dead"})
		f.Advance(f.PayloadAge + 2*queue.GracePeriod)
		sweepPayloads(f)
		f.UseBareProcess()
		wantSet(t, f.PeekAll(logread.PeekRequest{Topic: "dead"}), before)
	})
}

// Messages whose payload record may soon be removed count as expired, for claims and reads, whatever the topic's
// config is by then. None is reported as unreadable.
func TestMessagesExpireBeforeTheirPayloadRecord(t *testing.T) {
	for name, removed := range map[string]bool{"still there": false, "removed": true} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, nil)
			f.PayloadAge = 24 * time.Hour
			f.Add(m.Open[0], false, consumetest.Numbered(2)...)
			f.Advance(f.PayloadAge + queue.ClockSlack)
			if got := f.Claim("a", 1); len(got) != 1 || got[0].Body != "m0" {
				t.Errorf("at the end of the retention age: got %v, want m0", got)
			}
			f.Advance(queue.GracePeriod)
			if removed {
				f.Advance(queue.GracePeriod)
				sweepPayloads(f)
			}
			f.PayloadAge = 0
			f.Add(m.Open[0], false, consumetest.Bodies("new")...)
			if got := f.Claim("a", 10); len(got) != 1 || got[0].Body != "new" {
				t.Errorf("claimed %v, want only the new message", got)
			}
			got, err := f.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "a"})
			if err != nil || len(consumetest.Messages(t, got.Deliveries)) != 1 {
				t.Errorf("peek returned %v, %v; want one message", got.Deliveries, err)
			}
			if _, err := f.LogRead().Message(t.Context(), "a", queue.MessageID{Segment: m.Open[0].ID}); queue.CodeOf(err) != queue.CodeMessageNotFound {
				t.Errorf("reading an expired message: got %v, want not found", err)
			}
			if cur := f.Cursor(m, m.Open[0]); cur.Committed != 2 {
				t.Errorf("cursor = %+v, want Committed = 2", cur)
			}
		})
	}
}
