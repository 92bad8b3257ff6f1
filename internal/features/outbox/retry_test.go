package outbox_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// topicChangeTime is enough for a drain to see a change that another process has made to a cached topic.
const topicChangeTime = 10 * time.Second

func TestRejectedRowsAreRetriedInOrderWhenTheirTopicAppears(t *testing.T) {
	for name, restart := range map[string]bool{"while a drain runs": false, "while none runs": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.db.batchRows = 10
				_, stop := f.start(f.db)
				f.send(numbered(0, 35, "late")...)
				f.want("rejected", len(f.rejectedCodes()), 35)
				if restart {
					stop()
				}
				f.create("late", topics.Config{})
				f.db.enqueue(numbered(35, 50, "late")...)
				if restart {
					f.start(f.db)
				}
				time.Sleep(2 * time.Second)
				f.want("rejected", f.rejectedCodes(), "[]")
				f.wantReceived("late", 50)
			})
		})
	}
}

func TestRejectedRowsAreRetriedOnceForEachChangeOfTheirTopic(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("c", topics.Config{MaxMessageBytes: 1})
		f.start(f.db)
		f.send(append(numbered(0, 20, "c"), outboxdb.Row{Topic: "missing"})...)
		time.Sleep(3 * time.Minute)
		f.want("batches without a change", f.db.backup().state.Batch, 1)

		f.Must(f.Topics.Update(f.t.Context(), "c", wire.TopicPatch{MaxBacklogBytes: new(int64(1 << 30))}))
		time.Sleep(3 * time.Minute)
		f.want("batches after a change that does not help", f.db.backup().state.Batch, 2)

		f.Must(f.Topics.Update(f.t.Context(), "c", wire.TopicPatch{MaxMessageBytes: new(int64(2))}))
		time.Sleep(topicChangeTime)
		f.want("rejected", f.rejectedCodes(), "[21:topic_not_found]")
		f.wantReceived("c", 20)
	})
}

func TestChecksOfManyMissingTopicsAreBoundedAndReachEach(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start(f.db)
		for i := range 100 {
			f.db.enqueue(numbered(0, 1, "missing"+strconv.Itoa(i))...)
		}
		time.Sleep(10*time.Second + 100*time.Millisecond)
		f.WantOps("ten idle seconds", "get 200, get outbox checkpoint 2, put lease 4", func() { time.Sleep(10 * time.Second) })
		f.create("missing77", topics.Config{})
		time.Sleep(6 * time.Second)
		f.wantReceived("missing77", 1)
	})
}

func TestRejectedRowHoldsItsKeyOnlyWhereOrderMatters(t *testing.T) {
	const held, notHeld = "[1:too_large 2:held 3:held]", "[1:too_large]"
	group := func(f *fixture, g record.ReaderGroup) {
		g.Topic, g.Name = f.Topic("c").ID(), "g"
		f.PutRecord(&g)
	}
	for name, c := range map[string]struct {
		topic, compaction string
		prepare           func(*fixture)
		want              string
	}{
		"unordered subscription": {"c", "", func(f *fixture) { f.Subscribe("c", "s", topics.SubscriptionConfig{}) }, notHeld},
		"ordered subscription":   {"c", "", func(f *fixture) { f.Subscribe("c", "s", topics.SubscriptionConfig{Ordering: "key"}) }, held},
		"reader group":           {"c", "", func(f *fixture) { group(f, record.ReaderGroup{}) }, held},
		"deleted reader group":   {"c", "", func(f *fixture) { group(f, record.ReaderGroup{Deleted: 1}) }, notHeld},
		"compaction":             {"c", record.LatestPerKey, func(*fixture) {}, held},
		"FIFO":                   {"c.fifo", "", func(*fixture) {}, held},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.CreateTopic(c.topic, topics.Config{MaxMessageBytes: 1, Compaction: c.compaction})
				c.prepare(f)
				f.start(f.db)
				small := outboxdb.Row{Topic: c.topic, Key: "k", Body: []byte("s")}
				f.send(outboxdb.Row{Topic: c.topic, Key: "k", Body: []byte("large")}, small)
				f.send(small)
				f.want("rejected", f.rejectedCodes(), c.want)
			})
		})
	}
}

