package produce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

var errNoResponse = errors.New("no response")

// fixedRouter assigns all topics to another server. A call takes a millisecond, so that requests form groups.
type fixedRouter struct {
	serve func(ctx context.Context, request []byte) ([]byte, error)
	calls atomic.Int64
}

func (*fixedRouter) Owner(queue.TopicID) ownership.ServerID { return "owner" }
func (*fixedRouter) Prefers(*record.Segment) bool           { return false }
func (*fixedRouter) Observe(*record.Segment)                {}

func (r *fixedRouter) Call(ctx context.Context, _ ownership.ServerID, _ ownership.Method, request []byte, _ time.Duration) ([]byte, error) {
	r.calls.Add(1)
	time.Sleep(time.Millisecond)
	return r.serve(ctx, request)
}

// newSender starts a process that uses the router and has loaded the topic.
func (f *groupFixture) newSender(r *fixedRouter, options ...testsys.Option) *produce.Service {
	p := f.NewProcess(append(options, func(d *system.Deps) { d.Router = r })...)
	p.Topic("t")
	return p.Produce
}

// sendAll starts the requests in order and waits for them. The first travels alone, and the others as one group.
func (f *groupFixture) sendAll(sender *produce.Service, requests []produce.Request) []outcome {
	outcomes := make([]outcome, len(requests))
	var wg sync.WaitGroup
	for i, req := range requests {
		wg.Go(func() { outcomes[i].Result, outcomes[i].err = sender.Produce(f.t.Context(), req) })
		synctest.Wait()
	}
	wg.Wait()
	return outcomes
}

func mixedRequests() []produce.Request {
	return slices.Concat(requestShape{}.requests("plain", 4), requestShape{messages: 5, keys: 7}.requests("keyed", 3), producerRequests())
}

func TestForwardedGroupStoreCalls(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		onward := new(fixedRouter) // the owner believes that a third server owns the topic
		router := &fixedRouter{serve: f.newSender(onward).ServeAppend}
		sender := f.newSender(router)
		requests := requestShape{bytes: 1000}.requests("m", 50)
		var outcomes []outcome
		f.WantOps("two calls", "append 2, put payload 2", func() { outcomes = f.sendAll(sender, requests) })
		f.wantStored(requests, outcomes)
		if router.calls.Load() != 2 || onward.calls.Load() != 0 {
			f.t.Errorf("the sender made %d calls and the owner %d, want 2 and 0", router.calls.Load(), onward.calls.Load())
		}
	})
}

func TestForwardedGroupIsStoredOnceAfterALostResponse(t *testing.T) {
	for _, split := range []bool{false, true} {
		withGroups(t, system.Deps{}, topics.Config{MinSegments: 2}, func(f *groupFixture) {
			sender := f.newSender(&fixedRouter{serve: func(ctx context.Context, request []byte) ([]byte, error) {
				f.Must(f.grouping.Produce.ServeAppend(ctx, request))
				if split {
					f.split()
				}
				return nil, errNoResponse
			}})
			requests := mixedRequests()
			f.wantStored(requests, f.sendAll(sender, requests))
		})
	}
}

func TestOwnerThatWakesUpLateStoresNothing(t *testing.T) {
	for name, meanwhile := range map[string]func(*groupFixture){
		"at once":       func(*groupFixture) {},
		"after a split": (*groupFixture).split,
		"after the producers are forgotten": func(f *groupFixture) {
			f.split()
			time.Sleep(time.Hour)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
				var pending [][]byte
				sender := f.newSender(&fixedRouter{serve: func(_ context.Context, request []byte) ([]byte, error) {
					pending = append(pending, request)
					return nil, errNoResponse
				}})
				requests := mixedRequests()
				outcomes := f.sendAll(sender, requests)
				meanwhile(f)
				for _, request := range pending {
					f.Must(f.grouping.Produce.ServeAppend(f.t.Context(), request))
				}
				f.wantStored(requests, outcomes)
			})
		})
	}
}

