package produce_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// changedTopic is a topic whose default_delay was changed while a process had it cached.
type changedTopic struct {
	*fixture
	// stale still has the old config, and current has the new one.
	stale, current *produce.Service
}

// newChangedTopic creates a topic and changes its default_delay. One process loads it before the change and one after.
// Each process has its own fault plan, which may be nil.
func newChangedTopic(t *testing.T, from, to time.Duration, segments int, stale, current *fault.Plan) *changedTopic {
	t.Helper()
	s := &changedTopic{fixture: newFixture(t)}
	s.createTopic("t", topics.Config{MinSegments: segments, Delays: "ignored", DefaultDelay: from})
	load := func(plan *fault.Plan) *produce.Service {
		if plan == nil {
			plan = fault.NewPlan(fault.Options{})
		}
		p := s.newProducer(testsys.WithFaults(plan))
		_, _ = p.Catalog.Open(t.Context(), "t") // if this fails, the process loads the topic later
		return p
	}
	s.stale = load(stale)
	s.Advance(time.Second)
	if _, err := s.Topics.Update(t.Context(), "t", wire.TopicPatch{DefaultDelay: new(to.Seconds())}); err != nil {
		t.Fatal(err)
	}
	s.current = load(current)
	return s
}

// countStored counts the messages in the topic's segments and in its delayed index, and checks that none is stored
// twice.
func (s *changedTopic) countStored(t *testing.T) (inSegments, delayed int) {
	t.Helper()
	seen := make(map[string]bool)
	once := func(body string) {
		if seen[body] {
			t.Errorf("%q is stored twice", body[:min(len(body), 20)])
		}
		seen[body] = true
	}
	for _, body := range s.bodies("t") {
		once(body)
		inSegments++
	}
	for _, d := range s.entries("t") {
		data, base, err := s.Produce.Log.Data(t.Context(), &d.Ref, d.Ref.First, d.Ref.Count)
		if err != nil {
			t.Fatal(err)
		}
		r, err := batch.Open(data)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.Seek(int(d.Ref.First-base), int(d.Ref.Count)); err != nil {
			t.Fatal(err)
		}
		for rec := (batch.Record{}); r.Next(&rec); delayed++ {
			once(string(rec.Body))
		}
	}
	return inSegments, delayed
}

// lateWriteRules delay an attempt's first write of the given kind, and crash its process while that write is in flight.
func lateWriteRules(op string, idem produce.Idempotency) []fault.Rule {
	read := 2 // a producer's request begins with a read of its own
	if idem.ProducerID == "" {
		read = 1
	}
	return []fault.Rule{
		{Op: op, Nth: 1, Fault: fault.Late},
		{Op: "get", Key: "s/", Nth: 1, Fault: fault.CrashBefore},
		{Op: "get", Key: "i/", Nth: read, Fault: fault.CrashBefore},
	}
}

// idempotencyKinds has one value for each way to make a request idempotent.
var idempotencyKinds = map[string]produce.Idempotency{ //checks:state it is never changed
	"producer": {ProducerID: "p", Sequence: 3}, "idempotency key": {IdempotencyKey: "k", BodyHash: "h"},
}

// produceAll returns the ids of the messages, all of which must be accepted. If an earlier attempt still holds the
// Idempotency-Key, it waits for that attempt's deadline.
func (s *changedTopic) produceAll(t *testing.T, p *produce.Service, req produce.Request) []string {
	t.Helper()
	a, err := p.Produce(t.Context(), req)
	if queue.CodeOf(err) == queue.CodeIdempotencyInProgress {
		s.Advance(queue.CommitTimeout + time.Millisecond)
		a, err = p.Produce(t.Context(), req)
	}
	if err != nil {
		t.Fatal(err)
	}
	got := ids(a)
	if slices.ContainsFunc(got, func(id string) bool { return strings.HasPrefix(id, "error") }) {
		t.Fatalf("got %v, want no errors", got)
	}
	return got
}