func TestHeldRowsAreSentOnceOrderNoLongerMatters(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start(f.db)
		f.send(outboxdb.Row{Topic: "b", Key: "k", Body: make([]byte, 2<<20)}, outboxdb.Row{Topic: "b", Key: "k"})
		f.want("rejected", f.rejectedCodes(), "[1:too_large 2:held]")
		f.Must(f.Topics.DeleteSubscription(f.t.Context(), "b", "s"))
		time.Sleep(topicChangeTime)
		f.want("rejected", f.rejectedCodes(), "[1:too_large]")
		f.want("stored", f.Status("b").Messages, 1)
	})
}

func (f *fixture) wantReason(index int, text string) {
	f.t.Helper()
	if reason := f.db.backup().rejected[index].Reason; !strings.Contains(reason, text) {
		f.t.Errorf("the reason %q lacks %q", reason, text)
	}
}

func TestARowIsRetriedWhenItsDeliveryTimeComesIntoRange(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("jobs", topics.Config{Delays: "allowed", MaxDelay: 10 * time.Second})
		f.start(f.db)
		first, second := time.Now().Add(20*time.Second), time.Now().Add(40*time.Second)
		f.send(
			outboxdb.Row{Topic: "jobs", Body: []byte("second"), DeliverAt: &second},
			outboxdb.Row{Topic: "jobs", Body: []byte("first"), DeliverAt: &first},
			outboxdb.Row{Topic: "jobs", Delay: new(time.Hour)},
		)
		f.wantReason(1, "retried at "+first.Add(-10*time.Second).UTC().Format(time.RFC3339))
		for _, due := range []struct {
			at   time.Time
			want string
		}{{first, "[first#2]"}, {second, "[second#1]"}} {
			time.Sleep(time.Until(due.at) - time.Second)
			f.want("messages before the time", f.receive("jobs"), "[]")
			time.Sleep(2 * time.Second)
			f.want("messages after the time", f.receive("jobs"), due.want)
		}
		f.want("rejected", f.rejectedCodes(), "[3:invalid_argument]")
		f.want("rows read, with one retry each for two", f.db.rowsRead.Load(), 5)
	})
}

func TestRowsThatWouldExpireBeforeTheyAreDueAreRejectedUntilTheTTLIsRaised(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("jobs", topics.Config{Delays: "allowed", DefaultTTL: time.Minute})
		f.create("slow", topics.Config{DefaultDelay: time.Minute, DefaultTTL: time.Minute})
		f.start(f.db)
		f.send(
			outboxdb.Row{Topic: "jobs", Body: []byte("delay"), Delay: new(time.Minute)},
			outboxdb.Row{Topic: "jobs", Body: []byte("time"), Action: outboxdb.Replace, DedupID: "n", DeliverAt: new(time.Now().Add(2 * time.Minute))},
			outboxdb.Row{Topic: "slow"},
		)
		f.want("rejected", f.rejectedCodes(), "[1:invalid_argument 2:invalid_argument 3:invalid_argument]")
		for i := range 3 {
			f.wantReason(i, "--default-ttl")
		}
		f.Must(f.Topics.Update(f.t.Context(), "jobs", wire.TopicPatch{DefaultTTL: new(3600.0)}))
		time.Sleep(3 * time.Minute)
		f.want("messages", f.receive("jobs"), "[delay#1 time#2]")
	})
}

func TestRowsWithUnixSecondsTakenForMillisecondsAreRejected(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("jobs", topics.Config{Delays: "allowed"})
		f.start(f.db)
		due := time.UnixMilli(1_800_000_000)
		f.send(
			outboxdb.Row{Topic: "jobs", DeliverAt: &due},
			outboxdb.Row{Topic: "jobs", Action: outboxdb.Replace, DedupID: "n", DeliverAt: &due},
		)
		f.want("rejected", f.rejectedCodes(), "[1:invalid_argument 2:invalid_argument]")
		for i := range 2 {
			f.wantReason(i, "taken for milliseconds")
		}
	})
}

func TestReasonsNameTheCommandThatFixesThem(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("now", topics.Config{Delays: "ignored"})
		f.start(f.db)
		f.send(outboxdb.Row{Topic: "b", DedupID: "d"}, outboxdb.Row{Topic: "now", Delay: new(time.Minute)})
		f.wantReason(0, "spillway topic update TOPIC --dedup-window DURATION")
		f.wantReason(0, "spillway.replace")
		f.wantReason(1, "spillway topic update TOPIC --delays allowed")
	})
}