func TestSenderCompletesWhatTheOwnerFailsToStore(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
			f.startGrouping(testsys.WithFaults(plan))
			sender := f.newSender(&fixedRouter{serve: func(ctx context.Context, request []byte) ([]byte, error) {
				response, err := f.grouping.Produce.ServeAppend(ctx, request)
				if plan.Crashed() {
					return nil, errNoResponse
				}
				return response, err
			}})
			requests := requestShape{messages: 3, keys: 5}.requests("m", 4)
			f.wantStored(requests, f.sendAll(sender, requests))
		})
	})
}

func TestRejectionIsReportedOnlyIfTheOwnerHasResponded(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		senders := map[queue.Kind]*produce.Service{
			queue.KindFenced: f.newSender(&fixedRouter{serve: f.grouping.Produce.ServeAppend}),
			queue.KindOutcomeUnknown: f.newSender(&fixedRouter{serve: func(context.Context, []byte) ([]byte, error) {
				return nil, errNoResponse
			}}),
		}
		f.Must(f.Topics.Fence(f.t.Context(), "t", "writer", nil))
		for want, sender := range senders {
			if got := f.sendAll(sender, requestShape{}.requests("m", 1))[0].err; !queue.Is(got, want) {
				f.t.Errorf("got the error %v, want the kind %v", got, want)
			}
		}
	})
}

// The sender has authorized its client for a topic, not for whatever has that name on the owner.
func TestForwardedGroupKeepsToItsTopic(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		sender := f.newSender(&fixedRouter{serve: func(ctx context.Context, request []byte) ([]byte, error) {
			f.Must(f.Topics.Rename(ctx, "t", "renamed", false))
			f.createTopic("t", topics.Config{})
			return f.Produce.ServeAppend(ctx, request)
		}})
		f.Must(f.sendAll(sender, requestShape{}.requests("m", 1))[0].err)
		if own, other := len(f.bodies("renamed")), len(f.bodies("t")); own != 1 || other != 0 {
			f.t.Errorf("the topic has %d messages and its namesake %d, want 1 and 0", own, other)
		}
	})
}

func TestOwnerPacesTheGroupsOfASingleSender(t *testing.T) {
	const interval = 100 * time.Millisecond
	withGroups(t, system.Deps{Profile: system.Profile{}.WithCommitInterval(interval)}, topics.Config{}, func(f *groupFixture) {
		sender := f.newSender(&fixedRouter{serve: f.grouping.Produce.ServeAppend})
		f.sendAll(sender, requestShape{}.requests("burst", 4))
		began := time.Now()
		f.sendAll(sender, requestShape{}.requests("next", 1))
		if took := time.Since(began); took != interval {
			f.t.Errorf("the next commit came after %v, want %v", took, interval)
		}
	})
}

func TestLoneForwardedSendIsHandedToALongPoll(t *testing.T) {
	withGroups(t, system.Deps{Profile: system.Profile{Handoff: true, CacheWrites: true}}, topics.Config{}, func(f *groupFixture) {
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		f.Send("t", produce.Message{}) // a handoff needs a stored cursor
		f.Ack("t", "s", testsys.Receipts(f.Claim("t", "s", 1))...)
		sender := f.newSender(&fixedRouter{serve: f.Produce.ServeAppend})
		var poll sync.WaitGroup
		poll.Go(func() {
			got, err := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s", Wait: time.Second})
			if err != nil || len(got.Deliveries) != 1 {
				f.t.Errorf("the poll got %+v, %v", got, err)
			}
		})
		synctest.Wait()
		f.WantOps("the send and the poll", "append 1, put payload 1, take 1, transact 1", func() {
			f.sendAll(sender, requestShape{}.requests("m", 1))
			poll.Wait()
		})
	})
}

