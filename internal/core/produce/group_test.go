package produce_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// groupFixture has a topic "t", and a process in which a commit can be held so that later requests form a group.
type groupFixture struct {
	*fixture
	grouping *testsys.Process
}

type heldKey struct{}

// holdingStore delays the append of a request whose context has a heldKey, and then rejects it. The request leaves no
// trace in the store or in the counts.
type holdingStore struct{ meta.Store }

func (s holdingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if d, ok := ctx.Value(heldKey{}).(time.Duration); ok && op.Name() == "append" {
		time.Sleep(d)
		return meta.Result{}, &queue.Error{Op: op.Name(), Kind: queue.KindInternal}
	}
	return s.Store.Apply(ctx, op)
}

func withGroups(t *testing.T, deps system.Deps, cfg topics.Config, test func(f *groupFixture)) {
	t.Helper()
	testsys.Simulate(t, deps, func(s *testsys.System) {
		f := &groupFixture{fixture: &fixture{s, s.T.(*testing.T)}}
		f.createTopic("t", cfg)
		f.startGrouping()
		test(f)
	})
}

// startGrouping replaces the process that forms groups. Faults of plans apply once it has loaded the topic.
func (f *groupFixture) startGrouping(options ...testsys.Option) {
	f.grouping = f.NewProcess(append(options, func(d *system.Deps) { d.Meta = holdingStore{d.Meta} })...)
	_, _ = f.grouping.Catalog.Open(f.t.Context(), "t") // if an injected fault hits this read, the first request repeats it
}

type outcome struct {
	produce.Result
	err error
}

// hold starts a commit that takes d.
func (f *groupFixture) hold(d time.Duration) {
	go func() {
		_, _ = f.grouping.Produce.Produce(context.WithValue(f.t.Context(), heldKey{}, d), produce.Request{Topic: "t", Messages: messages(1, "held", 0)})
	}()
	synctest.Wait()
}

// concurrently starts calls in order while a commit is under way, and waits for them.
func (f *groupFixture) concurrently(calls ...func() (produce.Result, error)) []outcome {
	f.hold(10 * time.Millisecond)
	outcomes := make([]outcome, len(calls))
	var wg sync.WaitGroup
	for i, call := range calls {
		wg.Go(func() { outcomes[i].Result, outcomes[i].err = call() })
		synctest.Wait()
	}
	wg.Wait()
	time.Sleep(11 * time.Millisecond) // for the held request, if no call has waited for it
	return outcomes
}

func (f *groupFixture) call(ctx context.Context, req produce.Request) func() (produce.Result, error) {
	return func() (produce.Result, error) { return f.grouping.Produce.Produce(ctx, req) }
}

func (f *groupFixture) together(requests ...produce.Request) []outcome {
	var calls []func() (produce.Result, error)
	for _, req := range requests {
		calls = append(calls, f.call(f.t.Context(), req))
	}
	return f.concurrently(calls...)
}

// wantStored checks that the topic has exactly the messages of the requests, each at the ID that its caller got.
func (f *groupFixture) wantStored(requests []produce.Request, outcomes []outcome) {
	f.t.Helper()
	stored, want := f.bodies("t"), 0
	for i, req := range requests {
		if outcomes[i].err != nil {
			f.t.Fatalf("request %d: %v", i, outcomes[i].err)
		}
		for pos, id := range ids(outcomes[i].Result) {
			if got, want := stored[id], string(req.Messages[pos].Body); got != want {
				f.t.Errorf("request %d, message %d: ID %s has the body %.20q, want %.20q", i, pos, id, got, want)
			}
		}
		want += len(req.Messages)
	}
	if len(stored) != want {
		f.t.Errorf("the topic has %d messages, want %d", len(stored), want)
	}
}

// refs returns the number of refs in the tails of the topic's open segments.
func (f *groupFixture) refs() (n int) {
	for _, seg := range f.Topic("t").Open {
		head, err := f.Produce.Log.Head(f.t.Context(), seg.ID)
		f.Must(err)
		n += len(head.Tail)
	}
	return n
}

// split replaces each open segment by two.
func (f *groupFixture) split() {
	for _, seg := range f.Topic("t").Open {
		f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "t", Segment: seg.ID, Into: 2}))
	}
}

// requestShape describes the requests of a test. All bodies differ.
type requestShape struct {
	messages, keys, bytes int
	producers             bool
}

