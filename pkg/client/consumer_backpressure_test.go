package client

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func throttleAcks(completionTopic *string) func(*fakeServer, time.Time) {
	return func(s *fakeServer, end time.Time) {
		s.completionTopic, s.throttlePiggybacked = completionTopic, true // so that every ack is a request
		s.faults = func(verb string, _ int) fault {
			if verb == "ack" && time.Now().Before(end) {
				return fault{status: http.StatusTooManyRequests, code: queue.CodeThrottled}
			}
			return fault{}
		}
	}
}

func TestConsumerStopsClaimingWhileAcksWait(t *testing.T) {
	t.Parallel()
	const jobs, outage = 40, 20 * time.Second
	refuseResults := func(code queue.Code) func(*fakeServer, time.Time) {
		return func(s *fakeServer, end time.Time) {
			s.resultTopic = new("results")
			s.refuseResult = func(o queue.Offset) queue.Code {
				if o > 0 && time.Now().Before(end) { // the fake keeps delivering while it accepts the first result
					return code
				}
				return ""
			}
		}
	}
	for name, row := range map[string]struct {
		refuse func(s *fakeServer, end time.Time)
		stops  bool
	}{
		"blocked result topic":   {refuseResults(queue.CodeResultTopicUnavailable), true},
		"throttled results":      {refuseResults(queue.CodeThrottled), true},
		"throttled counted acks": {throttleAcks(new("done")), true},
		"throttled plain acks":   {throttleAcks(nil), false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(jobs)
				row.refuse(s, time.Now().Add(outage))
				var started atomic.Int64
				o := ConsumerOptions{Parallelism: 1, Limit: jobs}
				r := consumeWith(t, s, Options{OnWarning: func(string) {}}, o, func(_ context.Context, m *Received) error {
					started.Add(1)
					time.Sleep(time.Second)
					if s.resultTopic != nil {
						m.SetResult(nil, nil)
					}
					return nil
				})
				time.Sleep(outage)
				if n := started.Load(); (n <= 5) != row.stops {
					t.Errorf("%d jobs started during the outage; want the consumer to stop: %t", n, row.stops)
				}
				r.finish()
				if len(s.done) != jobs || started.Load() != jobs {
					t.Errorf("%d jobs were started and %d acknowledged, want %d", started.Load(), len(s.done), jobs)
				}
			})
		})
	}
}

func TestThrottledCountedAckOutlastsTheVisibilityTimeout(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(1)
		throttleAcks(new("done"))(s, time.Now().Add(5*s.visibility))
		consume(t, s, ConsumerOptions{Limit: 1}, func(context.Context, *Received) error { return nil }).finish()
		if !s.done[0] {
			t.Error("the consumer gave up the ack")
		}
	})
}