// The first attempt's write arrives after a second attempt, which saw the other config, has been acknowledged. The late
// write must have no effect, whichever attempt has the stale map and whichever way the config was changed.
func TestLateWriteAcrossConfigChange(t *testing.T) {
	for kind, idem := range idempotencyKinds {
		for _, tc := range []struct {
			name        string
			from, to    time.Duration
			first       string // the process that makes the first attempt
			op          string // the write that is late
			wantDelayed bool
		}{
			{"entries late, the retry sees no delay yet and hits the barrier", 0, time.Minute, "current", "transact", true},
			{"entries late, the retry finds the topic normal again", time.Minute, 0, "stale", "transact", false},
			{"append late, the retry finds the topic delayed", 0, time.Minute, "stale", "append", true},
			{"append late, the retry finds the topic still delayed", time.Minute, 0, "current", "append", false},
		} {
			t.Run(kind+": "+tc.name, func(t *testing.T) {
				plan := fault.NewPlan(fault.Options{}, lateWriteRules(tc.op, idem)...)
				var stale, current *fault.Plan
				if tc.first == "stale" {
					stale = plan
				} else {
					current = plan
				}
				s := newChangedTopic(t, tc.from, tc.to, 1, stale, current)
				first, second := s.stale, s.current
				if tc.first == "current" {
					first, second = second, first
				}
				req := produce.Request{Topic: "t", Messages: messages(6, "x", 3), Idempotency: idem}
				if a, err := first.Produce(t.Context(), req); err == nil && a.Runs[0].Err == nil {
					t.Fatalf("the first attempt got %v, want a failure", ids(a))
				}
				// Under an Idempotency-Key, the first attempt's config applies to all.
				wantDelayed := tc.wantDelayed
				if idem.ProducerID == "" {
					wantDelayed = tc.op == "transact"
				}
				got := s.produceAll(t, second, req)
				if strings.HasPrefix(got[0], "delayed") != wantDelayed {
					t.Errorf("got %v, want delayed: %t", got, wantDelayed)
				}
				plan.Release()
				inSegments, delayed := s.countStored(t)
				want := [2]int{6, 0}
				if wantDelayed {
					want = [2]int{0, 6}
				}
				if have := [2]int{inSegments, delayed}; have != want {
					t.Errorf("%d in segments and %d delayed, want %v", inSegments, delayed, want)
				}
				// Every process now reports the same ids, whichever config it has.
				for name, p := range map[string]*produce.Service{"the second process": second, "a new process": s.newProducer()} {
					if again := s.produceAll(t, p, req); !slices.Equal(again, got) {
						t.Errorf("%s: got %v, want %v", name, again, got)
					}
				}
			})
		}
	}
}

// Every fault is injected at every store call of a first attempt. Then a process with the other config retries, the
// late writes arrive, and the request is retried twice more. Some messages have no delay, so they go to segments on a
// delayed topic too. Each message must be stored once.
func TestFaultAtEachStepAcrossConfigChange(t *testing.T) {
	for kind, idem := range idempotencyKinds {
		for _, from := range []time.Duration{0, time.Minute} {
			for _, staleFirst := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s, default_delay was %v, first attempt is stale: %v", kind, from, staleFirst), func(t *testing.T) {
					fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
						var stale, current *fault.Plan
						stale = plan
						if !staleFirst {
							stale, current = nil, plan
						}
						s := newChangedTopic(t, from, time.Minute-from, 2, stale, current)
						first, second := s.stale, s.current
						if !staleFirst {
							first, second = second, first
						}
						req := produce.Request{Topic: "t", Messages: messages(8, "x", 8), Idempotency: idem}
						for i := range 3 {
							req.Messages[i].HasDelay = true // delay 0
						}
						_, _ = first.Produce(t.Context(), req)
						got := s.produceAll(t, second, req)
						plan.Release()
						if n, m := s.countStored(t); n+m != 8 || m != 0 && m != 5 {
							t.Errorf("got %d messages in segments and %d delayed, want 8 and 0, or 3 and 5", n, m)
						}
						for range 2 {
							if again := s.produceAll(t, second, req); !slices.Equal(again, got) {
								t.Errorf("the retry got %v, want %v", again, got)
							}
							second = s.newProducer()
						}
						if n, m := s.countStored(t); n+m != 8 {
							t.Errorf("in the end: got %d messages in segments and %d delayed, want 8 in all", n, m)
						}
					}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
				})
			}
		}
	}
}