func (s requestShape) requests(name string, n int) (requests []produce.Request) {
	for i := range n {
		req := produce.Request{Topic: "t"}
		for j := range max(s.messages, 1) {
			m := produce.Message{Body: fmt.Appendf(nil, "%s %d %d %s", name, i, j, strings.Repeat("x", s.bytes))}
			if s.keys > 0 {
				m.Key = fmt.Appendf(nil, "key %d", (i+j)%s.keys)
			}
			req.Messages = append(req.Messages, m)
		}
		if s.producers {
			req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprint(name, i), Sequence: 1}
		}
		requests = append(requests, req)
	}
	return requests
}

// producerRequests returns requests of producers that share a ref, and of producers that need their own.
func producerRequests() []produce.Request {
	return slices.Concat(
		requestShape{producers: true}.requests("single", 3),
		requestShape{producers: true, messages: 8, keys: 8}.requests("many keys", 2),
		requestShape{producers: true, messages: 3, keys: 1}.requests("one key", 2))
}

func TestGroupStoreCalls(t *testing.T) {
	paid, paced := system.Deps{Profile: system.Lambda()}, system.Deps{Profile: system.Profile{}.WithCommitInterval(100 * time.Millisecond)}
	for _, c := range []struct {
		name            string
		deps            system.Deps
		segments, count int
		shape           requestShape
		calls           string
		refs            int
	}{
		{"a group of one", system.Deps{}, 1, 1, requestShape{}, "append 1, put payload 1", 1},
		{"single messages", system.Deps{}, 1, 50, requestShape{bytes: 1000}, "append 1, put payload 1", 1},
		{"messages without keys share a segment", system.Deps{}, 4, 50, requestShape{}, "append 1, put payload 1", 1},
		{"keys, with the payload offered to each append", system.Deps{}, 4, 50, requestShape{messages: 3, keys: 40}, "append 4, put payload 4", 4},
		{"keys, with the payload written once", paid, 4, 50, requestShape{keys: 40}, "append 4, put payload 1", 4},
		{"keys on a shared store", system.Deps{Profile: system.PostgreSQL()}, 4, 50, requestShape{keys: 40}, "append 4, put payload 1, transact 1", 4},
		{"producers", system.Deps{}, 1, 64, requestShape{producers: true}, "append 1, put payload 1", 1},
		{"more producers than one update checks", system.Deps{}, 1, 65, requestShape{producers: true}, "append 2, put payload 1", 2},
		{"producers with several keys", system.Deps{}, 1, 5, requestShape{producers: true, messages: 2, keys: 2}, "append 1, put payload 1", 5},
		{"too large for a payload record", system.Deps{}, 1, 50, requestShape{bytes: 4000}, "append 1, create object 1", 1},
		{"requests that would be objects", system.Deps{}, 1, 3, requestShape{messages: 10, bytes: 1000}, "append 1, create object 1", 1},
		{"large requests go alone", system.Deps{}, 1, 3, requestShape{bytes: 100_000}, "append 3, create object 3", 3},
		{"an interval groups large requests", paced, 1, 3, requestShape{bytes: 100_000}, "append 1, create object 1", 1},
		{"an interval prefers an object", paced, 1, 50, requestShape{bytes: 1000}, "append 1, create object 1", 1},
		{"more messages than a batch holds", paced, 1, 11, requestShape{messages: 1000}, "append 2, create object 2", 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			withGroups(t, c.deps, topics.Config{MinSegments: c.segments}, func(f *groupFixture) {
				f.together() // the first append also writes the activity index
				requests := c.shape.requests("m", c.count)
				var outcomes []outcome
				f.WantOps("the group", c.calls, func() { outcomes = f.together(requests...) })
				f.wantStored(requests, outcomes)
				if got := f.refs(); got != c.refs {
					f.t.Errorf("got %d refs, want %d", got, c.refs)
				}
			})
		})
	}
}

func TestLoneRequestsNeverWait(t *testing.T) {
	withGroups(t, system.Deps{Profile: system.Profile{}.WithCommitInterval(time.Second)}, topics.Config{}, func(f *groupFixture) {
		began := time.Now()
		f.WantOps("three requests in turn", "append 3, put payload 3", func() {
			for _, req := range (requestShape{}).requests("m", 3) {
				f.mustProduce(req)
			}
		})
		if took := time.Since(began); took != 0 {
			f.t.Errorf("the requests waited for %v", took)
		}
	})
}

