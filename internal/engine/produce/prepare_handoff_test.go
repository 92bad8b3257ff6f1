package produce_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestPreparedBatchIsHandedToALongPollOnlyIfItsGuardHolds(t *testing.T) {
	testsys.Simulate(t, system.Deps{Profile: system.Profile{Handoff: true}}, func(s *testsys.System) {
		var committed []string
		s.Restart(testsys.WithMeta(meta.Observe(s.Records, meta.Listener{AfterWrite: func(w meta.Write) {
			committed = nil
			for op := range w.Ops() {
				committed = append(committed, op.Name())
			}
		}})))
		s.CreateTopic("t", topics.Config{})
		s.Subscribe("t", "s", topics.SubscriptionConfig{})
		s.Send("t", produce.Message{}) // a handoff needs a stored cursor
		s.Ack("t", "s", testsys.Receipts(s.Claim("t", "s", 1))...)
		guard := meta.Put{Record: &record.Format{Level: record.FormatBase}, If: meta.Absent(), Version: meta.NewVersion(s.IDs)}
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
