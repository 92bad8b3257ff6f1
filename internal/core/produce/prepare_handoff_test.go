package produce_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestPreparedBatchIsHandedToALongPollOnlyIfItsGuardHolds(t *testing.T) {
	testsys.Simulate(t, system.Deps{Profile: system.Profile{Handoff: true}}, func(s *testsys.System) {
		var committed []string
		s.Restart(testsys.WithMeta(meta.Observe(s.Records, meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
			committed = nil
			for op := range w.Ops() {
				committed = append(committed, op.Name())
			}
		}})))
		s.CreateTopic("t", topics.Config{})
		s.Subscribe("t", "s", topics.SubscriptionConfig{})
		s.Send("t", produce.Message{}) // a handoff needs a stored cursor
		s.Ack("t", "s", testsys.Receipts(s.Claim("t", "s", 1))...)
		guard := meta.Put{Record: &record.Progress{Name: "guard"}, If: meta.Absent(), Version: meta.NewVersion(s.IDs)}
		commitDuringPoll := func() (deliveries int, _ error) {
			polled := make(chan int)
			go func() {
				got, err := s.Consume.Claim(s.T.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s", Wait: time.Second})
				if err != nil {
					t.Error(err)
				}
				polled <- len(got.Deliveries)
			}()
			time.Sleep(time.Millisecond)
			prepared, err := s.Produce.Prepare(s.Topic("t"), produce.Message{})
			s.Must(err)
			_, err = prepared.Commit(s.T.Context(), guard)
			return <-polled, err
		}
		if n, err := commitDuringPoll(); n != 1 || err != nil || !slices.Equal(committed, []string{guard.Name(), "append", "take"}) {
			t.Errorf("got %d deliveries and the error %v; the last write was %v", n, err, committed)
		}
		if n, err := commitDuringPoll(); n != 0 || !meta.IsConditionFailed(err, meta.ReasonExists) {
			t.Errorf("with a used guard: got %d deliveries and the error %v", n, err)
		}
	})
}

func TestCommitAllHandsEachBatchToItsLongPoll(t *testing.T) {
	testsys.Simulate(t, system.Deps{Profile: system.Profile{Handoff: true}}, func(s *testsys.System) {
		var writes [][]string
		s.Restart(testsys.WithMeta(meta.Observe(s.Records, meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
			var names []string
			for op := range w.Ops() {
				names = append(names, op.Name())
			}
			writes = append(writes, names)
		}})))
		var batches []*produce.Prepared
		var polls sync.WaitGroup
		for i, topic := range []string{"a", "unpolled", "b"} {
			s.CreateTopic(topic, topics.Config{})
			s.Subscribe(topic, "s", topics.SubscriptionConfig{})
			s.Send(topic, make([]produce.Message, i+1)...) // each cursor ends at another offset
			s.Ack(topic, "s", testsys.Receipts(s.Claim(topic, "s", i+1))...)
			prepared, err := s.Produce.Prepare(s.Topic(topic), produce.Message{})
			s.Must(err)
			batches = append(batches, prepared)
			if topic == "unpolled" {
				continue
			}
			polls.Go(func() {
				got, err := s.Consume.Claim(s.T.Context(), consume.ClaimRequest{Topic: topic, Subscription: "s", Wait: time.Second})
				if err != nil || len(got.Deliveries) != 1 || int(got.Deliveries[0].Offset) != i+1 {
					t.Errorf("%s: got %+v, %v", topic, got, err)
				}
			})
		}
		time.Sleep(time.Millisecond)
		writes = nil
		guard := meta.Put{Record: &record.Progress{Name: "guard"}, If: meta.Absent(), Version: meta.NewVersion(s.IDs)}
		s.Must(s.Produce.CommitAll(s.T.Context(), batches, guard))
		polls.Wait()
		if want := []string{guard.Name(), "append", "append", "append", "take", "take"}; len(writes) != 1 || !slices.Equal(writes[0], want) {
			t.Errorf("got the writes %v, want only %v", writes, want)
		}
	})
}