func TestStraySendsDoNotSlowASequentialSender(t *testing.T) {
	const latency, sends = 2 * time.Millisecond, 200
	withGroups(t, system.Deps{Profile: system.Profile{}.WithCommitInterval(100 * time.Millisecond)}, topics.Config{}, func(f *groupFixture) {
		slow := fault.Options{Before: func(context.Context) { time.Sleep(latency) }}
		f.startGrouping(testsys.WithFaults(fault.NewPlan(slow, fault.Rule{Op: "append", Fault: fault.Delay})))
		send := func() { f.grouping.Send("t", messages(1, "m", 0)...) }
		var stray sync.WaitGroup
		stray.Go(func() {
			for range 3 {
				time.Sleep(101 * time.Millisecond)
				send()
			}
		})
		began := time.Now()
		for range sends {
			send()
		}
		if took, limit := time.Since(began), (sends+3)*latency; took < sends*latency || took > limit {
			f.t.Errorf("the sends took %v, want only the time of the appends, at most %v", took, limit)
		}
		stray.Wait()
	})
}

func TestGroupKeepsTheOrderOfAKey(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		requests := requestShape{messages: 6, keys: 3}.requests("m", 20)
		last := make(map[string]queue.Offset)
		for i, o := range f.together(requests...) {
			for _, run := range o.Runs {
				for n := range run.Count {
					key, offset := string(requests[i].Messages[run.First+n].Key), run.ID.Offset+queue.Offset(n)
					if previous, ok := last[key]; ok && offset <= previous {
						f.t.Errorf("request %d: %q has offset %d after %d", i, key, offset, previous)
					}
					last[key] = offset
				}
			}
		}
	})
}

func TestBadRequestsDoNotSpoilTheirGroup(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		old := requestShape{producers: true}.requests("old", 1)[0]
		old.Idempotency.Sequence = 5
		first := f.mustProduce(old)
		tooOld := old
		tooOld.Idempotency.Sequence = 4
		partlyInvalid := produce.Request{Topic: "t", Messages: []produce.Message{{TTL: -1}, {Body: []byte("valid")}}}
		impatient, cancel := context.WithTimeout(f.t.Context(), time.Millisecond)
		defer cancel()
		good, ctx := requestShape{producers: true}.requests("good", 2), f.t.Context()

		var got []outcome
		// The group's append is rejected and repeated, and the request with the old sequence is rejected alone.
		f.WantOps("the group", "append 3, put payload 3", func() {
			got = f.concurrently(f.call(impatient, requestShape{}.requests("canceled", 1)[0]),
				f.call(ctx, good[0]), f.call(ctx, tooOld), f.call(ctx, partlyInvalid), f.call(ctx, good[1]))
		})
		if !queue.Is(got[0].err, queue.KindCanceled) {
			f.t.Errorf("the canceled request: got %v", got[0].err)
		}
		teststore.WantCode(f.t, got[2].Runs[0].Err, queue.CodeSequenceOutOfOrder)
		teststore.WantCode(f.t, got[3].Runs[0].Err, queue.CodeInvalidArgument)
		valid := outcome{Result: produce.Result{Runs: got[3].Runs[1:]}}
		f.wantStored(
			[]produce.Request{old, good[0], good[1], {Messages: partlyInvalid.Messages[1:]}},
			[]outcome{{Result: first}, got[1], got[4], valid})
	})
}

func TestStalledCommitDoesNotStopTheTopic(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		f.hold(queue.CommitTimeout)
		began := time.Now()
		f.grouping.Send("t", messages(1, "x", 0)...)
		if took := time.Since(began); took != 500*time.Millisecond {
			f.t.Errorf("the request took %v, want 500ms", took)
		}
		time.Sleep(queue.CommitTimeout)
	})
}

func TestGroupReportsEachMessagesOwnTimes(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		requests := requestShape{}.requests("m", 3)
		requests[0].Messages[0].TTL, requests[2].Messages[0].TTL = time.Second, time.Minute
		committed := f.Millis().Add(10 * time.Millisecond)
		for i, o := range f.together(requests...) {
			want := []queue.Millis{committed.Add(time.Second), 0, committed.Add(time.Minute)}[i]
			if run := o.Runs[0]; run.Created != committed || run.Expires != want {
				f.t.Errorf("request %d: created %d and expires %d, want %d and %d", i, run.Created, run.Expires, committed, want)
			}
		}
		time.Sleep(time.Second)
		if got := f.Claim("t", "s", 10).Deliveries; len(got) != 1 || got[0].Offset != 1 || got[0].Count != 2 {
			f.t.Errorf("got %+v, want the two messages that have not expired", got)
		}
	})
}

