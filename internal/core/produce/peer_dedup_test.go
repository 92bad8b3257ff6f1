package produce_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// partlyDeduplicated returns requests with several keys in which the second message has no dedup ID.
func partlyDeduplicated() []produce.Request {
	requests := requestShape{messages: 3, keys: 7}.requests("m", 5)
	for i, req := range requests {
		req.Messages[0].DedupID = fmt.Sprint("id", i)
		req.Messages[2].DedupID, req.Messages[2].DedupPerKey = "same ID, other key", true
	}
	requests[3].Idempotency = produce.Idempotency{ProducerID: "p", Sequence: 1}
	requests[4].Idempotency = produce.Idempotency{IdempotencyKey: "k", BodyHash: "00"}
	return requests
}

// slowReads makes the requests that arrive together wait for the first one, so that they form a group.
type slowReads struct{ meta.Store }

func (s slowReads) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	time.Sleep(time.Millisecond)
	return s.Store.GetAll(ctx, keys)
}

func TestForwardedDedupRequestsAreStoredOnce(t *testing.T) {
	for name, c := range map[string]struct {
		arrives, responds bool
		timeout           time.Duration
	}{
		"response":                       {arrives: true, responds: true},
		"lost response":                  {arrives: true},
		"timeout after the dedup window": {arrives: true, timeout: 2 * time.Second},
		"arrival after the dedup window": {},
	} {
		t.Run(name, func(t *testing.T) {
			var counted atomic.Int64
			deps := system.Deps{Produced: func(_ queue.TopicID, n int) { counted.Add(int64(n)) }}
			withGroups(t, deps, topics.Config{MinSegments: 2, DedupWindow: time.Second}, func(f *groupFixture) {
				slow := func(d *system.Deps) { d.Meta = slowReads{d.Meta} }
				owner := f.newProducer(slow)
				calls := make(chan []byte, 5)
				sender := f.newSender(&fixedRouter{serve: func(ctx context.Context, request []byte) (response []byte, err error) {
					calls <- request
					if c.arrives {
						response, err = owner.ServeAppend(ctx, request)
					}
					if c.responds {
						return response, err
					}
					time.Sleep(c.timeout)
					return nil, errNoResponse
				}}, slow)
				requests := partlyDeduplicated()
				outcomes := f.sendAll(sender, requests)
				if len(calls) != 2 {
					f.t.Errorf("the sender made %d calls, want 2", len(calls))
				}
				time.Sleep(time.Minute)
				for len(calls) > 0 {
					f.Must(owner.ServeAppend(f.t.Context(), <-calls))
				}
				f.wantStored(requests, outcomes)
				for i, got := range outcomes {
					if slices.ContainsFunc(got.Runs, func(r produce.Run) bool { return r.Duplicate }) {
						f.t.Errorf("request %d has a new message that is reported as a duplicate", i)
					}
				}
				if counted.Load() != 15 {
					f.t.Errorf("%d messages were counted, want 15", counted.Load())
				}
			})
		})
	}
}

func TestOnlyOneOfConcurrentForwardedDuplicatesIsTheOriginal(t *testing.T) {
	for _, callErr := range []error{nil, errNoResponse} {
		withGroups(t, system.Deps{}, topics.Config{DedupWindow: time.Minute}, func(f *groupFixture) {
			sender := f.newSender(&fixedRouter{serve: func(ctx context.Context, request []byte) ([]byte, error) {
				response, err := f.Produce.ServeAppend(ctx, request)
				f.Must(err)
				return response, callErr
			}})
			requests := requestShape{}.requests("m", 9)
			for i, req := range requests {
				req.Messages[0].DedupID = fmt.Sprint("id", i%3)
			}
			outcomes := f.sendAll(sender, requests)
			stored := f.bodies("t")
			for i, got := range outcomes {
				f.Must(got.err)
				run := got.Runs[0]
				isStored := stored[run.ID.String()] == string(requests[i].Messages[0].Body)
				if len(stored) != 3 || run.Duplicate == isStored || run.ID != outcomes[i%3].Runs[0].ID {
					f.t.Errorf("call error %v: request %d got %+v, and the topic has %v", callErr, i, run, stored)
				}
			}
		})
	}
}

func TestForwardingAcrossAChangeOfTheDedupWindow(t *testing.T) {
	for _, before := range []time.Duration{0, time.Minute} {
		for _, senderKnows := range []bool{false, true} {
			withGroups(t, system.Deps{}, topics.Config{DedupWindow: before}, func(f *groupFixture) {
				owner, storedByOwner := f.Produce, 0
				router := &fixedRouter{serve: func(ctx context.Context, request []byte) ([]byte, error) {
					stored := len(f.bodies("t"))
					f.Must(owner.ServeAppend(ctx, request))
					storedByOwner += len(f.bodies("t")) - stored
					return nil, errNoResponse
				}}
				sender, want := f.newSender(router), 0
				f.Must(f.Topics.Update(f.t.Context(), "t", wire.TopicPatch{DedupWindow: new((time.Minute - before).Seconds())}))
				if senderKnows {
					owner, sender, want = f.grouping.Produce, f.newSender(router), 9
				}
				requests := partlyDeduplicated()[:3]
				for i := range requests {
					requests[i].Copies = true // they are accepted without a window too
				}
				f.wantStored(requests, f.sendAll(sender, requests))
				if storedByOwner != want {
					f.t.Errorf("window %v, sender knows %t: the owner stored %d messages, want %d", before, senderKnows, storedByOwner, want)
				}
			})
		}
	}
}
