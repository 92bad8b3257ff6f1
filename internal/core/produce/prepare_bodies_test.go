package produce_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const day = 24 * time.Hour

func retainFor(age time.Duration) topics.Config {
	return topics.Config{Retention: topics.Retention{Age: age}}
}

func TestIdenticalBatchesShareAPayloadThatExpires(t *testing.T) {
	small, short := compressible(t, 1, 100, 100), retainFor(day)
	shared, separate, objects := bodyWrites{1, 1, 0}, bodyWrites{10, 10, 0}, bodyWrites{objects: 10}
	for name, c := range map[string]struct {
		config topics.Config
		sent   []produce.Message
		want   bodyWrites
	}{
		"small":                {short, small, shared},
		"compressible":         {short, compressible(t, 1, 50_000, 100), shared},
		"many small messages":  {short, compressible(t, 20, 1000, 1000), bodyWrites{1, 20, 0}},
		"too many messages":    {short, compressible(t, 40, 1000, 1000), objects},
		"large message":        {short, compressible(t, 1, 9000, 9000), objects},
		"deduplicated":         {topics.Config{Retention: short.Retention, DedupWindow: time.Hour}, []produce.Message{{DedupID: "id"}}, shared},
		"delayed":              {topics.Config{Retention: short.Retention, DefaultDelay: time.Second}, small, separate},
		"merged for its files": {topics.Config{Retention: short.Retention, Files: "parquet"}, small, separate},
		"long retention":       {topics.Config{Retention: topics.Retention{Age: 15 * day, Consumed: day}}, small, separate},
		"no retention age":     {topics.Config{Retention: topics.Retention{Consumed: day}}, small, separate},
	} {
		t.Run(name, func(t *testing.T) {
			f := newBilledFixture(t, true)
			names := f.createQueues(10, c.config)
			batches := f.prepareEach(f.Produce, names, c.sent...)
			if got := bodyWritesOf(f.Count(func() { f.Must(f.Produce.CommitAll(t.Context(), batches)) })); got != c.want {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
			f.Advance(time.Minute)
			f.Must(delaytest.PromoteAll(t.Context(), f.Delay))
			f.wantCopies(1, c.sent[len(c.sent)-1].Body, names...)
		})
	}
}

func TestPayloadIsSharedOnlyForTheSameMessagesAndRetention(t *testing.T) {
	f := newBilledFixture(t, true)
	names := f.createQueues(4, topics.Config{Retention: topics.Retention{Age: day}, DedupWindow: time.Hour})
	f.createTopic("longer", retainFor(2*day))
	names = append(names, "longer")
	sent := []produce.Message{{Body: []byte("a"), DedupID: "a"}, {Body: []byte("b")}}
	f.Send("q2", sent[0]) // makes it a duplicate
	var batches []*produce.Prepared
	for _, name := range names {
		req := produce.Request{Messages: sent, BatchNonce: [16]byte{1}}
		if name == "q3" {
			req.Messages = []produce.Message{sent[0], {Body: []byte("c")}}
		}
		b, err := f.Produce.PrepareRequest(t.Context(), f.Topic(name), req)
		f.Must(err)
		batches = append(batches, b)
		f.Advance(time.Second)
	}
	f.Must(f.Produce.CommitAll(t.Context(), batches))

	var payloads []string
	var firstWithSame []int
	for _, name := range names {
		head, err := f.Produce.Log.Head(t.Context(), f.Topic(name).Open[0].ID)
		f.Must(err)
		ref := head.Tail[len(head.Tail)-1]
		payloads = append(payloads, ref.Object)
		firstWithSame = append(firstWithSame, slices.Index(payloads, ref.Object))
		if own := record.ExpiringPayloadID(ref.Created, f.Topic(name).Topic.Config.Retention.Age, ""); ref.Object < own {
			t.Errorf("the payload %s of %s expires before %s", ref.Object, name, own)
		}
	}
	if want := []int{0, 0, 2, 3, 4}; !slices.Equal(firstWithSame, want) {
		t.Errorf("the topics use the payloads %v, want %v", firstWithSame, want)
	}
}

func TestFailedPayloadWriteIsNoUnknownOutcome(t *testing.T) {
	for _, queues := range []int{1, 2} {
		f := newBilledFixture(t, true)
		names := f.createQueues(queues, retainFor(day))
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put payload", Fault: fault.FailAfter})
		s := f.newProducer(testsys.WithFaults(plan))
		batches := f.prepareEach(s, names, produce.Message{})
		err := s.CommitAll(t.Context(), batches, f.newGuard())
		if _, blamed := errors.AsType[*produce.BatchError](err); blamed != (queues == 1) || !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("%d queues: got %#v", queues, err)
		}
		plan.Heal()
		f.Must(s.CommitAll(t.Context(), batches, f.newGuard()))
		f.wantCopies(1, nil, names...)
	}
}

func TestCostOfCommitsToTenQueues(t *testing.T) {
	f := newBilledFixture(t, true)
	names := f.createQueues(10, retainFor(4*day))
	var commits [][]*produce.Prepared
	for _, m := range compressible(t, 52, 1024, 500) {
		commits = append(commits, f.prepareEach(f.Produce, names, m))
	}
	used := f.Count(func() {
		for _, batches := range commits {
			f.Must(f.Produce.CommitAll(t.Context(), batches))
		}
	})
	teststore.WantOps(t, "52 messages", used, "append 520, get 10, put activity 10, put page 40, put payload 52, transact 92, trim 40")
	if got, want := used.Total().WriteUnits, int64(1262); got != want {
		t.Errorf("got %d write units, want %d", got, want)
	}
}
