package produce_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// payloadIDs returns the ids of all payload records.
func (f *fixture) payloadIDs() (ids []string) {
	f.t.Helper()
	for shard := range record.PayloadShards {
		for p, err := range meta.Records[*record.Payload](f.t.Context(), f.Records, meta.Range{PK: record.PayloadPK(shard)}) {
			if err != nil {
				f.t.Fatal(err)
			}
			ids = append(ids, p.ID)
		}
	}
	return ids
}

// setRetentionAge changes how long a topic retains messages, after p has cached the topic.
func (f *fixture) setRetentionAge(p *produce.Service, topic string, age time.Duration) {
	f.t.Helper()
	m, err := p.Catalog.Reload(f.t.Context(), topic)
	if err != nil {
		f.t.Fatal(err)
	}
	next := *m.Topic
	next.Config.Retention.Age = age
	if _, err := f.Records.Apply(f.t.Context(), meta.Put{Record: &next, Version: meta.NewVersion(f.IDs)}); err != nil {
		f.t.Fatal(err)
	}
}

// A payload record expires if its topic retains messages for a limited time and none of its messages is delayed.
func TestPayloadExpires(t *testing.T) {
	const week = 7 * 24 * time.Hour
	kept := topics.Config{Retention: record.Retention{Age: week}}
	latest := kept
	latest.Compaction = record.LatestPerKey
	ignores := kept
	ignores.Delays = record.DelaysIgnored
	later := produce.Message{Body: []byte("later"), Delay: time.Minute, HasDelay: true}
	for _, tc := range []struct {
		name    string
		config  topics.Config
		more    []produce.Message
		expires bool
	}{
		{"kept forever", topics.Config{}, nil, false},
		{"kept by size", topics.Config{Retention: record.Retention{Bytes: 1 << 20}}, nil, false},
		{"kept for a week", kept, nil, true},
		{"kept for a week, the newest of each key", latest, nil, false},
		{"a delay that is ignored", ignores, []produce.Message{later}, true},
		{"delays allowed, none used", kept, nil, true},
		{"one of several is delayed", kept, []produce.Message{later}, false},
	} {
		for kind, idem := range map[string]produce.Idempotency{
			"": {}, "producer": {ProducerID: "p", Sequence: 3}, "idempotency key": {IdempotencyKey: "k", BodyHash: "h"},
		} {
			t.Run(tc.name+" "+kind, func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", tc.config)
				f.mustProduce(produce.Request{Topic: "t", Messages: append(messages(3, "x", 1), tc.more...), Idempotency: idem})
				ids := f.payloadIDs()
				if len(ids) != 1 {
					t.Fatalf("got payloads %v, want one", ids)
				}
				at := record.PayloadExpires(ids[0])
				if early := f.Millis().Add(week + queue.GracePeriod + queue.ClockSlack); tc.expires && at < early || !tc.expires && at != 0 {
					t.Errorf("%s expires at %q; want an expiry: %t, not before %q", ids[0], at, tc.expires, early)
				}
			})
		}
	}
}

// The first attempt's append arrives after a second attempt, which saw another retention age. The messages must be
// stored once, and their payload record must exist.
func TestRetentionAgeChangesBetweenAttempts(t *testing.T) {
	const day = 24 * time.Hour
	for kind, idem := range idempotencyKinds {
		for name, ages := range map[string][2]time.Duration{
			"forever, then a day": {0, day}, "a day, then forever": {day, 0}, "a day, then a week": {day, 7 * day},
		} {
			for faultName, faults := range map[string][]fault.Rule{
				"late append": {{Op: "append", Nth: 1, Fault: fault.Late}, {Op: "get", Key: "s/", Nth: 1, Fault: fault.FailBefore}},
				"crash":       {{Op: "append", Nth: 1, Fault: fault.CrashAfter}},
			} {
				t.Run(strings.Join([]string{kind, name, faultName}, ", "), func(t *testing.T) {
					f := newFixture(t)
					f.createTopic("t", topics.Config{MinSegments: 2, Retention: record.Retention{Age: ages[0]}})
					req := produce.Request{Topic: "t", Messages: messages(6, "x", 6), Idempotency: idem}
					plan := fault.NewPlan(fault.Options{}, faults...)
					first, err := f.newProducer(testsys.WithFaults(plan)).Produce(t.Context(), req)
					if err == nil && !slices.ContainsFunc(first.Runs, func(r produce.Run) bool { return r.Err != nil }) {
						t.Fatal("the first attempt succeeded, want a failure")
					}
					second := f.newProducer()
					f.setRetentionAge(second, "t", ages[1])
					f.Advance(queue.CommitTimeout + time.Second)
					a, err := second.Produce(t.Context(), req)
					if err != nil || a.Runs[0].Err != nil {
						t.Fatal(a, err)
					}
					plan.Release()
					checkStoredOnce(t, f, req, topics.Config{})
					if ids := f.payloadIDs(); len(ids) != 1 && idem.IdempotencyKey != "" {
						t.Errorf("got payloads %v, want one that the attempts share", ids)
					}
				})
			}
		}
	}
}

// A request cannot know that no write of its own, or of another attempt, will still refer to a body. So only the orphan sweep
// deletes those that were never committed.
func TestFailedRequestLeavesItsBodies(t *testing.T) {
	for name, size := range map[string]int{"payload record": 10, "object": 2 * queue.InlinePayloadBytes} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				faketime.Test(t, func(t *testing.T) {
					f := newFixture(t)
					f.createTopic("t", topics.Config{MinSegments: 2, Delays: record.DelaysAllowed})
					req := produce.Request{Topic: "t", Messages: messages(8, strings.Repeat("x", size), 8)}
					req.Messages[0].Delay, req.Messages[0].HasDelay = time.Minute, true
					_, _ = f.newProducer(testsys.WithFaults(plan)).Produce(t.Context(), req)
					for _, call := range plan.Calls() {
						if strings.HasPrefix(call.Op, "delete") {
							t.Errorf("the request has made the call %q", call.Op)
						}
					}
					for _, item := range f.Records.All() {
						if item.Record.Kind() == meta.KindGarbage {
							t.Errorf("the request has written the garbage record %+v", item.Record)
						}
					}
				})
			}, fault.Throttle, fault.FailBefore, fault.FailAfter)
		})
	}
}
