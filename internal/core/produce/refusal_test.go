package produce_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// sendFunc sends the same request whenever it is called.
type sendFunc func(ctx context.Context, s *produce.Service, idem produce.Idempotency) (produce.Result, error)

// refusalCase is a request whose first message the config refusing rejects, and the config accepting does not. Both accept
// the other messages, if there are any.
type refusalCase struct {
	name, field         string
	refusing, accepting wire.TopicPatch
	prepare             func(f *fixture) sendFunc
}

func refusalCases(others ...produce.Message) []refusalCase {
	inline := func(m produce.Message) func(*fixture) sendFunc {
		return func(*fixture) sendFunc {
			return func(ctx context.Context, s *produce.Service, idem produce.Idempotency) (produce.Result, error) {
				return s.Produce(ctx, produce.Request{Topic: "t", Messages: append([]produce.Message{m}, others...), Idempotency: idem})
			}
		}
	}
	encode := func(f *fixture, rec batch.Record) []byte {
		enc := batch.NewEncoder(batch.Options{})
		f.Must(enc.Add(&rec))
		for _, m := range others {
			f.Must(enc.Add(&batch.Record{Slot: queue.SlotOf(m.Key), Key: m.Key, Body: m.Body, Delay: m.Delay, HasDelay: m.HasDelay, TTL: m.TTL}))
		}
		data, err := enc.Finish(nil, [16]byte{1})
		f.Must(err)
		return data
	}
	encoded := func(rec batch.Record) func(*fixture) sendFunc {
		return func(f *fixture) sendFunc {
			data := encode(f, rec)
			return func(ctx context.Context, s *produce.Service, idem produce.Idempotency) (produce.Result, error) {
				return s.ProduceBatch(ctx, produce.BatchRequest{Topic: "t", Data: slices.Clone(data), Idempotency: idem})
			}
		}
	}
	submit := func(refs ...produce.Reference) sendFunc {
		return func(ctx context.Context, s *produce.Service, idem produce.Idempotency) (produce.Result, error) {
			return s.References(ctx, produce.ReferencesRequest{Topic: "t", References: refs, Idempotency: idem})
		}
	}
	uploaded := func(ref produce.Reference) func(*fixture) sendFunc {
		return func(f *fixture) sendFunc {
			ref.Object = f.uploadBody("t")
			refs := []produce.Reference{ref}
			for _, m := range others {
				refs = append(refs, produce.Reference{Object: f.uploadBody("t"), Key: m.Key, Delay: m.Delay, HasDelay: m.HasDelay, TTL: m.TTL})
			}
			return submit(refs...)
		}
	}
	file := func(rec batch.Record) func(*fixture) sendFunc {
		return func(f *fixture) sendFunc {
			return submit(produce.Reference{Object: f.uploadText("t", string(encode(f, rec))), Batch: true})
		}
	}
	window := func(seconds float64) wire.TopicPatch { return wire.TopicPatch{DedupWindow: &seconds} }
	ttl := func(seconds float64) wire.TopicPatch { return wire.TopicPatch{DefaultTTL: &seconds} }
	rule := func(text string) wire.TopicPatch { return wire.TopicPatch{PartitionKey: &text} }
	headers, _ := batch.MakeHeaders(map[string]string{"h": "v"})
	return []refusalCase{
		{"dedup ID", "dedup_id", window(0), window(60), inline(produce.Message{DedupID: "d"})},
		{"dedup ID in a batch", "dedup_id", window(0), window(60), encoded(batch.Record{DedupID: []byte("d")})},
		{"dedup ID of an upload", "dedup_id", window(0), window(60), uploaded(produce.Reference{DedupID: "d"})},
		{"dedup ID in a batch file", "dedup_id", window(0), window(60), file(batch.Record{DedupID: []byte("d")})},
		{"default TTL", "delay", ttl(60), ttl(61), inline(produce.Message{Delay: time.Minute, HasDelay: true})},
		{"default TTL in a batch", "delay", ttl(60), ttl(61), encoded(batch.Record{Delay: time.Minute, HasDelay: true})},
		{"default TTL of an upload", "delay", ttl(60), ttl(61), uploaded(produce.Reference{Delay: time.Minute, HasDelay: true})},
		{"default TTL in a batch file", "delay", ttl(60), ttl(61), file(batch.Record{Delay: time.Minute, HasDelay: true})},
		{"key of an upload", "key", rule("$.a"), rule(""), uploaded(produce.Reference{})},
		{"key in the body of a batch file", "key", rule("$.a"), rule(""), file(batch.Record{})},
		{"key in the headers of a batch file", "key", rule("header:h"), rule("header:other"), file(batch.Record{Headers: headers})},
	}
}

