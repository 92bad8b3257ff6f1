package consume_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestAgeByTheClock: no way to read gives messages that are older than their topic keeps them, though nobody has dropped them
// yet; and all agree on what is left.
func TestAgeByTheClock(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 1, func(topic *record.Topic, _ *record.Subscription) { topic.Config.Retention.Age = time.Hour })
	sub, seg := m.Subscriptions["sub"], m.Open[0]
	for range 40 { // some of them in a page
		e.add(seg, false, numbered(2)...)
	}
	e.pass(30 * time.Minute)
	young := e.clock()
	e.add(seg, false, numbered(3)...)
	held := e.claim("a", 2)
	look := func(what string, left int, oldest queue.Millis) {
		t.Helper()
		seen, err := e.svc.Peek(t.Context(), consume.PeekRequest{Topic: "a"})
		if err != nil || len(messages(t, seen.Deliveries)) != left {
			t.Errorf("%s: peek gives %d, %v, want %d", what, len(messages(t, seen.Deliveries)), err, left)
		}
		log, err := e.svc.Records(t.Context(), consume.RecordsRequest{Topic: "a", Segment: seg.ID})
		if err != nil || len(messages(t, log.Deliveries)) != left || log.Next != 83 {
			t.Errorf("%s: the log gives %d up to %d, %v, want %d", what, len(messages(t, log.Deliveries)), log.Next, err, left)
		}
		for off, there := range map[queue.Offset]bool{3: left > 3, 81: left > 0} {
			if _, err := e.svc.Message(t.Context(), "a", queue.MessageID{Segment: seg.ID, Offset: off}); (err == nil) != there {
				t.Errorf("%s: message %d: %v", what, off, err)
			}
		}
		backlog, err := e.svc.Backlog(t.Context(), m, sub, seg, 0)
		if err != nil || backlog.Oldest != oldest {
			t.Errorf("%s: backlog is %+v, %v, want %d", what, backlog, err, oldest)
		}
		st, err := e.svc.Status(t.Context(), "a", "sub")
		if err != nil || st.Ready+st.InFlight != uint64(left) || st.HasOldest != (left > 0) || st.OldestAge >= time.Hour {
			t.Errorf("%s: status is %+v, %v", what, st, err)
		}
	}
	look("before", 83, e.clock().Add(-30*time.Minute))
	e.pass(30*time.Minute - time.Millisecond)
	look("a moment before", 83, e.clock().Add(time.Millisecond-time.Hour))
	e.pass(time.Millisecond)
	e.ack("a", held[:1]) // of a message that is too old: as of one that has expired
	look("an hour after the first", 3, young)
	got := e.claim("a", 100)
	wantOffsets(t, "claimed", got, 80, 81, 82)
	e.release("a", got, consume.ReleaseOptions{})
	e.pass(time.Hour)
	look("after all", 0, 0)
	if got := e.claim("a", 100); len(got) != 0 {
		t.Errorf("claimed %v", offsets(got))
	}
	if cur := e.cursor(m, seg); cur.Committed != 83 {
		t.Errorf("the cursor stays at %+v", cur)
	}
}

// beforePages does something before the first query.
type beforePages struct {
	meta.Store
	query func()
}

func (b *beforePages) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if f := b.query; f != nil {
		b.query = nil
		f()
	}
	return b.Store.Query(ctx, q)
}

// TestDroppedWhileReading: retention may drop a page after a reader has seen the head that leads to it.
func TestDroppedWhileReading(t *testing.T) {
	for name, read := range map[string]func(*env, *record.Segment) []msg{
		"claim": func(e *env, _ *record.Segment) []msg { return e.claim("a", 2) },
		"log": func(e *env, seg *record.Segment) []msg {
			got, err := e.svc.Records(t.Context(), consume.RecordsRequest{Topic: "a", Segment: seg.ID, Limit: 2})
			if err != nil {
				t.Error(err)
			}
			return messages(t, got.Deliveries)
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := &beforePages{}
			e := newEnv(t, options{change: func(d *consume.Deps) {
				store.Store = d.Meta
				d.Log = segment.New(segment.Deps{Meta: store, IDs: d.IDs, Clock: d.Clock})
			}})
			seg := e.topic("a", 1, nil).Open[0]
			for range queue.RollRefs + 5 {
				e.add(seg, false, numbered(1)...)
			}
			store.query = func() {
				e.truncate(seg, queue.RollRefs)
				if _, err := e.bare.Apply(t.Context(), meta.Delete{Key: record.PageKey(seg.ID, 0), Kind: meta.KindPage}); err != nil {
					t.Error(err)
				}
			}
			wantOffsets(t, name, read(e, seg), queue.RollRefs, queue.RollRefs+1)
		})
	}
}
