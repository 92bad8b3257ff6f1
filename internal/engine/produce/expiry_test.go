package produce_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// payloads are the ids of all payload records.
func (w *world) payloads() (ids []string) {
	w.t.Helper()
	for shard := range record.PayloadShards {
		for p, err := range meta.Records[*record.Payload](w.t.Context(), w.meta, meta.Range{PK: record.PayloadPK(shard)}) {
			if err != nil {
				w.t.Fatal(err)
			}
			ids = append(ids, p.ID)
		}
	}
	return ids
}

// keep changes how long a topic keeps messages.
func (w *world) keep(topic string, age time.Duration) {
	w.t.Helper()
	m, err := w.topics.Reload(w.t.Context(), topic)
	if err != nil {
		w.t.Fatal(err)
	}
	next := *m.Topic
	next.Config.Retention.Age = age
	if _, err := w.meta.Apply(w.t.Context(), meta.Put{Record: &next, Version: meta.NewVersion(w.ids)}); err != nil {
		w.t.Fatal(err)
	}
}

// TestPayloadExpires: the payload record of a call expires if its topic keeps messages for a time and none is delayed.
func TestPayloadExpires(t *testing.T) {
	const week = 7 * 24 * time.Hour
	kept := topics.Config{Retention: record.Retention{Age: week}}
	latest := kept
	latest.Compaction = record.LatestPerKey
	delays := kept
	delays.Delays = record.DelaysAllowed
	later := produce.Message{Body: []byte("later"), Delay: time.Minute, HasDelay: true}
	for _, tc := range []struct {
		name    string
		config  topics.Config
		more    []produce.Message
		expires bool
	}{
		{"kept for ever", topics.Config{}, nil, false},
		{"kept by size", topics.Config{Retention: record.Retention{Bytes: 1 << 20}}, nil, false},
		{"kept for a week", kept, nil, true},
		{"kept for a week, the newest of each key", latest, nil, false},
		{"a delay that is ignored", kept, []produce.Message{later}, true},
		{"delays allowed, none used", delays, nil, true},
		{"one of several is delayed", delays, []produce.Message{later}, false},
	} {
		for gname, guard := range map[string]produce.Idempotency{
			"": {}, "producer": {ProducerID: "p", Sequence: 3}, "idempotency key": {IdempotencyKey: "k", BodyHash: "h"},
		} {
			t.Run(tc.name+" "+gname, func(t *testing.T) {
				w := newWorld(t)
				w.topic("t", tc.config)
				w.produce(produce.Request{Topic: "t", Messages: append(messages(3, "x", 1), tc.more...), Idempotency: guard})
				ids := w.payloads()
				if len(ids) != 1 {
					t.Fatalf("payloads: %v", ids)
				}
				at := record.PayloadExpires(ids[0])
				if early := queue.MillisOf(w.now).Add(week + queue.GracePeriod + queue.ClockSlack); tc.expires && at < early || !tc.expires && at != 0 {
					t.Errorf("%s expires at %q", ids[0], at)
				}
			})
		}
	}
}

// TestAgeChangesBetweenTries: the request of a first try arrives after a second one, which found that the topic keeps messages
// for another time. They are there once, and their payload record was written.
func TestAgeChangesBetweenTries(t *testing.T) {
	const day = 24 * time.Hour
	for gname, guard := range guardsOfSwitch {
		for name, ages := range map[string][2]time.Duration{
			"for ever, then a day": {0, day}, "a day, then for ever": {day, 0}, "a day, then a week": {day, 7 * day},
		} {
			for fname, faults := range map[string][]fault.Rule{
				"late append": {{Op: "append", Nth: 1, Fault: fault.Late}, {Op: "get", Key: "s/", Nth: 1, Fault: fault.FailBefore}},
				"crash":       {{Op: "append", Nth: 1, Fault: fault.CrashAfter}},
			} {
				t.Run(strings.Join([]string{gname, name, fname}, ", "), func(t *testing.T) {
					w := newWorld(t)
					w.topic("t", topics.Config{MinSegments: 2, Retention: record.Retention{Age: ages[0]}})
					req := produce.Request{Topic: "t", Messages: messages(6, "x", 6), Idempotency: guard}
					plan := fault.NewPlan(fault.Options{}, faults...)
					if a, err := w.process(fault.Meta(w.meta, plan), fault.Blob(w.blob, plan)).Produce(t.Context(), req); err == nil && !slices.ContainsFunc(a.Runs, func(r produce.Run) bool { return r.Err != nil }) {
						t.Fatal("the first try was to fail")
					}
					second := w.process(w.meta, w.blob)
					w.keep("t", ages[1])
					w.now = w.now.Add(queue.CommitTimeout + time.Second)
					a, err := second.Produce(t.Context(), req)
					if err != nil || a.Runs[0].Err != nil {
						t.Fatal(a, err)
					}
					plan.Release()
					checkOnce(t, w, req, topics.Config{})
					if ids := w.payloads(); len(ids) != 1 && guard.IdempotencyKey != "" {
						t.Errorf("the tries have put payloads under different names: %v", ids)
					}
				})
			}
		}
	}
}