// eachRefusal runs a test on a new topic "t" for each case and each way of making a request idempotent.
func eachRefusal(t *testing.T, cases []refusalCase, test func(f *fixture, c refusalCase, send func(*produce.Service) produce.Result)) {
	for _, c := range cases {
		for name, idem := range map[string]produce.Idempotency{
			"sequence": {ProducerID: "p", Sequence: 1}, "key": {IdempotencyKey: "k", BodyHash: "h"},
		} {
			simulate(t, c.name+" with a "+name, func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", topics.Config{})
				send := c.prepare(f)
				test(f, c, func(s *produce.Service) produce.Result {
					result, err := send(t.Context(), s, idem)
					f.Must(err)
					return result
				})
			})
		}
	}
}

func (f *fixture) configure(patch wire.TopicPatch) {
	f.t.Helper()
	f.Must(f.Topics.Update(f.t.Context(), "t", patch))
}

func (f *fixture) wantRefused(result produce.Result, field string) {
	f.t.Helper()
	e, ok := errors.AsType[*queue.Error](result.Runs[0].Err)
	if !ok || e.APICode() != queue.CodeInvalidArgument || !strings.HasSuffix(e.Field, field) {
		f.t.Fatalf("got %+v, want invalid_argument for %s", result.Runs[0], field)
	}
}

func (f *fixture) wantMessages(want int) {
	f.t.Helper()
	got := len(f.bodies("t"))
	for _, entry := range f.entries("t") {
		got += int(entry.Ref.Count)
	}
	if got != want {
		f.t.Errorf("the topic has %d messages, want %d", got, want)
	}
}

func TestRefusedRequestSucceedsOnceTheConfigAllowsIt(t *testing.T) {
	eachRefusal(t, refusalCases(), func(f *fixture, c refusalCase, send func(*produce.Service) produce.Result) {
		f.configure(c.refusing)
		stale := f.newProducer() // its cache keeps the refusing config
		f.wantRefused(send(stale), c.field)
		f.wantMessages(0)

		f.configure(c.accepting)
		first := send(stale)
		if err := first.Runs[0].Err; err != nil {
			f.t.Fatal(err)
		}
		if again := send(f.newProducer()); !slices.Equal(ids(again), ids(first)) {
			f.t.Errorf("a retry got %v, want %v", ids(again), ids(first))
		}
		f.wantMessages(1)
	})
}

func TestRetryIsNotRefusedAfterAChangeOfTheConfig(t *testing.T) {
	eachRefusal(t, refusalCases(), func(f *fixture, c refusalCase, send func(*produce.Service) produce.Result) {
		f.configure(c.accepting)
		first := send(f.Produce)
		f.configure(c.refusing)
		if again := send(f.newProducer()); first.Runs[0].Err != nil || !slices.Equal(ids(again), ids(first)) {
			f.t.Errorf("got %v and then %v, want one ID twice", ids(first), ids(again))
		}
		f.wantMessages(1)
	})
}