func TestGroupMergesEncodedBatchesUnlessTheyAreCompressed(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		requests := requestShape{messages: 2, bytes: 500}.requests("m", 3)
		var calls []func() (produce.Result, error)
		for i, codec := range []batch.Codec{batch.CodecNone, batch.CodecZstd, batch.CodecNone} {
			enc := batch.NewEncoder(batch.Options{Codec: codec})
			for _, m := range requests[i].Messages {
				f.Must(enc.Add(&batch.Record{Slot: queue.Slot(9 - i), Body: m.Body}))
			}
			data, err := enc.Finish(nil, f.IDs.Nonce())
			f.Must(err)
			calls = append(calls, func() (produce.Result, error) {
				return f.grouping.Produce.ProduceBatch(f.t.Context(), produce.BatchRequest{Topic: "t", Data: data})
			})
		}
		f.wantStored(requests, f.concurrently(calls...))
		if got := f.refs(); got != 2 {
			f.t.Errorf("got %d refs, want 2", got)
		}
	})
}

func TestRetryOfAGroupedRequestIsRecognized(t *testing.T) {
	evict := func(f *groupFixture) {
		for _, req := range (requestShape{producers: true, messages: 8, keys: 8}).requests("later", queue.RollRefs) {
			f.mustProduce(req)
		}
	}
	for name, between := range map[string][]func(*groupFixture){
		"at once":                       nil,
		"after a split":                 {(*groupFixture).split},
		"after an eviction":             {evict},
		"after an eviction and a split": {evict, (*groupFixture).split},
	} {
		t.Run(name, func(t *testing.T) {
			withGroups(t, system.Deps{Profile: system.Profile{HeadProducers: 1}}, topics.Config{MinSegments: 2}, func(f *groupFixture) {
				requests := producerRequests()
				first := f.together(requests...)
				f.wantStored(requests, first)
				for _, step := range between {
					step(f)
				}
				before := len(f.bodies("t"))

				// The first process still has the old segment map.
				for _, process := range []string{"the same process", "another process"} {
					retried := f.together(append(slices.Clone(requests), requestShape{producers: true}.requests(process, 2)...)...)
					for i, req := range requests {
						want := ids(first[i].Result)
						if got := ids(retried[i].Result); !slices.Equal(got, want) {
							f.t.Errorf("request %d in a group of %s: got %v, want %v", i, process, got, want)
						}
						if got := ids(f.mustProduce(req)); !slices.Equal(got, want) {
							f.t.Errorf("request %d alone: got %v, want %v", i, got, want)
						}
					}
					f.startGrouping()
				}
				if got := len(f.bodies("t")); got != before+4 {
					f.t.Errorf("the topic has %d messages, want %d", got, before+4)
				}
			})
		})
	}
}

func TestProducerDoesNotMistakeALongerIDForItsOwn(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		requests := requestShape{producers: true}.requests("m", 2)
		requests[0].Idempotency.ProducerID, requests[1].Idempotency.ProducerID = "app/worker", "app"
		first := f.mustProduce(requests[0])
		f.split()
		f.wantStored(requests, []outcome{{Result: first}, {Result: f.mustProduce(requests[1])}})
	})
}

func TestBatchesOfAGroupAreReadWithOneCall(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		f.Topic("t")
		f.together(requestShape{producers: true, messages: 2, keys: 2, bytes: 1000}.requests("m", 20)...)
		f.WantOps("a claim in another process", "get 1, get head 1, get payload 1, take 1", func() { f.Claim("t", "s", 100) })
	})
}

func TestTwoAttemptsAtOnceAreStoredOnce(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		requests := producerRequests()
		got := f.together(slices.Concat(requests, requests)...)
		f.wantStored(requests, got[:len(requests)])
		f.wantStored(requests, got[len(requests):])
	})
}

func TestGroupLooksUpEvictedProducersAtOnce(t *testing.T) {
	withGroups(t, system.Deps{Profile: system.Profile{HeadProducers: 1}}, topics.Config{}, func(f *groupFixture) {
		requests := requestShape{producers: true}.requests("p", queue.RollRefs)
		for _, req := range requests {
			f.Must(f.grouping.TrySend(req))
		}
		for i := range requests {
			requests[i].Idempotency.Sequence++
		}
		f.WantOps("the group", "append 1, get all producer 1, put payload 1", func() { f.together(requests...) })
	})
}

