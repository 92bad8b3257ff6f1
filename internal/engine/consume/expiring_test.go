package consume_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// sweep removes all that the store may remove by now.
func (e *env) sweep() { e.bare.(*memmeta.Store).Sweep(e.clock()) }

// TestDeadLetterOutlivesItsSource: a dead letter whose payload record expires gets a copy, which lives by the rule of the
// dead-letter topic. One record takes all letters of a transaction, and no object reference is put.
func TestDeadLetterOutlivesItsSource(t *testing.T) {
	const day = 24 * time.Hour
	for name, keeps := range map[string]time.Duration{"for ever": 0, "for a month": 30 * day, "for a shorter time": day} {
		t.Run(name, func(t *testing.T) {
			e := newEnv(t, options{})
			m, dead := e.withDead(1, 1)
			dead.Topic.Config.Retention.Age = keeps
			e.age = 7 * day
			e.add(m.Open[0], false, numbered(3)...)
			e.add(m.Open[0], false, bodies("alone")...)
			e.add(m.Open[0], true, bodies("an object")...)
			got := e.claim("a", 10)
			s := e.spent(func() { e.release("a", []msg{got[0], got[2], got[3]}, consume.ReleaseOptions{}) })
			wantOps(t, "release", s, "append 1, get cursor 1, get head 1, put payload 1, settle 1, transact 1")
			s = e.spent(func() { e.release("a", got[4:], consume.ReleaseOptions{}) })
			wantOps(t, "release of an object's", s, "append 1, get cursor 1, get head 1, put hold 1, settle 1, transact 1, trim 1")

			want := []string{"m0", "m2", "alone", "an object"}
			if keeps == day {
				e.pass(day - time.Minute)
			} else {
				e.pass(7*day + 5*queue.GracePeriod) // those of the source are gone
			}
			e.sweep()
			var have []string
			for _, l := range e.claim("dead", 10) {
				have = append(have, l.body)
			}
			wantSet(t, have, want)
			e.pass(31 * day)
			e.sweep()
			if got := e.peekAll(consume.PeekRequest{Topic: "dead"}); keeps == 0 && len(got) != len(want) || keeps != 0 && len(got) != 0 {
				t.Errorf("a month later: %v", got)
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
			t.Errorf("%q: %+d; have %q, want %q", s, n, have, want)
		}
	}
}

// TestFaultsOfCopiedDeadLetters: whatever store call fails, each message is somewhere, and dead letters have bytes of their own.
func TestFaultsOfCopiedDeadLetters(t *testing.T) {
	eachStep(t, func(t *testing.T, plan *fault.Plan) {
		e := newEnv(t, options{plan: plan})
		m, _ := e.withDead(3, 1)
		e.age = 24 * time.Hour
		e.add(m.Open[0], false, numbered(3)...)
		first := e.svc
		e.second()
		got := e.claim("a", 3)
		e.svc = first
		_, _ = e.svc.Release(t.Context(), "a", "sub", receipts(got[:2]), consume.ReleaseOptions{DeadLetter: true})
		e.accounted(3, nil)
		before := e.peekAll(consume.PeekRequest{Topic: "dead"})
		e.pass(e.age + 2*queue.GracePeriod)
		e.sweep()
		e.second()
		wantSet(t, e.peekAll(consume.PeekRequest{Topic: "dead"}), before)
	})
}

// TestPayloadAboutToExpire: messages whose payload record may be gone soon are expired, for claims and for reads, whatever the
// topic's config has become. None is found missing.
func TestPayloadAboutToExpire(t *testing.T) {
	for name, removed := range map[string]bool{"still there": false, "removed": true} {
		t.Run(name, func(t *testing.T) {
			e := newEnv(t, options{})
			m := e.topic("a", 1, nil)
			e.age = 24 * time.Hour
			e.add(m.Open[0], false, numbered(2)...)
			e.pass(e.age + queue.ClockSlack)
			if got := e.claim("a", 1); len(got) != 1 || got[0].body != "m0" {
				t.Errorf("at the end of their time: %v", got)
			}
			e.pass(queue.GracePeriod)
			if removed {
				e.pass(queue.GracePeriod)
				e.sweep()
			}
			e.age = 0
			e.add(m.Open[0], false, bodies("new")...)
			if got := e.claim("a", 10); len(got) != 1 || got[0].body != "new" {
				t.Errorf("claimed %v", got)
			}
			got, err := e.svc.Peek(t.Context(), consume.PeekRequest{Topic: "a"})
			if err != nil || len(messages(t, got.Deliveries)) != 1 {
				t.Errorf("read %v, %v", got.Deliveries, err)
			}
			if _, err := e.svc.Message(t.Context(), "a", queue.MessageID{Segment: m.Open[0].ID}); queue.CodeOf(err) != queue.CodeMessageNotFound {
				t.Errorf("reading an expired message: %v", err)
			}
			if cur := e.cursor(m, m.Open[0]); cur.Committed != 2 {
				t.Errorf("cursor is %+v", cur)
			}
		})
	}
}