func TestHeadsRememberOneProducerForEachSender(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		sender := f.newSender(&fixedRouter{serve: f.Produce.ServeAppend})
		requests := requestShape{}.requests("m", 5)
		for i := range requests {
			requests[i].Topic = fmt.Sprint("quiet", i)
			f.createTopic(requests[i].Topic, topics.Config{})
		}
		for range 3 {
			f.sendAll(sender, requests)
			slices.Reverse(requests)
		}
		for _, req := range requests {
			head, err := f.Produce.Log.Head(f.t.Context(), f.Topic(req.Topic).Open[0].ID)
			f.Must(err)
			if head.Next != 3 || len(head.Producers) != 1 {
				f.t.Errorf("%s has %d messages and %d producers, want 3 and 1", req.Topic, head.Next, len(head.Producers))
			}
		}
	})
}

func TestSenderEnforcesTheBacklogLimit(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		f.Must(f.Topics.Update(f.t.Context(), "t", wire.TopicPatch{MaxBacklogBytes: new(int64(1 << 20))}))
		sender := f.newSender(&fixedRouter{serve: f.Produce.ServeAppend})
		f.sendAll(sender, requestShape{bytes: 30_000}.requests("fill", 40))
		if err := f.sendAll(sender, requestShape{}.requests("m", 1))[0].err; !quota.IsBacklogFull(err) {
			f.t.Errorf("got the error %v, want a full backlog", err)
		}
	})
}

// spreadRouter forwards nothing, and prefers some segments.
type spreadRouter struct {
	fixedRouter
	share []queue.SegmentID
}

func (*spreadRouter) Owner(queue.TopicID) ownership.ServerID { return "" }
func (r *spreadRouter) Prefers(seg *record.Segment) bool     { return slices.Contains(r.share, seg.ID) }

func TestMessagesWithoutKeysGoToTheServersShareOfASpreadTopic(t *testing.T) {
	for _, groupSize := range []int{1, 3} {
		withGroups(t, system.Deps{}, topics.Config{MinSegments: 8}, func(f *groupFixture) {
			open := f.Topic("t").Open
			f.startGrouping(func(d *system.Deps) { d.Router = &spreadRouter{share: []queue.SegmentID{open[2].ID, open[3].ID}} })
			used := make(map[queue.SegmentID]bool)
			for range 40 {
				used[f.together(requestShape{}.requests("m", groupSize)...)[0].Runs[0].ID.Segment] = true
			}
			if len(used) != 2 || !used[open[2].ID] || !used[open[3].ID] {
				f.t.Errorf("groups of %d went to %v, want %s and %s", groupSize, used, open[2].ID, open[3].ID)
			}
		})
	}
}

// slowCommits makes each write take two milliseconds, and counts the writes.
type slowCommits struct {
	meta.Store
	writes *atomic.Int64
}

func (s slowCommits) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.writes.Add(1)
	time.Sleep(2 * time.Millisecond)
	return s.Store.Apply(ctx, op)
}

func TestOwnerCommitsNoMoreOftenThanALoneServer(t *testing.T) {
	commitsWith := func(senders int) int64 {
		var writes atomic.Int64
		withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
			owner := f.newProducer(func(d *system.Deps) { d.Meta, d.Router = slowCommits{d.Meta, &writes}, new(spreadRouter) })
			servers := []*produce.Service{owner}
			for range senders {
				servers = append(servers, f.newSender(&fixedRouter{serve: owner.ServeAppend}))
			}
			var clients sync.WaitGroup
			for i := range 64 {
				clients.Go(func() {
					for _, req := range (requestShape{}).requests("m", 15) {
						time.Sleep(time.Duration(i+1) * 13 * time.Microsecond)
						if _, err := servers[i%len(servers)].Produce(f.t.Context(), req); err != nil {
							f.t.Error(err)
						}
					}
				})
			}
			clients.Wait()
		})
		return writes.Load()
	}
	if one, four := commitsWith(0), commitsWith(3); four > one {
		t.Errorf("four servers made %d commits, and one server %d", four, one)
	}
}
