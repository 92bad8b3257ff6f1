package produce_test

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// tiedRequest prepares a request whose delayed messages have one key, are due together, and need an entry each. It returns their
// bodies, and the function that sends the request.
type tiedRequest func(f *fixture) (bodies []string, send func(*produce.Service, produce.Idempotency) (produce.Result, error))

func numberedBodies(n int) (bodies []string) {
	for i := range n {
		bodies = append(bodies, fmt.Sprintf("%03d", i))
	}
	return bodies
}

// tiedMessages alternates between two TTLs. There are more entries than fit into a transaction, and than 8 bits can number.
func tiedMessages(edit func(f *fixture, m *produce.Message)) tiedRequest {
	return func(f *fixture) ([]string, func(*produce.Service, produce.Idempotency) (produce.Result, error)) {
		bodies := numberedBodies(300)
		var messages []produce.Message
		for i, body := range bodies {
			m := produce.Message{Key: []byte("k"), Body: []byte(body), TTL: time.Duration(3-i%2) * time.Hour}
			edit(f, &m)
			messages = append(messages, m)
		}
		return bodies, func(s *produce.Service, idem produce.Idempotency) (produce.Result, error) {
			return s.Produce(f.t.Context(), produce.Request{Topic: "t", Messages: messages, Idempotency: idem})
		}
	}
}

// tiedInBatch puts an immediate message between each two delayed ones.
func tiedInBatch(f *fixture) ([]string, func(*produce.Service, produce.Idempotency) (produce.Result, error)) {
	bodies, enc := numberedBodies(120), batch.NewEncoder(batch.Options{})
	for _, body := range bodies {
		rec := batch.Record{Key: []byte("k"), Slot: queue.SlotOf([]byte("k"))}
		f.Must(enc.Add(&rec))
		rec.Body, rec.Delay, rec.HasDelay = []byte(body), time.Hour, true
		f.Must(enc.Add(&rec))
	}
	data, err := enc.Finish(nil, [16]byte{1})
	f.Must(err)
	return bodies, func(s *produce.Service, idem produce.Idempotency) (produce.Result, error) {
		return s.ProduceBatch(f.t.Context(), produce.BatchRequest{Topic: "t", Data: data, Idempotency: idem})
	}
}

func tiedUploads(f *fixture) ([]string, func(*produce.Service, produce.Idempotency) (produce.Result, error)) {
	bodies := numberedBodies(queue.MaxReferences)
	var references []produce.Reference
	for _, body := range bodies {
		references = append(references, produce.Reference{Object: f.uploadText("t", body), Key: []byte("k"), Delay: time.Hour, HasDelay: true})
	}
	return bodies, func(s *produce.Service, idem produce.Idempotency) (produce.Result, error) {
		return s.References(f.t.Context(), produce.ReferencesRequest{Topic: "t", References: references, Idempotency: idem})
	}
}

// wantPromotedInOrder promotes all delayed messages, and checks the order of those that have a body.
func (f *fixture) wantPromotedInOrder(want []string) {
	f.t.Helper()
	f.Advance(time.Hour + time.Minute)
	for len(f.entries("t")) > 0 {
		_, _, err := f.Delay.Promote(f.t.Context(), f.Topic("t"), f.Millis(), math.MaxInt)
		f.Must(err)
	}
	if got := slices.DeleteFunc(f.bodiesInOrder("t"), func(body string) bool { return body == "" }); !slices.Equal(got, want) {
		f.t.Errorf("the key has the messages %v, want %v", got, want)
	}
}

func TestDelayedMessagesThatAreDueTogetherKeepTheirOrder(t *testing.T) {
	delay := func(_ *fixture, m *produce.Message) { m.Delay, m.HasDelay = time.Hour, true }
	requests := map[string]tiedRequest{
		"TTLs":                 tiedMessages(delay),
		"TTLs with deliver_at": tiedMessages(func(f *fixture, m *produce.Message) { m.DeliverAt = f.Millis().Add(time.Hour) }),
		"TTLs with dedup IDs": tiedMessages(func(f *fixture, m *produce.Message) {
			delay(f, m)
			m.DedupID = string(m.Body)
		}),
		"a client's batch": tiedInBatch,
		"uploads":          tiedUploads,
	}
	protocols := map[string]produce.Idempotency{
		"not idempotent": {}, "producer": {ProducerID: "p", Sequence: 1}, "idempotency key": {IdempotencyKey: "i"},
	}
	for name, request := range requests {
		for protocol, idem := range protocols {
			simulate(t, name+"/"+protocol, func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", topics.Config{Delays: record.DelaysAllowed, MaxDelay: time.Hour, DedupWindow: time.Hour})
				bodies, send := request(f)
				f.Must(send(f.newProducer(), idem))
				f.wantPromotedInOrder(bodies)
			})
		}
	}
}

// The first attempt writes one of two transactions of entries. Its retry must give the same IDs to those entries, also if
// the attempt record is an older one, whose entries do not ascend.
func TestRetryKeepsTheIDsOfTiedEntries(t *testing.T) {
	for name, ordered := range map[string]bool{"a current attempt record": true, "an older one": false} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t)
			f.createTopic("t", topics.Config{Delays: record.DelaysAllowed, MaxDelay: time.Hour})
			bodies, send := tiedInBatch(f)
			idem := produce.Idempotency{ProducerID: "p", Sequence: 1}
			sendPartly := func() {
				if _, err := send(f.newProducer(withRules(fault.Rule{Op: "transact", Nth: 2, Times: 100, Fault: fault.Throttle})), idem); err == nil {
					t.Fatal("the attempt has succeeded")
				}
			}
			sendPartly()
			if !ordered {
				f.restartUnordered()
				sendPartly()
			}
			if n := len(f.entries("t")); n == 0 || n == len(bodies) {
				t.Fatalf("the first attempt has written %d of %d entries", n, len(bodies))
			}
			result, err := send(f.newProducer(), idem)
			f.Must(err)
			var reported, stored []queue.EntryID
			for _, run := range result.Runs {
				if run.Delayed != nil {
					reported = append(reported, run.Delayed.Entry)
				}
			}
			for _, entry := range f.entries("t") {
				stored = append(stored, entry.ID)
			}
			if !slices.Equal(slices.Sorted(slices.Values(reported)), stored) {
				t.Errorf("the retry reports the entries %v, but the index has %v", reported, stored)
			}
			if got := slices.IsSorted(reported); got != ordered {
				t.Errorf("the IDs ascend: %t, want %t", got, ordered)
			}
		})
	}
}

// restartUnordered removes the delayed entries, and turns the attempt record into an older one that has written none yet.
func (f *fixture) restartUnordered() {
	for _, item := range f.Records.All() {
		switch r := item.Record.(type) {
		case *record.Delayed:
			f.Must(f.Records.Apply(f.t.Context(), meta.Delete{Key: r.Key(), Kind: r.Kind()}))
		case *record.Attempt:
			var progress map[string]any
			f.Must(json.Unmarshal(r.Delayed, &progress))
			delete(progress, "ordered")
			progress["put"] = 0
			encoded, err := json.Marshal(progress)
			f.Must(err)
			old := *r
			old.Delayed = encoded
			f.PutRecord(&old)
		}
	}
}