func TestRetryOfAPartlyRefusedRequestGetsTheSameResults(t *testing.T) {
	immediate := produce.Message{Key: []byte("k"), Body: []byte("x")}
	delayed := produce.Message{Key: []byte("k"), Body: []byte("x"), Delay: 2 * time.Minute, HasDelay: true, TTL: time.Hour}
	for _, other := range []produce.Message{immediate, delayed} {
		eachRefusal(t, refusalCases(other), func(f *fixture, c refusalCase, send func(*produce.Service) produce.Result) {
			f.configure(c.refusing)
			first := send(f.Produce)
			f.wantRefused(first, c.field)
			if c.field != "key" { // an attempt does not record the rule for keys
				f.configure(c.accepting)
			}
			if again := send(f.newProducer()); first.Runs[1].Err != nil || !slices.Equal(ids(again), ids(first)) {
				f.t.Errorf("got %v and then %v, want an error and an ID twice", ids(first), ids(again))
			}
			f.wantMessages(1)
		})
	}
}

func TestRetryOfARefusedMessageSurvivesAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.createTopic("t", topics.Config{})
		req := produce.Request{
			Topic: "t", Messages: []produce.Message{{DedupID: "d"}, {}}, Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1},
		}
		_, _ = f.newProducer(testsys.WithFaults(plan)).Produce(t.Context(), req) // the retry shows what became of it
		f.wantRefused(f.mustProduce(req), "dedup_id")
		f.wantMessages(1)
	})
}

func TestStoreCallsOfARefusal(t *testing.T) {
	for _, c := range refusalCases() {
		f := newFixture(t)
		f.createTopic("t", topics.Config{})
		f.configure(c.refusing)
		send := c.prepare(f)
		f.Must(f.Catalog.Open(t.Context(), "t"))
		before := f.Meter.Snapshot()
		result, err := send(t.Context(), f.Produce, produce.Idempotency{})
		f.Must(err)
		f.wantRefused(result, c.field)
		want := int64(2) // the name and the topic, which are read again
		switch {
		case strings.HasSuffix(c.name, "upload"):
			want += 2 // the object's size and its type
		case strings.HasSuffix(c.name, "file"):
			want += 3 // the object's size, header and index
		}
		if got := f.Meter.Snapshot().Sub(before); got.Total().Ops != want {
			t.Errorf("%s: got %+v, want %d reads", c.name, got, want)
		}
	}
}

func TestWhatIsNotRefused(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{DefaultTTL: time.Minute, PartitionKey: "$.a"})
	named := map[string]string{queue.HeaderName: "d"}
	for name, req := range map[string]produce.Request{
		"a copy":                    {Messages: []produce.Message{{DedupID: "d"}, {DedupID: "d"}}, Copies: true},
		"a copy of a named message": {Messages: []produce.Message{{DedupID: "d", Headers: named}}},
		"a longer TTL of its own":   {Messages: []produce.Message{{Delay: time.Minute, HasDelay: true, TTL: time.Hour}}},
		"a small body without key":  {Messages: []produce.Message{{Body: []byte("{}")}}},
	} {
		req.Topic = "t"
		for _, run := range f.mustProduce(req).Runs {
			if run.Err != nil || run.Duplicate || run.Warnings != nil {
				t.Errorf("%s: got %+v", name, run)
			}
		}
	}
	result, err := f.Produce.References(t.Context(), produce.ReferencesRequest{Topic: "t", References: []produce.Reference{
		{Object: f.uploadBody("t"), Key: []byte("k")}, {Object: f.uploadBody("t"), KeyDerived: true},
	}})
	f.Must(err)
	f.Must(errors.Join(result.Runs[0].Err, result.Runs[len(result.Runs)-1].Err))

	// A forward and the result of a job have no sender who could repair them.
	forward := produce.Message{DedupID: "d"}
	f.Must(f.Produce.Validate(f.Topic("t"), &forward))
	f.Must(f.Produce.PrepareUpload(t.Context(), f.Topic("t"), &forward, f.uploadBody("t")))
	f.Must(f.Produce.PrepareReference(t.Context(), f.Topic("t"), produce.Reference{Object: f.uploadBody("t")}, ""))
	f.wantMessages(7)
}
