package consume_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestForwardedPollGetsTheHandoff(t *testing.T) {
	for _, config := range []topics.SubscriptionConfig{{}, {Ordering: record.OrderingKey}} {
		withHandoff(t, system.Deps{}, config, func(s *testsys.System) {
			poll := startPoll(s.T.Context(), s, newSender(s), "sub")
			time.Sleep(1500 * time.Millisecond) // longer than a call without a wait may take
			s.WantOps("send and delivery", handoffOps, func() {
				s.Send("a", produce.Message{Key: []byte("k"), Body: []byte("x")})
				wantFirstDelivery(s.T, <-poll, "x")
			})
		})
	}
}

func TestForwardedPollEnds(t *testing.T) {
	for cause, took := range map[string]time.Duration{
		"its time": 10 * time.Second, "request": time.Second, "cancellation": time.Second, "shutdown": time.Second,
		"request that overtakes the claim": 1200 * time.Millisecond, "request that never arrives": 2 * time.Second,
	} {
		t.Run("by "+cause, func(t *testing.T) {
			withHandoff(t, system.Deps{}, topics.SubscriptionConfig{}, func(s *testsys.System) {
				ignored := map[string]int{"request that overtakes the claim": 1, "request that never arrives": 100}[cause]
				router := &fixedRouter{serve: func(ctx context.Context, method ownership.Method, request []byte) ([]byte, error) {
					if method == ownership.MethodEndWait && ignored > 0 {
						ignored--
						return nil, nil
					}
					return s.ServeCall(ctx, method, request)
				}}
				sender := s.NewProcess(func(d *system.Deps) { d.Router = router })
				ctx, cancel := context.WithCancel(s.T.Context())
				defer cancel()
				endWait, start := make(chan struct{}), time.Now()
				time.AfterFunc(time.Second, func() {
					switch cause {
					case "its time":
					case "cancellation":
						cancel()
					case "shutdown":
						sender.Hub.Close()
					default:
						close(endWait)
					}
				})
				_, err := sender.Consume.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: 10 * time.Second, EndWait: endWait})
				if time.Since(start) != took || (err != nil) != (cause == "cancellation") || err != nil && !queue.Is(err, queue.KindCanceled) {
					s.T.Errorf("the poll ended after %v with the error %v, want %v", time.Since(start), err, took)
				}
				s.Send("a", produce.Message{Body: []byte("x")})
				wantFirstDelivery(s.T, <-startPoll(s.T.Context(), s, s.Process, "sub"), "x")
			})
		})
	}
}

func TestForwardedPollContinuesAfterAChange(t *testing.T) {
	for name, change := range map[string]func(*testsys.System){
		"the owner stops": func(s *testsys.System) { s.Hub.Close() },
		"purge":           func(s *testsys.System) { s.Must(s.Backlog.Purge(s.T.Context(), "a", "sub")) },
	} {
		t.Run(name, func(t *testing.T) {
			withHandoff(t, system.Deps{Profile: system.AWSProcess()}, topics.SubscriptionConfig{}, func(s *testsys.System) {
				sender := newSender(s)
				time.AfterFunc(time.Second, func() { change(s) })
				time.AfterFunc(10*time.Second, func() { s.Send("a", produce.Message{Body: []byte("x")}) })
				got, err := sender.Consume.Claim(s.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: queue.MaxWait})
				wantFirstDelivery(s.T, pollResult{consumetest.Messages(s.T, got.Deliveries), err}, "x")
			})
		})
	}
}

// lateRouter knows of no owner before a given time.
type lateRouter struct {
	fixedRouter
	from time.Time
}

func (r *lateRouter) Owner(topic queue.TopicID) ownership.ServerID {
	if time.Now().Before(r.from) {
		return ""
	}
	return r.fixedRouter.Owner(topic)
}

func TestPollMovesToANewOwner(t *testing.T) {
	withHandoff(t, system.Deps{}, topics.SubscriptionConfig{}, func(s *testsys.System) {
		router := &lateRouter{fixedRouter{serve: s.ServeCall}, time.Now().Add(200 * time.Millisecond)}
		poll := startPoll(s.T.Context(), s, s.NewProcess(func(d *system.Deps) { d.Router = router }), "sub")
		time.Sleep(time.Second)
		s.WantOps("send and delivery", handoffOps, func() {
			s.Send("a", produce.Message{Body: []byte("x")})
			wantFirstDelivery(s.T, <-poll, "x")
		})
	})
}

// spreadRouter forwards nothing, and prefers one segment.
type spreadRouter struct {
	ownership.Router
	preferred queue.SegmentID
}

func (spreadRouter) Owner(queue.TopicID) ownership.ServerID { return "" }
func (spreadRouter) Observe(*record.Segment)                {}
func (r spreadRouter) Prefers(seg *record.Segment) bool     { return seg.ID == r.preferred }

func TestClaimsOfASpreadTopicPreferASegmentAndStarveNone(t *testing.T) {
	const claims = 400
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 2, nil)
	for _, seg := range m.Open {
		f.Add(seg, true, consumetest.Numbered(claims)...)
	}
	f.Deps.Router = spreadRouter{preferred: m.Open[1].ID}
	f.Restart()
	for range claims {
		f.Ack("a", f.Claim("a", 1))
	}
	if got := f.Cursor(m, m.Open[1]).Next; got < claims*3/4 || got == claims {
		t.Errorf("%d of %d claims used the preferred segment, want most but not all", got, claims)
	}
}
