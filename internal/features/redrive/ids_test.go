package redrive_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// id returns the ID of the message at an offset of the first open segment of "dead".
func (f *fixture) id(offset queue.Offset) string {
	return queue.MessageID{Segment: f.Topic("dead").Open[0].ID, Offset: offset}.String()
}

func byID(ids ...string) record.RedriveConfig {
	return record.RedriveConfig{Filter: record.RedriveFilter{IDs: ids}}
}

// fill produces messages with the bodies "0", "1" and so on directly to "dead", in batches of 100. All have one key.
func (f *fixture) fill(count int) {
	for first := 0; first < count; first += 100 {
		messages := make([]produce.Message, 100)
		for i := range messages {
			messages[i] = produce.Message{Key: []byte("k"), Body: fmt.Append(nil, first+i)}
		}
		f.Send("dead", messages...)
	}
}

func TestRedriveByIDSaysWhyAMessageWasNotMoved(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.deadLetter(message("a"), message("b"), message("c"))
		f.redrive(byID(f.id(1), f.id(1)), "done, moved 1, skipped 0")
		f.wantMessages("orders", "worker", "b")
		f.redrive(byID(f.id(1)), "done, moved 0, skipped 1: the message "+f.id(1)+" was already redriven")
		f.redrive(byID(f.id(3)), "done, moved 0, skipped 1: the topic has no message "+f.id(3))
		elsewhere := queue.MessageID{Segment: f.Topic("orders").Open[0].ID}.String()
		f.redrive(byID(elsewhere), "done, moved 0, skipped 1: the topic has no message "+elsewhere)

		otherReason := byID(f.id(0))
		otherReason.Filter.Reason = "other"
		f.redrive(otherReason, "done, moved 0, skipped 0")
		f.wantMessages("dead", "redrive", "a", "c")
		started, _, err := f.Redrive.Start(f.T.Context(), "dead", byID(f.id(2)))
		f.Must(err)
		f.Must(f.Redrive.Run(f.T.Context()))
		if end, err := f.Redrive.Get(f.T.Context(), "dead", started.ID); err != nil || !slices.Equal(end.SkippedIDs, []string{f.id(2)}) {
			f.T.Errorf("got %+v and error %v, want the claimed message to be skipped", end, err)
		}
	})
}

func TestRedriveByIDCostIsIndependentOfTheBacklog(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.Subscribe("dead", "look", topics.SubscriptionConfig{})
		f.fill(10_000)
		cfg := byID(f.id(5000))
		cfg.To = "orders"
		f.Restart()
		calls := f.Count(func() { f.redrive(cfg, "done, moved 1, skipped 0") })
		teststore.WantOps(f.T, "redrive", calls, "append 1, check page 1, delete redrive request 1, get 1, get head 1, get name 2, "+
			"get payload 1, get redrive 2, put hold 1, put redrive 3, put redrive request 1, query page 1, query redrive request 2, "+
			"query topic 5, take 1, transact 3")
		f.wantMessages("orders", "worker", "5000")
		if st, err := f.Backlog.Status(f.T.Context(), "dead", "look"); err != nil || st.Ready != 9999 {
			f.T.Errorf("got %d ready messages and error %v, want 9999", st.Ready, err)
		}
	})
}

func TestRedriveByIDFromAnOrderedSubscription(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.Subscribe("dead", "look", topics.SubscriptionConfig{Ordering: record.OrderingKey})
		f.fill(1500)
		cfg := byID(f.id(1400), f.id(3), f.id(9999))
		cfg.To = "orders"
		f.redrive(cfg, "done, moved 2, skipped 1: the topic has no message")
		f.wantMessages("orders", "worker", "1400", "3")
		if st, err := f.Backlog.Status(f.T.Context(), "dead", "look"); err != nil || st.Ready != 1498 {
			f.T.Errorf("got %d ready messages and error %v, want 1498", st.Ready, err)
		}
	})
}

func TestRedriveByIDKeepsTheOrderOfAKeyAcrossSplits(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		var ids, got []string
		for i := range 7 {
			f.deadLetter(produce.Message{Key: []byte("k"), Body: fmt.Append(nil, i)})
			seg := f.Topic("dead").Route(queue.SlotOf([]byte("k")))
			ids = append(ids, queue.MessageID{Segment: seg.ID}.String())
			f.Must(f.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: "dead", Segment: seg.ID}))
		}
		if slices.IsSorted(ids) {
			f.T.Fatal("the random IDs of the segments are in the order of their epochs, so the test would prove nothing")
		}
		want := slices.Clone(ids)
		slices.Reverse(ids)
		f.redrive(byID(ids...), "done, moved 7, skipped 0")
		page, err := f.LogRead.Peek(f.T.Context(), logread.PeekRequest{Topic: "orders"})
		f.Must(err)
		for _, d := range page.Deliveries[7:] {
			source, _ := batch.Headers(d.Ref.Headers).Get(queue.HeaderRedriveSourceID)
			got = append(got, source)
		}
		if !slices.Equal(got, want) {
			f.T.Errorf("got the order %q, want %q", got, want)
		}
	})
}

func TestRedriveByIDCountsEachIDOnceAfterAFault(t *testing.T) {
	for _, kind := range []fault.Fault{fault.FailBefore, fault.FailAfter} {
		for nth := 1; nth <= 3; nth++ {
			withDeadLetterTopic(t, func(f *fixture) {
				f.deadLetter(message("a"), message("b"), message("c"))
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put redrive", Nth: 1 + nth, Fault: kind}) // the first is Start's
				f.Restart(testsys.WithFaults(plan))
				unknown := queue.MessageID{Segment: f.Topic("orders").Open[0].ID}.String()
				f.redrive(byID(f.id(0), f.id(2), unknown), "done, moved 2, skipped 1")
				f.wantMessages("orders", "worker", "a", "c")
				if len(plan.Fired()) != 1 {
					f.T.Errorf("the fault was not injected:\n%s", plan.Trace())
				}
			})
		}
	}
}

// Programs reject records with unknown fields. So every state of a running redrive must have its IDs in such a field,
// or a version that does not know them would move all messages.
func TestVersionWithoutIDsRejectsTheRecord(t *testing.T) {
	type filterWithoutIDs struct {
		From, Until queue.Millis
		Reason      string
		Key         []byte
		Headers     queue.HeaderFilter
	}
	accepted := func(r *record.Redrive) bool {
		text, _ := json.Marshal(r.Filter)
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		return decoder.Decode(&filterWithoutIDs{}) == nil
	}
	withDeadLetterTopic(t, func(f *fixture) {
		f.deadLetter(message("a"), message("b"))
		for _, cfg := range []record.RedriveConfig{byID(f.id(0)), {}} {
			started, _, err := f.Redrive.Start(f.T.Context(), "dead", cfg)
			f.Must(err)
			f.Must(f.Redrive.Run(f.T.Context()))
			ended, err := f.Redrive.Get(f.T.Context(), "dead", started.ID)
			f.Must(err)
			if want := cfg.Filter.IDs == nil; accepted(started) != want || accepted(ended) != want {
				f.T.Errorf("IDs %q: accepted %v at the start and %v at the end, want %v", cfg.Filter.IDs, accepted(started), accepted(ended), want)
			}
		}
	})
}
