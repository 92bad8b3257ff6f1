package engine

import (
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// replicatedRequest is a request that a client repeats while the standby is disconnected.
type replicatedRequest struct {
	// prepare runs while the standby is connected. It returns the request, which reports whether it has succeeded.
	prepare func(s *testsys.System) func(*testsys.Process) bool
	// beforeRetry runs without the standby. It may be nil.
	beforeRetry func(s *testsys.System)
	// survived reports whether a process on the promoted standby sees the effect of the request.
	survived func(s *testsys.System, p *testsys.Process) bool
}

// The standby is disconnected at each write of a request in turn. The later writes can be read, so the request or its
// retries may find them. If any attempt succeeds, the standby must have the effect.
func TestSuccessSurvivesAFailover(t *testing.T) {
	for name, r := range replicatedRequests() {
		t.Run(name, func(t *testing.T) {
			for writes, lagging := 0, true; lagging; writes++ {
				faketime.Test(t, func(t *testing.T) { lagging = r.disconnectAfter(t, writes) })
			}
		})
	}
}

// disconnectAfter runs the scenario once, and reports whether the standby has missed a write.
func (r replicatedRequest) disconnectAfter(t *testing.T, writes int) bool {
	stores, standby := teststore.New(t, teststore.Options{RealTime: true}), memmeta.New(t)
	store := fault.NewReplicated(stores.Records, standby)
	s := testsys.New(stores, system.Deps{Meta: store, Profile: testsys.Profile(t)})
	s.CreateTopic("dead", topics.Config{})
	s.Subscribe("dead", "workers", topics.SubscriptionConfig{})
	s.CreateTopic("jobs", topics.Config{Delays: record.DelaysAllowed, DedupWindow: time.Hour})
	s.Subscribe("jobs", "workers", topics.SubscriptionConfig{DeadLetterTopic: "dead", MaxDeliveries: 5, VisibilityTimeout: 10 * time.Minute})
	request := r.prepare(s)

	store.DisconnectAfter(writes)
	waits := store.Waits()
	succeeded := request(s.Process)
	if !store.Lagging() && (!succeeded || store.Waits() != waits) {
		t.Errorf("with the standby: succeeded %t after %d barriers, want a success without any", succeeded, store.Waits()-waits)
	}
	if !succeeded && r.beforeRetry != nil {
		r.beforeRetry(s)
	}
	for range 2 {
		succeeded = succeeded || request(s.NewProcess())
		s.Advance(queue.CommitTimeout) // an attempt with an Idempotency-Key can now be taken over
	}
	if succeeded && !r.survived(s, s.NewProcess(testsys.WithMeta(standby))) {
		t.Errorf("the request succeeded although the standby was disconnected after %d writes, and a failover loses it", writes)
	}
	return store.Lagging()
}

func replicatedRequests() map[string]replicatedRequest {
	sequence := produce.Idempotency{ProducerID: "p", Sequence: 1}
	key := produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"}
	plain, delayed := produce.Message{}, produce.Message{Delay: 5 * time.Minute, HasDelay: true}
	// claimable counts the messages that can be claimed once delays and claims have run out.
	claimable := func(s *testsys.System, p *testsys.Process, topic string) int {
		s.Advance(time.Hour)
		return len(p.Claim(topic, "workers", 10).Deliveries)
	}
	send := func(m produce.Message, idempotency produce.Idempotency, conditional bool) replicatedRequest {
		return replicatedRequest{
			prepare: func(s *testsys.System) func(*testsys.Process) bool {
				req := produce.Request{Topic: "jobs", Messages: []produce.Message{m}, Idempotency: idempotency}
				if conditional {
					req.ExpectedOffset = map[queue.SegmentID]queue.Offset{s.Topic("jobs").Open[0].ID: 0}
				}
				return func(p *testsys.Process) bool { return teststore.LastError(p.TrySend(req)) == nil }
			},
			survived: func(s *testsys.System, p *testsys.Process) bool { return claimable(s, p, "jobs") == 1 },
		}
	}
	acrossSplit := send(plain, sequence, false)
	acrossSplit.beforeRetry = func(s *testsys.System) {
		primaryOnly := s.NewProcess(testsys.WithMeta(s.Records))
		s.Must(primaryOnly.Scale.Split(s.T.Context(), scale.SplitRequest{Topic: "jobs", Segment: s.Topic("jobs").Open[0].ID}))
	}
	settle := func(f func(*testsys.System, *testsys.Process, []queue.Receipt) ([]error, error), dead int) replicatedRequest {
		return replicatedRequest{
			prepare: func(s *testsys.System) func(*testsys.Process) bool {
				s.Send("jobs", plain)
				receipts := testsys.Receipts(s.Claim("jobs", "workers", 1))
				return func(p *testsys.Process) bool {
					errs, err := f(s, p, receipts)
					return errors.Join(append(errs, err)...) == nil
				}
			},
			survived: func(s *testsys.System, p *testsys.Process) bool {
				return claimable(s, p, "jobs") == 0 && claimable(s, p, "dead") == dead
			},
		}
	}
	return map[string]replicatedRequest{
		"produce":                      send(plain, produce.Idempotency{}, false),
		"sequence":                     send(plain, sequence, false),
		"sequence across a split":      acrossSplit,
		"sequence and expected offset": send(plain, sequence, true),
		"idempotency key":              send(plain, key, false),
		"dedup id":                     send(produce.Message{DedupID: "d"}, produce.Idempotency{}, false),
		"delay":                        send(delayed, produce.Idempotency{}, false),
		"delay and sequence":           send(delayed, sequence, false),
		"delay and idempotency key":    send(delayed, key, false),
		"delay and dedup id":           send(produce.Message{DedupID: "d", Delay: delayed.Delay, HasDelay: true}, produce.Idempotency{}, false),
		"ack": settle(func(s *testsys.System, p *testsys.Process, receipts []queue.Receipt) ([]error, error) {
			return p.Consume.Ack(s.T.Context(), "jobs", "workers", receipts)
		}, 0),
		"dead letter": settle(func(s *testsys.System, p *testsys.Process, receipts []queue.Receipt) ([]error, error) {
			return p.Consume.Release(s.T.Context(), "jobs", "workers", receipts, consume.ReleaseOptions{DeadLetter: true})
		}, 1),
		"claim": {
			prepare: func(s *testsys.System) func(*testsys.Process) bool {
				s.Send("jobs", plain)
				return func(p *testsys.Process) bool {
					claimed, _ := p.Consume.Claim(s.T.Context(), consume.ClaimRequest{Topic: "jobs", Subscription: "workers", MaxMessages: 1})
					return len(claimed.Deliveries) > 0
				}
			},
			survived: func(_ *testsys.System, p *testsys.Process) bool {
				return len(p.Claim("jobs", "workers", 1).Deliveries) == 0
			},
		},
		"cancel a delayed message": {
			prepare: func(s *testsys.System) func(*testsys.Process) bool {
				id := *s.Send("jobs", delayed).Runs[0].Delayed
				return func(p *testsys.Process) bool {
					err := p.Delay.Cancel(s.T.Context(), "jobs", id)
					return err == nil || queue.Is(err, queue.KindNotFound)
				}
			},
			survived: func(s *testsys.System, p *testsys.Process) bool { return claimable(s, p, "jobs") == 0 },
		},
	}
}
