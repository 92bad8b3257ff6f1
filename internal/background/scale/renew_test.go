package scale_test

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func (f *fixture) createQueue(name string, cfg topics.Config) {
	f.T.Helper()
	f.CreateTopic(name, cfg)
	f.Subscribe(name, record.SQSSubscription, topics.SubscriptionConfig{})
}

func (f *fixture) renew() scale.RenewReport {
	f.T.Helper()
	report, err := f.Scale.Renew(f.T.Context())
	f.Must(err)
	return report
}

// wantRenewed checks that none of the segments in before is open any more.
func (f *fixture) wantRenewed(topic string, before []*record.Segment) {
	f.T.Helper()
	f.checkTiling(topic)
	m := f.Topic(topic)
	for _, seg := range before {
		if m.Segment(seg.ID).Sealed == 0 {
			f.T.Errorf("%s: the segment %s is still open", topic, seg.ID)
		}
	}
}

func TestRenewCoversAllTopicsThatAcceptSends(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.CreateTopic("events.sns", topics.Config{SNS: &record.SNSTopic{}})
	f.CreateTopic("native", topics.Config{})
	f.createQueue("single", topics.Config{MaxSegments: 1})
	for _, name := range []string{"fenced", "sealed", "old-name"} {
		f.CreateTopic(name, topics.Config{})
		f.send(name, produce.Idempotency{}, "k")
	}
	f.Must(f.Topics.Rename(ctx, "old-name", "renamed", true))
	f.Must(f.Topics.Fork(ctx, "renamed", "fork", topics.Start{Kind: topics.StartLatest}))
	f.Must(f.Topics.Fence(ctx, "fenced", "writer", nil))
	f.Must(f.Delay.Seal(ctx, "sealed", false))
	renewed := []string{"events.sns", "fenced", "fork", "native", "renamed", "single"}
	want := map[string]queue.Epoch{"sealed": f.Topic("sealed").Topic.Epoch}
	for _, name := range renewed {
		want[name] = f.Topic(name).Topic.Epoch + 1
	}

	if report := f.renew(); report.Topics != len(renewed) || report.Damaged != nil {
		t.Errorf("got %+v, want %d topics", report, len(renewed))
	}
	for name, epoch := range want {
		if got := f.Topic(name).Topic.Epoch; got != epoch {
			t.Errorf("%s has the epoch %d, want %d", name, got, epoch)
		}
	}
	request := produce.Request{Topic: "fenced", Messages: []produce.Message{{Body: []byte("x")}}}
	_, err := f.TrySend(request)
	teststore.WantCode(t, err, queue.CodeFenced)
	request.Fence = "writer"
	f.Must(f.TrySend(request))
	if findings := f.Fsck(); len(findings) > 0 {
		t.Errorf("fsck finds %q", findings)
	}
}

func TestRenewGivesEachSegmentOneSuccessor(t *testing.T) {
	f := newFixture(t)
	f.createQueue("q", topics.Config{MinSegments: 50, MaxSegments: 50})
	before := f.Topic("q").Open
	f.Restart()
	f.WantOps("a renewal of 50 segments", "put head 50, put segment 100, put topic 3, query name 1, query topic 1, seal 50, transact 3", func() { f.renew() })
	m := f.Topic("q")
	for i, old := range before {
		next := m.Open[i]
		if next.Range != old.Range || !slices.Equal(next.Predecessors, []queue.SegmentID{old.ID}) ||
			!slices.Equal(m.Segment(old.ID).Successors, []queue.SegmentID{next.ID}) {
			t.Errorf("%+v is followed by %+v", m.Segment(old.ID), next)
		}
	}
	f.renew()
	f.wantRenewed("q", m.Open)
}

// The producer has a Map from before the renewal, as a server has that keeps running during a takeover.
func TestRenewKeepsOrderAndRecognizesRetries(t *testing.T) {
	for name, idem := range map[string]produce.Idempotency{
		"producer": {ProducerID: "p", Sequence: 1}, "idempotency key": {IdempotencyKey: "once", BodyHash: "00"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("q", topics.Config{})
			f.Subscribe("q", record.SQSSubscription, topics.SubscriptionConfig{Ordering: record.OrderingKey})
			first := f.send("q", idem, "k")[0]
			inFlight := f.Claim("q", record.SQSSubscription, 10)
			f.Must(f.NewProcess().Scale.Renew(t.Context()))

			if again := f.send("q", idem, "k")[0]; again != first {
				t.Errorf("the retry of %v got the ID %v", first, again)
			}
			if second := f.send("q", produce.Idempotency{}, "k")[0]; second.Segment == first.Segment || second.Offset != 0 {
				t.Errorf("%v is followed by %v, want the start of a new segment", first, second)
			}
			if got := f.Claim("q", record.SQSSubscription, 10).Deliveries; len(got) > 0 {
				t.Fatalf("claimed %v while an earlier message of its key is in flight", got)
			}
			f.Ack("q", record.SQSSubscription, testsys.Receipts(inFlight)...)
			if got := f.Claim("q", record.SQSSubscription, 10).Deliveries; len(got) != 1 {
				t.Errorf("claimed %v, want the second message", got)
			}
		})
	}
}