// Barriers cover every head update that an attempt without delays would make: several on one segment, and on more
// segments than one transaction could reach.
func TestBarriersCoverAllWrites(t *testing.T) {
	s := newChangedTopic(t, 0, time.Minute, 1, nil, nil)
	idem := produce.Idempotency{ProducerID: "p", Sequence: 1}
	up, err := s.current.Uploads(t.Context(), "t", []blob.Expected{{Size: 1}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Objects.Put(t.Context(), up[0].Object, strings.NewReader("x"), blob.Expected{Size: 1}); err != nil {
		t.Fatal(err)
	}
	a, err := s.current.References(t.Context(), produce.ReferencesRequest{
		Topic: "t", References: slices.Repeat([]produce.Reference{{Object: up[0].Object}}, queue.MaxCommitRefs+1), Idempotency: idem,
	})
	if err != nil || a.Runs[0].Delayed == nil {
		t.Fatal(a, err)
	}
	m, err := s.Catalog.Open(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	head, _, err := meta.Fetch[*record.Head](t.Context(), s.Records, record.HeadKey(m.Segments[0].ID))
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"p", "p/1"} {
		if p, known := head.Producers.Get(id); !known || p.Count != 0 || p.Sequence != 1 {
			t.Errorf("producer %s: got %+v, want a barrier for sequence 1", id, p)
		}
	}

	wide := newChangedTopic(t, 0, time.Minute, 128, nil, nil)
	req := produce.Request{Topic: "t", Messages: messages(2000, "x", 2000), Idempotency: idem}
	wide.produceAll(t, wide.current, req)
	if n, d := wide.countStored(t); n != 0 || d != 2000 {
		t.Errorf("got %d in segments and %d delayed, want 0 and 2000", n, d)
	}
}

// A config change costs a producer extra store calls only while it is recent.
func TestConfigChangeCost(t *testing.T) {
	calls := func(from, to, later time.Duration) []string {
		plan := fault.NewPlan(fault.Options{})
		s := newChangedTopic(t, from, to, 1, nil, plan)
		s.Advance(later)
		p := s.newProducer(testsys.WithFaults(plan))
		if _, err := p.Catalog.Open(t.Context(), "t"); err != nil {
			t.Fatal(err)
		}
		before := len(plan.Calls())
		s.produceAll(t, p, produce.Request{Topic: "t", Messages: messages(4, "x", 2), Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}})
		var names []string
		for _, c := range plan.Calls()[before:] {
			names = append(names, c.Op)
		}
		return names
	}
	for name, tc := range map[string]struct {
		from, to, later time.Duration
		want            []string
	}{
		"delayed long ago":     {0, time.Minute, time.Hour, []string{"get", "put payload", "transact (put attempt, put delayed)"}},
		"delayed, and changed": {time.Second, time.Minute, 0, []string{"get", "put payload", "transact (put attempt, put delayed)"}},
		"delayed recently": {
			0, time.Minute, 0, []string{"get", "put attempt", "append", "put payload", "transact (put attempt, put delayed)"},
		},
		"normal again long ago":         {time.Minute, 0, time.Hour, []string{"append"}},
		"normal again recently":         {time.Minute, 0, 0, []string{"get", "put attempt", "append"}},
		"always normal, though changed": {0, 0, 0, []string{"append"}},
	} {
		if got := calls(tc.from, tc.to, tc.later); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %v, want %v", name, got, tc.want)
		}
	}
}