// countingRelay counts the hints about new messages.
type countingRelay struct {
	notify.Relay
	hints atomic.Int64
}

func (r *countingRelay) Publish(notify.Hint) { r.hints.Add(1) }

func TestGroupSignalsOtherProcessesOnce(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		relay := new(countingRelay)
		f.grouping.Hub.Relay = relay
		f.together(requestShape{}.requests("m", 10)...)
		if n := relay.hints.Load(); n != 1 {
			f.t.Errorf("got %d hints, want one for the group, and none for the held request, which is rejected", n)
		}
	})
}

// After a long suspension, the heads may no longer recognize a request as a retry.
func TestGroupRejectsRequestsThatWaitedThroughASuspension(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		var suspended atomic.Int64
		f.startGrouping(func(d *system.Deps) {
			d.Clock = func() time.Time { return time.Now().Add(time.Duration(suspended.Load())) }
		})
		requests := requestShape{producers: true}.requests("m", 3)
		outcomes := f.concurrently(f.call(f.t.Context(), requests[0]), f.call(f.t.Context(), requests[1]), func() (produce.Result, error) {
			suspended.Store(int64(queue.ProducerWindow))
			return f.grouping.Produce.Produce(f.t.Context(), requests[2])
		})
		for _, overdue := range outcomes[:2] {
			if !queue.Is(overdue.err, queue.KindUnavailable) {
				f.t.Errorf("an overdue request got the error %v, want Unavailable", overdue.err)
			}
		}
		f.wantStored(requests[2:], outcomes[2:])
	})
}

func TestGroupFollowsASplitOfOneSegment(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{MinSegments: 2}, func(f *groupFixture) {
		f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID, Into: 2}))
		requests := append(producerRequests(), requestShape{messages: 8, keys: 8}.requests("plain", 3)...)
		f.wantStored(requests, f.together(requests...))
		if found := f.Fsck(); len(found) > 0 {
			f.t.Errorf("fsck found %q", found)
		}
	})
}

// If some messages of a producer's request fail, the others must not follow a merge. The retry would send all of them to
// the merged segment, which would have the sequence already, and the failed messages could never be stored.
func TestPartlyFailedRequestCanBeRetriedAfterAMerge(t *testing.T) {
	merge := func(f *groupFixture) {
		var all []queue.SegmentID
		for _, seg := range f.Topic("t").Open {
			all = append(all, seg.ID)
		}
		f.Must(f.Scale.Merge(f.t.Context(), scale.MergeRequest{Topic: "t", Segments: all}))
	}
	for name, failing := range map[string]func(f *groupFixture) fault.Rule{
		"the group's append fails": func(f *groupFixture) fault.Rule {
			return fault.Rule{Op: "append", Key: record.HeadPK(f.Topic("t").Open[0].ID), Fault: fault.FailBefore}
		},
		"the search of an ancestor fails": func(f *groupFixture) fault.Rule {
			ancestor := f.Topic("t").Open[0].ID
			f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "t", Segment: ancestor, Into: 2}))
			return fault.Rule{Op: "get*", Key: record.HeadPK(ancestor), Fault: fault.FailBefore}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
				f.split()
				time.Sleep(time.Hour) // so that producers need not search the first segment
				f.startGrouping(testsys.WithFaults(fault.NewPlan(fault.Options{}, failing(f))))
				merge(f)
				requests := requestShape{producers: true, messages: 8, keys: 8}.requests("m", 2)
				f.together(requests...)
				f.wantStored(requests, []outcome{{Result: f.mustProduce(requests[0])}, {Result: f.mustProduce(requests[1])}})
			})
		})
	}
}

func TestGroupsKeepHeadsSmall(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
		for round := range 12 {
			f.together(requestShape{producers: true}.requests(fmt.Sprint(round, "-"), record.MaxAppendMembers)...)
			head, err := f.Produce.Log.Head(f.t.Context(), f.Topic("t").Open[0].ID)
			f.Must(err)
			if len(head.Producers) > queue.MaxHeadProducers/2 {
				f.t.Fatalf("the head has %d producers after group %d", len(head.Producers), round)
			}
		}
	})
}

