package backlog_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// onlyWanted is a subscription that receives only the messages with the key "wanted".
func onlyWanted(t *testing.T) topics.SubscriptionConfig {
	t.Helper()
	filter, err := queue.ParseFilter([]string{"key=wanted"})
	if err != nil {
		t.Fatal(err)
	}
	return topics.SubscriptionConfig{Filter: filter}
}

func (f examined) wantExpired(what string, want uint64) backlog.Progress {
	f.T.Helper()
	p := f.examine().Progress
	if p.ExpiredUnread != want || (p.LastExpiry == 0) != (want == 0) {
		f.T.Errorf("%s: %d messages expired unread, last at %v; want %d", what, p.ExpiredUnread, p.LastExpiry, want)
	}
	return p
}

// compact runs the compactor, and checks that it has left a number of messages.
func (f examined) compact(left uint64) {
	f.T.Helper()
	f.Must(f.Compact.Run(f.T.Context()))
	if got := f.Status("t").Messages; got != left {
		f.T.Fatalf("the compactor has left %d messages, want %d", got, left)
	}
}

func TestExpiredUnreadWithADefaultTTL(t *testing.T) {
	config := topics.Config{DefaultTTL: 10 * time.Second, Retention: topics.Retention{Age: 30 * time.Minute}}
	simulate(t, config, topics.SubscriptionConfig{}, func(f examined) {
		f.send("a", "b", "c")
		expiry := f.Millis().Add(10 * time.Second)
		f.wantExpired("before the expiry", 0)
		f.Advance(15 * time.Second)
		f.send("d")
		if got := f.wantExpired("after the expiry", 3).LastExpiry; got.Sub(expiry).Abs() > time.Second {
			t.Errorf("the last expiry is %v, want %v", got, expiry)
		}
		f.Advance(time.Hour)
		f.compact(0)
		f.wantExpired("after the compactor has dropped them", 4)
		f.Advance(25 * time.Hour)
		f.wantExpired("a day later", 0)
	})
}

func TestConsumedMessagesDoNotExpireUnread(t *testing.T) {
	config := topics.Config{DefaultTTL: 10 * time.Second, Retention: topics.Retention{Age: 30 * time.Minute}}
	simulate(t, config, topics.SubscriptionConfig{}, func(f examined) {
		f.handleAnother()
		f.Advance(time.Hour)
		f.compact(0)
		f.wantExpired("after the drop", 0)
		f.Must(f.Topics.Seek(f.T.Context(), "t", "s", topics.Start{}))
		f.wantExpired("after a seek", 0)
	})
}

func TestExpiredUnreadWithinABatch(t *testing.T) {
	simulate(t, topics.Config{}, topics.SubscriptionConfig{}, func(f examined) {
		f.Send("t", produce.Message{Body: []byte("short"), TTL: time.Second}, produce.Message{Body: []byte("lasting")})
		f.Advance(time.Minute)
		f.wantExpired("one of two", 1)
	})
}

func TestExpiredUnreadRespectsTheFilter(t *testing.T) {
	simulate(t, topics.Config{DefaultTTL: 10 * time.Second}, onlyWanted(t), func(f examined) {
		f.send("a", "b")
		f.Advance(time.Minute)
		f.wantExpired("only excluded messages", 0)
		f.send("wanted", "c")
		f.Advance(time.Minute)
		f.wantExpired("a matching message", 1)
	})
}

func TestLastExpiryOfABacklogThatExceedsTheReads(t *testing.T) {
	simulate(t, topics.Config{DefaultTTL: 50 * time.Second}, topics.SubscriptionConfig{}, func(f examined) {
		for range 4*queue.RollRefs + 4 {
			f.send("a")
			f.Advance(time.Second)
		}
		m := f.Topic("t")
		e, err := f.Backlog.Examine(f.T.Context(), m, m.Subscriptions["s"], 0)
		f.Must(err)
		if p := e.Progress; !e.Status.UpperBound || p.ExpiredUnread == 0 || e.Now.Sub(p.LastExpiry) > 2*time.Second {
			t.Errorf("%d messages expired, the last %v ago; want a recent expiry", p.ExpiredUnread, e.Now.Sub(p.LastExpiry))
		}
	})
}

// The status, a claim and the compactor each count the messages that have reached the retention age.
func TestDroppedRespectsTheFilter(t *testing.T) {
	for name, count := range map[string]func(examined){
		"status":    func(examined) {},
		"claim":     func(f examined) { f.claim(1) },
		"compactor": func(f examined) { f.compact(0) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, topics.Config{Retention: topics.Retention{Age: 30 * time.Minute}}, onlyWanted(t), func(f examined) {
				f.send("a", "wanted", "b", "wanted", "c")
				f.Advance(time.Hour)
				count(f)
				if got := f.examine().Status.Dropped; got != 2 {
					t.Errorf("%d messages were dropped, want 2", got)
				}
			})
		})
	}
}

func TestDroppedEstimatesTheShareOfManyBatches(t *testing.T) {
	simulate(t, topics.Config{Retention: topics.Retention{Age: 30 * time.Minute}}, onlyWanted(t), func(f examined) {
		for range 80 {
			f.send("a", "wanted", "b", "c")
		}
		f.Advance(time.Hour)
		if got := f.examine().Status.Dropped; got != 80 {
			t.Errorf("%d messages were dropped, want 80", got)
		}
	})
}
