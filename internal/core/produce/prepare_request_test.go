package produce_test

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestNothingIsPreparedThatProduceWouldReject(t *testing.T) {
	f := newFixture(t)
	f.createQueues(2, topics.Config{})
	f.Must(f.Topics.MarkSealed(t.Context(), "q1", false))
	for name, req := range map[string]produce.Request{
		"no messages":  {Topic: "q0"},
		"one long key": {Topic: "q0", Messages: []produce.Message{{}, {Key: make([]byte, queue.MaxKeyBytes+1)}}},
		"sealed":       {Topic: "q1", Messages: []produce.Message{{}}},
	} {
		_, want := f.TrySend(req)
		topic := f.Topic(req.Topic)
		for method, err := range map[string]error{
			"Prepare":            teststore.LastError(f.Produce.Prepare(topic, req.Messages...)),
			"PrepareRequest":     teststore.LastError(f.Produce.PrepareRequest(t.Context(), topic, req)),
			"PrepareDeadLetters": teststore.LastError(f.Produce.PrepareDeadLetters(t.Context(), topic, req.Messages, nil)),
		} {
			if err == nil || queue.CodeOf(err) != queue.CodeOf(want) {
				t.Errorf("%s, %s: got %v, want %v", method, name, err, want)
			}
		}
	}
}

func TestPreparedDelayedEntriesMustHaveAnOrder(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{Delays: record.DelaysAllowed})
	for second, unordered := range map[time.Duration]bool{time.Second: true, 2 * time.Second: false} {
		// Messages with different TTLs cannot share an entry.
		sent := []produce.Message{{Delay: time.Second, HasDelay: true}, {Delay: second, HasDelay: true, TTL: time.Hour}}
		_, err := f.Produce.PrepareRequest(t.Context(), f.Topic("t"), produce.Request{Messages: sent})
		if (err != nil) != unordered || queue.Is(err, queue.KindTooLarge) != unordered {
			t.Errorf("delays of 1s and %v: got %v, want TooLarge: %v", second, err, unordered)
		}
	}
}

func TestPreparedDeadLettersKeepTheirFailureAndAreNoDuplicates(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{DedupWindow: time.Minute})
	sent := produce.Message{Body: []byte("body"), DedupID: "id"}
	f.Send("t", sent)
	failure, err := batch.MakeHeaders(map[string]string{"reason": "timeout"})
	f.Must(err)
	b, err := f.Produce.PrepareDeadLetters(t.Context(), f.Topic("t"), []produce.Message{sent}, failure)
	f.Must(err)
	f.Must(b.Commit(t.Context(), f.newGuard()))
	f.wantCopies(2, sent.Body, "t")
	if got := batch.Headers(f.firstHead("t").Tail[1].Headers).Map(); got["reason"] != "timeout" {
		t.Errorf("the ref has the headers %v, want those of the failure", got)
	}
}

// The original is in an archived window, so the search takes several reads.
func TestPreparedUploadIsDeduplicatedAtEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.createTopic("t", topics.Config{DedupWindow: time.Minute})
		forward := func(s *produce.Service, age time.Duration) error {
			b, err := s.PrepareUpload(t.Context(), f.Topic("t"), &produce.Message{DedupID: "id", Published: f.Millis().Add(-age)}, f.uploadBody("t"))
			if err != nil {
				return err
			}
			guard := f.newGuard()
			guard.If = meta.Any()
			return teststore.LastError(b.Commit(t.Context(), guard))
		}
		f.Must(forward(f.Produce, 5*time.Minute))
		f.Must(forward(f.Produce, 0))
		if err := forward(f.newProducer(testsys.WithFaults(plan)), 5*time.Minute); err != nil && len(plan.Fired()) == 0 {
			t.Error(err)
		}
		f.wantCopies(2, []byte("x"), "t")
	}, fault.FailBefore)
}

func TestHeaderIsAddedOnlyIfThereIsRoom(t *testing.T) {
	var headers map[string]string
	for n := 1; n <= queue.MaxHeaders+1; n++ {
		headers = produce.WithHeaderIfRoom(headers, fmt.Sprint("h", n), "v")
		if want := min(n, queue.MaxHeaders); len(headers) != want {
			t.Fatalf("got %d headers, want %d", len(headers), want)
		}
	}
}

func TestPublishTimeIsPassedOnToTheNextForward(t *testing.T) {
	for _, forwards := range []bool{false, true} {
		f := newFixture(t)
		names := f.createQueues(1, topics.Config{DedupWindow: time.Minute})
		if forwards {
			topic := *f.Topic("q0").Topic
			topic.Config.SNS = new(record.SNSTopic)
			f.PutRecord(&topic)
			f.Restart()
		}
		at := f.Millis() - 1
		sent := []produce.Message{{Body: []byte("needs it"), DedupID: "a", Published: at}, {DedupID: "b"}, {Published: at}}
		f.Must(f.Produce.CommitAll(t.Context(), f.prepareEach(f.Produce, names, sent...), f.newGuard()))
		data, _, err := f.Produce.Log.Data(t.Context(), &f.firstHead("q0").Tail[0], 0, 3)
		f.Must(err)
		reader, err := batch.Open(data)
		f.Must(err)
		var got []string
		for rec := (batch.Record{}); reader.Next(&rec); {
			got = append(got, rec.Headers.Map()[record.HeaderPublished])
		}
		want := make([]string, len(sent))
		if forwards {
			want[0] = strconv.FormatInt(int64(at), 10)
		}
		if !slices.Equal(got, want) || sent[0].Headers != nil {
			t.Errorf("forwards %v: stored %q, and the caller's message has %v; want %q and no change", forwards, got, sent[0].Headers, want)
		}
	}
}
