package produce_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// orderedEvents is the number of messages that need three head updates if each has a ref of its own.
const orderedEvents = 2*queue.MaxCommitRefs + 1

// sendEvents sends the events with the given numbers, all of one key, and returns the error of each.
type sendEvents func(s *produce.Service, numbers []int, idem produce.Idempotency) []error

// eventsBetweenReminders returns a sender of a client's batch in which a delayed message follows each event.
func eventsBetweenReminders(f *fixture, dedup bool) sendEvents {
	return func(s *produce.Service, numbers []int, idem produce.Idempotency) []error {
		enc := batch.NewEncoder(batch.Options{})
		for _, n := range numbers {
			event := batch.Record{Key: []byte("k"), Slot: queue.SlotOf([]byte("k")), Body: fmt.Appendf(nil, "%03d", n)}
			reminder := event
			reminder.Delay, reminder.HasDelay = time.Hour, true
			if dedup {
				event.DedupID = event.Body
			}
			f.Must(enc.Add(&event))
			f.Must(enc.Add(&reminder))
		}
		data, err := enc.Finish(nil, [16]byte{1})
		f.Must(err)
		result, err := s.ProduceBatch(f.t.Context(), produce.BatchRequest{Topic: "t", Data: data, Idempotency: idem})
		var errs []error
		for pair := range slices.Chunk(errorsOf(result, err, 2*len(numbers)), 2) {
			errs = append(errs, pair[0])
		}
		return errs
	}
}

// uploadedEvents returns a sender that submits each event as an upload.
func uploadedEvents(f *fixture) sendEvents {
	var uploads []produce.Reference
	for _, body := range numberedBodies(orderedEvents) {
		uploads = append(uploads, produce.Reference{Object: f.uploadText("t", body), Key: []byte("k"), Headers: map[string]string{"content-type": "text/plain"}})
	}
	return func(s *produce.Service, numbers []int, idem produce.Idempotency) []error {
		req := produce.ReferencesRequest{Topic: "t", Idempotency: idem}
		for _, n := range numbers {
			req.References = append(req.References, uploads[n])
		}
		result, err := s.References(f.t.Context(), req)
		return errorsOf(result, err, len(numbers))
	}
}

// errorsOf returns the error of each of a request's n messages.
func errorsOf(result produce.Result, err error, n int) []error {
	errs := slices.Repeat([]error{err}, n)
	for _, run := range result.Runs {
		errs[run.First] = run.Err // a failed run has one message
	}
	return errs
}

// bodiesInOrder returns the bodies in a topic's segments in the order in which a reader of one key gets them.
func (f *fixture) bodiesInOrder(topic string) []string {
	f.t.Helper()
	byID := make(map[queue.MessageID]string)
	for name, body := range f.bodies(topic) {
		id, err := queue.ParseMessageID(name)
		f.Must(err)
		byID[id] = body
	}
	epochs := make(map[queue.SegmentID]queue.Epoch)
	for _, seg := range f.Topic(topic).Segments {
		epochs[seg.ID] = seg.Epoch
	}
	var bodies []string
	for _, id := range slices.SortedFunc(maps.Keys(byID), func(a, b queue.MessageID) int {
		return cmp.Or(cmp.Compare(epochs[a.Segment], epochs[b.Segment]), cmp.Compare(a.Offset, b.Offset))
	}) {
		bodies = append(bodies, byID[id])
	}
	return bodies
}

// A request needs three updates of one head, and each of its store calls fails in turn. The client retries: an idempotent
// one repeats the request, and another sends the failed messages again.
func TestKeyKeepsItsOrderAcrossRetries(t *testing.T) {
	for _, tc := range []struct {
		name           string
		idem           produce.Idempotency
		dedup, uploads bool
		// staleMap splits the segment after the producing process has cached it.
		staleMap bool
	}{
		{name: "not idempotent"},
		{name: "not idempotent after a split", staleMap: true},
		{name: "producer", idem: produce.Idempotency{ProducerID: "p", Sequence: 1}},
		{name: "producer after a split", idem: produce.Idempotency{ProducerID: "p", Sequence: 1}, staleMap: true},
		{name: "idempotency key", idem: produce.Idempotency{IdempotencyKey: "i", BodyHash: strings.Repeat("0", 64)}},
		{name: "dedup IDs", dedup: true},
		{name: "uploads", uploads: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				faketime.Test(t, func(t *testing.T) {
					f := newFixture(t)
					cfg := topics.Config{MinSegments: 1, Delays: record.DelaysAllowed}
					if tc.dedup {
						cfg.DedupWindow = time.Hour
					}
					f.createTopic("t", cfg)
					s := f.NewProcess(testsys.WithFaults(plan))
					if tc.staleMap {
						_, _ = s.Catalog.Open(t.Context(), "t") // if it fails, the request reads the new map
						f.Must(f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID, Into: 2}))
					}
					send := eventsBetweenReminders(f, tc.dedup)
					if tc.uploads {
						send = uploadedEvents(f)
					}
					f.wantOrderAfterRetries(s.Produce, send, tc.idem, plan)
				})
			}, fault.Throttle, fault.FailAfter, fault.Late)
		})
	}
}

// wantOrderAfterRetries sends the events until all have succeeded, and checks the order of the first copy of each.
func (f *fixture) wantOrderAfterRetries(s *produce.Service, send sendEvents, idem produce.Idempotency, plan *fault.Plan) {
	f.t.Helper()
	var numbers []int
	var want []string
	for n := range orderedEvents {
		numbers = append(numbers, n)
		want = append(want, fmt.Sprintf("%03d", n))
	}
	idempotent := idem != produce.Idempotency{}
	for attempt := 1; ; attempt++ {
		errs := send(s, numbers, idem)
		if cmp.Or(errs...) == nil {
			break
		}
		if attempt == 3 {
			f.t.Fatalf("attempt %d failed: %v", attempt, cmp.Or(errs...))
		}
		if !idempotent {
			var failed []int
			for i, err := range errs {
				if err != nil {
					failed = append(failed, numbers[i])
				}
			}
			numbers = failed
		}
		time.Sleep(queue.CommitTimeout) // until the attempt's hold on an Idempotency-Key ends
	}
	plan.Release()

	var got []string
	for _, body := range f.bodiesInOrder("t") {
		if idempotent || !slices.Contains(got, body) {
			got = append(got, body)
		}
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("the key has the events %v, want %v", got, want)
	}
}

// The group has more producers than one head update can check, and a request with many keys has messages in both updates.
func TestGroupMemberFailsWholeAfterAFailedWrite(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := &groupFixture{fixture: newFixture(t)}
		f.createTopic("t", topics.Config{MinSegments: 1})
		f.startGrouping(withRules(fault.Rule{Op: "append", Nth: 1, Fault: fault.Throttle}))
		requests := []produce.Request{{Topic: "t", Messages: messages(200, "many keys", 200)}}
		for i := range 2 * record.MaxAppendMembers {
			requests = append(requests, produce.Request{
				Topic: "t", Messages: []produce.Message{{Key: fmt.Append(nil, "other ", i)}},
				Idempotency: produce.Idempotency{ProducerID: fmt.Sprint("p", i), Sequence: 1},
			})
		}
		outcomes := f.together(requests...)
		if err := outcomes[0].err; !queue.Is(err, queue.KindThrottled) {
			t.Errorf("the request with many keys got %v, %v; want Throttled", ids(outcomes[0].Result), err)
		}
		if stored := len(f.bodies("t")); stored != record.MaxAppendMembers {
			t.Errorf("%d messages are stored, want those of the %d producers in the second update", stored, record.MaxAppendMembers)
		}
	})
}