func TestRenewContinuesAfterDamagedTopics(t *testing.T) {
	remove := func(f *fixture, key meta.Key, kind meta.Kind) {
		f.Must(f.Records.Apply(f.T.Context(), meta.Delete{Key: key, If: meta.Any(), Kind: kind}))
	}
	for name, tc := range map[string]struct {
		damage  func(*fixture, *record.Segment)
		skipped bool
	}{
		"name":            {func(f *fixture, _ *record.Segment) { f.Records.Damage(record.NameKey("b")) }, true},
		"topic":           {func(f *fixture, s *record.Segment) { f.Records.Damage(record.TopicKey(s.Topic)) }, true},
		"segment":         {func(f *fixture, s *record.Segment) { f.Records.Damage(s.Key()) }, true},
		"head":            {func(f *fixture, s *record.Segment) { f.Records.Damage(record.HeadKey(s.ID)) }, true},
		"missing head":    {func(f *fixture, s *record.Segment) { remove(f, record.HeadKey(s.ID), meta.KindHead) }, true},
		"missing segment": {func(f *fixture, s *record.Segment) { remove(f, s.Key(), meta.KindSegment) }, false},
		"subscription": {func(f *fixture, s *record.Segment) {
			f.Records.Damage(record.SubscriptionKey(s.Topic, record.SQSSubscription))
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			before := make(map[string][]*record.Segment)
			for _, name := range []string{"a", "b", "c"} {
				f.createQueue(name, topics.Config{MinSegments: 2})
				before[name] = f.Topic(name).Open
			}
			tc.damage(f, before["b"][0])
			f.Restart()
			report := f.renew()
			if tc.skipped && (report.Topics != 2 || len(report.Damaged) != 1 || report.Damaged[0].Topic != "b") ||
				!tc.skipped && (report.Topics != 3 || report.Damaged != nil) {
				t.Errorf("got %+v; whether b must be skipped is %t", report, tc.skipped)
			}
			f.wantRenewed("a", before["a"])
			f.wantRenewed("c", before["c"])
		})
	}
}

// racingStore calls race before its first transaction.
type racingStore struct {
	meta.Store
	race func()
}

func (s racingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.race()
	return s.Store.Transact(ctx, ops)
}

func TestRenewDuringOtherChanges(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*fixture, []*record.Segment) error
		// topic is the name afterwards, and segments is how many the topic then has. topic is empty if it needs no renewal.
		topic    string
		segments int
	}{
		"split": {func(f *fixture, open []*record.Segment) error {
			return teststore.LastError(f.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: "q", Segment: open[0].ID}))
		}, "q", 5},
		"rename": {func(f *fixture, _ []*record.Segment) error {
			return teststore.LastError(f.Topics.Rename(f.T.Context(), "q", "r", false))
		}, "r", 4},
		"seal": {change: func(f *fixture, _ []*record.Segment) error {
			return teststore.LastError(f.Delay.Seal(f.T.Context(), "q", false))
		}},
		"delete": {change: func(f *fixture, _ []*record.Segment) error { return f.Topics.Delete(f.T.Context(), "q") }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createQueue("q", topics.Config{MinSegments: 2})
			before := f.Topic("q").Open
			var changeErr error
			race := sync.OnceFunc(func() { changeErr = tc.change(f, before) })
			report, err := f.NewProcess(testsys.WithMeta(racingStore{f.Records, race})).Scale.Renew(t.Context())
			f.Must(changeErr)
			if err != nil || report.Damaged != nil || (report.Topics == 1) != (tc.topic != "") {
				t.Fatalf("got %+v and %v", report, err)
			}
			if tc.topic == "" {
				return
			}
			f.wantRenewed(tc.topic, before)
			if got := len(f.Topic(tc.topic).Segments); got != tc.segments {
				t.Errorf("got %d segments, want %d", got, tc.segments)
			}
		})
	}
}

// The topic is renewed because of its dead-letter queue, and takes two transactions.
func TestRenewAtEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.createQueue("dead", topics.Config{})
		f.CreateTopic("t", topics.Config{MinSegments: 25})
		f.Subscribe("t", "work", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		f.send("t", produce.Idempotency{}, keys("k", 60)...)
		before, deadBefore := f.Topic("t").Open, f.Topic("dead").Open
		report, err := f.NewProcess(testsys.WithFaults(plan)).Scale.Renew(t.Context())
		plan.Release()
		f.checkTiling("t")
		if err != nil {
			report = f.renew()
		}
		if report.Topics != 2 || report.Damaged != nil {
			t.Errorf("got %+v, want 2 topics", report)
		}
		f.wantRenewed("t", before)
		f.wantRenewed("dead", deadBefore)
		f.send("t", produce.Idempotency{}, keys("k", 60)...)
		if n := f.countMessages("t"); n != 120 {
			t.Errorf("%d messages, want 120", n)
		}
	}, allFaults()...)
}