func TestConsumersOfTheSameProcessDoNotReadAGroupBack(t *testing.T) {
	withGroups(t, system.Deps{Profile: system.Embedded()}, topics.Config{}, func(f *groupFixture) {
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		f.grouping.Topic("t")
		f.together(requestShape{bytes: 4000}.requests("m", 50)...)
		f.WantOps("a claim of the group", "get 1, get head 1, take 1", func() {
			if got := f.grouping.Claim("t", "s", 100).Deliveries; len(got) != 1 || got[0].Count != 50 {
				f.t.Errorf("got %d deliveries, want one of 50 messages", len(got))
			}
		})
	})
}

func TestConsumersOfTheSameProcessDoNotReadAnObjectBack(t *testing.T) {
	withGroups(t, system.Deps{Profile: system.Embedded()}, topics.Config{}, func(f *groupFixture) {
		f.Subscribe("t", "s", topics.SubscriptionConfig{})
		f.grouping.Topic("t")
		enc := batch.NewEncoder(batch.Options{})
		if err := enc.Add(&batch.Record{Body: make([]byte, 200_000)}); err != nil {
			f.t.Fatal(err)
		}
		data, err := enc.Finish(nil, [batch.NonceSize]byte{1})
		if err != nil {
			f.t.Fatal(err)
		}
		if _, err := f.grouping.Produce.ProduceBatch(f.t.Context(), produce.BatchRequest{Topic: "t", Data: data}); err != nil {
			f.t.Fatal(err)
		}
		want := slices.Clone(data)
		clear(data) // the transport reuses its buffer
		f.WantOps("a claim of the batch", "get 1, get head 1, take 1", func() {
			if got := f.grouping.Claim("t", "s", 100).Deliveries; len(got) != 1 || !slices.Equal(got[0].Data, want) {
				f.t.Errorf("got %d deliveries, want one with the bytes that were produced", len(got))
			}
		})
	})
}

// Whichever store call of a group fails, a message that was reported as stored is there, one that was reported as failed
// is not, and the retry of a producer stores nothing twice.
func TestGroupSurvivesEveryFault(t *testing.T) {
	for name, c := range map[string]struct {
		profile system.Profile
		bytes   int
	}{
		"payload record":  {system.Lambda(), 10},
		"object":          {system.Lambda(), 9000},
		"one transaction": {system.PostgreSQL(), 10},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				withGroups(t, system.Deps{Profile: c.profile}, topics.Config{MinSegments: 2}, func(f *groupFixture) {
					plain, producers := requestShape{keys: 4, bytes: c.bytes}.requests("plain", 4), producerRequests()
					f.startGrouping(testsys.WithFaults(plan))
					got := f.together(slices.Concat(plain, producers)...)
					crashed := plan.Crashed()
					plan.Heal()
					var retried []outcome
					for _, req := range producers {
						retried = append(retried, outcome{Result: f.mustProduce(req)})
					}
					plan.Release()

					stored, copies := f.bodies("t"), make(map[string]int)
					for _, body := range stored {
						copies[body]++
						if copies[body] > 1 {
							f.t.Errorf("%.20q is stored twice", body)
						}
					}
					for i, req := range slices.Concat(plain, producers) {
						// A crashed process tells its callers nothing, and a producer's message may stem from its retry.
						checkOutcome(f.t, req, got[i], stored, copies, !crashed && i < len(plain))
					}
					for i, req := range producers {
						for pos, id := range ids(retried[i].Result) {
							if stored[id] != string(req.Messages[pos].Body) {
								f.t.Errorf("the retry of request %d got %s for message %d, which is %q", i, id, pos, stored[id])
							}
						}
					}
				})
			}, append(fault.DefaultFaults(), fault.Late, fault.Repeat, fault.Throttle)...)
		})
	}
}

// checkOutcome compares what a request's first attempt was told with what is stored.
func checkOutcome(t *testing.T, req produce.Request, got outcome, stored map[string]string, copies map[string]int, errorsHold bool) {
	t.Helper()
	if got.err != nil {
		got.Runs = []produce.Run{{Count: len(req.Messages), Err: got.err}}
	}
	for _, run := range got.Runs {
		for n := range run.Count {
			body := string(req.Messages[run.First+n].Body)
			id := queue.MessageID{Segment: run.ID.Segment, Offset: run.ID.Offset + queue.Offset(n)}
			if run.Err == nil && stored[id.String()] != body {
				t.Errorf("%.20q was reported at %s, which has %.20q", body, id, stored[id.String()])
			} else if run.Err != nil && errorsHold && !queue.Is(run.Err, queue.KindOutcomeUnknown) && copies[body] > 0 {
				t.Errorf("%.20q is stored although it failed with %v", body, run.Err)
			}
		}
	}
}
