package consume_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// withCachedRecords runs a test in a process that has just written the head of "a" and the cursor of "sub". The second
// process has no cache, and its writes cause no signal in the first, which takes its signals for reliable.
func withCachedRecords(t *testing.T, test func(s *testsys.System, other *testsys.Process)) {
	withHandoff(t, system.Deps{Profile: system.PostgreSQL()}, topics.SubscriptionConfig{}, func(s *testsys.System) {
		other := s.NewProcess()
		s.Restart(func(d *system.Deps) { d.RecordCache, d.Meta = teststore.NewRecordCache(d.Meta) })
		s.Hub.SetReliable(true)
		s.Send("a", produce.Message{})
		s.Ack("a", "sub", testsys.Receipts(s.Claim("a", "sub", 1))...)
		test(s, other)
	})
}

func TestStoreCallsWithCachedRecords(t *testing.T) {
	withCachedRecords(t, func(s *testsys.System, _ *testsys.Process) {
		s.Send("a", produce.Message{Body: []byte("x")})
		s.WantOps("long poll", "take 1", func() { wantFirstDelivery(s.T, <-startPoll(s.T.Context(), s, s.Process, "sub"), "x") })
		s.WantOps("claim without a wait", "get all head 1", func() { s.Claim("a", "sub", 1) })

		topic := s.Topic("a").ID()
		s.WantOps("handoffs", "append 2, put payload 2, take 2, transact 2", func() {
			poller, sleeper := startPoll(s.T.Context(), s, s.Process, "sub"), startPoll(s.T.Context(), s, s.Process, "sub")
			s.Hub.Signal(topic) // only the poller reacts, so the sleeper becomes the oldest and needs the cache
			for _, poll := range []<-chan pollResult{sleeper, poller} {
				time.Sleep(time.Millisecond)
				s.Send("a", produce.Message{Body: []byte("y")})
				wantFirstDelivery(s.T, <-poll, "y")
			}
		})
	})
}

func TestCachedRecordsHideNoMessage(t *testing.T) {
	for reported, took := range map[bool]time.Duration{true: time.Millisecond, false: longpoll.FirstPollInterval} {
		withCachedRecords(t, func(s *testsys.System, other *testsys.Process) {
			other.Send("a", produce.Message{Body: []byte("x")})
			if reported {
				s.Consume.NoteRemoteWrite(s.Topic("a").ID())
			}
			start := time.Now()
			wantFirstDelivery(s.T, <-startPoll(s.T.Context(), s, s.Process, "sub"), "x")
			if time.Since(start) != took {
				s.T.Errorf("write reported: %v; the delivery took %v, want %v", reported, time.Since(start), took)
			}
		})
	}
}

func TestCachedCursorDeliversNothingTwice(t *testing.T) {
	withCachedRecords(t, func(s *testsys.System, other *testsys.Process) {
		s.Send("a", produce.Message{Body: []byte("x")}, produce.Message{Body: []byte("y")})
		other.Claim("a", "sub", 1)
		wantFirstDelivery(s.T, <-startPoll(s.T.Context(), s, s.Process, "sub"), "y")
	})
}
