package produce_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system on memory stores, with helpers that read back what was produced.
type fixture struct {
	*testsys.System
	t *testing.T
}

func newFixture(t *testing.T) *fixture {
	return &fixture{testsys.New(teststore.New(t, teststore.Options{}), system.Deps{Profile: system.Profile{PayloadTTL: true}}), t}
}

// newProducer returns the produce service of a new process, which has caches of its own.
func (f *fixture) newProducer(options ...testsys.Option) *produce.Service {
	return f.NewProcess(options...).Produce
}

// createTopic creates a topic and loads it into the cache of the first process.
func (f *fixture) createTopic(name string, cfg topics.Config) {
	f.t.Helper()
	f.CreateTopic(name, cfg)
	f.Must(f.Catalog.Open(f.t.Context(), name))
}

// mustProduce stops the test if the request as a whole fails. Individual messages may fail.
func (f *fixture) mustProduce(req produce.Request) produce.Result {
	f.t.Helper()
	result, err := f.Produce.Produce(f.t.Context(), req)
	f.Must(err)
	return result
}

// bodies returns the body of each message in a topic's segments, by message id.
func (f *fixture) bodies(topic string) map[string]string {
	f.t.Helper()
	ctx := f.t.Context()
	m, err := f.Catalog.Reload(ctx, topic)
	if err != nil {
		f.t.Fatal(err)
	}
	got := make(map[string]string)
	for _, seg := range m.Segments {
		head, err := f.Produce.Log.Head(ctx, seg.ID)
		if err != nil {
			f.t.Fatal(err)
		}
		for loc, err := range f.Produce.Log.Refs(ctx, head, 0) {
			if err != nil {
				f.t.Fatal(err)
			}
			data, base, err := f.Produce.Log.Data(ctx, loc.Ref, loc.Ref.First, loc.Ref.Count)
			if err != nil {
				f.t.Fatal(err)
			}
			if loc.Ref.Kind == record.RefPayload {
				got[queue.MessageID{Segment: seg.ID, Offset: loc.Offset}.String()] = string(data)
				continue
			}
			r, err := batch.Open(data)
			if err != nil {
				f.t.Fatal(err)
			}
			if err := r.Seek(int(base), int(loc.Ref.Count)); err != nil {
				f.t.Fatal(err)
			}
			var rec batch.Record
			for off := loc.Offset; r.Next(&rec); off++ {
				if !seg.Range.Contains(rec.Slot) {
					f.t.Errorf("slot %d is in a segment with range %v", rec.Slot, seg.Range)
				}
				got[queue.MessageID{Segment: seg.ID, Offset: off}.String()] = string(rec.Body)
			}
			if r.Err() != nil {
				f.t.Fatal(r.Err())
			}
		}
	}
	return got
}

// entries returns the entries of a topic's delayed index.
func (f *fixture) entries(topic string) []*record.Delayed {
	f.t.Helper()
	m, _ := f.Catalog.Reload(f.t.Context(), topic)
	all := meta.Range{To: record.DelayedEnd, Limit: meta.MaxQueryLimit}
	page, err := record.QueryDelayed(f.t.Context(), f.Records, m.ID(), m.Topic.DelayShards, all)
	if err != nil {
		f.t.Fatal(err)
	}
	var out []*record.Delayed
	for _, it := range page.Items {
		out = append(out, it.Record.(*record.Delayed))
	}
	return out
}

// ids returns the id or the error code of each message of a result.
func ids(a produce.Result) (out []string) {
	for _, r := range a.Runs {
		for i := range r.Count {
			switch {
			case r.Err != nil:
				out = append(out, "error "+string(queue.CodeOf(r.Err)))
			case r.Delayed != nil:
				id := *r.Delayed
				id.Index += uint32(i)
				out = append(out, "delayed "+id.String())
			default:
				id := r.ID
				id.Offset += queue.Offset(i)
				out = append(out, id.String())
			}
		}
	}
	return out
}

// messages returns n messages with distinct bodies, spread over the given number of keys.
func messages(n int, body string, keys int) []produce.Message {
	out := make([]produce.Message, n)
	for i := range out {
		out[i].Body = fmt.Appendf(nil, "%s %d", body, i)
		if keys > 0 {
			out[i].Key = fmt.Appendf(nil, "key %d", i%keys)
		}
	}
	return out
}

// simulate runs a subtest in virtual time, so that backoffs take none.
func simulate(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { faketime.Test(t, test) })
}

func withRules(rules ...fault.Rule) testsys.Option {
	return testsys.WithFaults(fault.NewPlan(fault.Options{}, rules...))
}

// uploadBody uploads the body "x" and returns its object.
func (f *fixture) uploadBody(topic string) string {
	f.t.Helper()
	return f.uploadText(topic, "x")
}

// uploadText uploads a body and returns its object.
func (f *fixture) uploadText(topic, body string) string {
	f.t.Helper()
	expected := blob.Expected{Size: int64(len(body))}
	uploads, err := f.Produce.Uploads(f.t.Context(), topic, []blob.Expected{expected})
	f.Must(err)
	f.Must(f.Objects.Put(f.t.Context(), uploads[0].Object, strings.NewReader(body), expected))
	return uploads[0].Object
}

// firstHead returns a copy of the head of a topic's first open segment.
func (f *fixture) firstHead(topic string) *record.Head {
	f.t.Helper()
	head, err := f.Produce.Log.Head(f.t.Context(), f.Topic(topic).Open[0].ID)
	f.Must(err)
	return new(*head)
}

// wantStoredAs checks that a topic's segments have exactly the messages of req, under the IDs of result.
func (f *fixture) wantStoredAs(req produce.Request, result produce.Result) {
	f.t.Helper()
	want := make(map[string]string)
	for i, id := range ids(result) {
		want[id] = string(req.Messages[i].Body)
	}
	if got := f.bodies(req.Topic); len(got) != len(req.Messages) || !maps.Equal(got, want) {
		f.t.Errorf("the topic has %.20q, want %.20q", got, want)
	}
}
