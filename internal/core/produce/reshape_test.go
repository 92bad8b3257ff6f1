package produce_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// These tests exceed one limit of a group or a request, so that it needs several head updates, while another process
// splits or merges the segments that the producing process has cached.

// reshape is a change of the topic's segments.
type reshape struct {
	name string
	// twoSegments says that the topic has two open segments before the change, instead of one.
	twoSegments bool
	// midway delays the change until the producing process has made its first append.
	midway bool
	apply  func(*groupFixture)
}

func reshapes() []reshape {
	return []reshape{
		{name: "split", apply: (*groupFixture).split},
		{name: "split after the first append", midway: true, apply: (*groupFixture).split},
		{name: "split of one of two segments", twoSegments: true, apply: (*groupFixture).splitFirstSegment},
		{name: "merge", twoSegments: true, apply: (*groupFixture).mergeOpenSegments},
	}
}

func (f *groupFixture) splitFirstSegment() {
	f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID, Into: 2}))
}

func (f *groupFixture) mergeOpenSegments() {
	req := scale.MergeRequest{Topic: "t"}
	for _, seg := range f.Topic("t").Open {
		req.Segments = append(req.Segments, seg.ID)
	}
	f.Must(f.Scale.Merge(f.t.Context(), req))
}

// prepareSegments creates the segments that r changes, and starts a grouping process that has them in its cache.
func (f *groupFixture) prepareSegments(r reshape, options ...testsys.Option) {
	if r.twoSegments {
		f.split()
		time.Sleep(time.Hour) // so that producers need not search the first segment
	}
	f.startGrouping(options...)
}

// onStaleMap runs send, which must produce through f.grouping, with a segment map that r makes stale.
func (f *groupFixture) onStaleMap(r reshape, send func()) {
	f.t.Helper()
	if r.midway {
		change := fault.Options{Before: func(context.Context) { r.apply(f) }}
		plan := fault.NewPlan(change, fault.Rule{Op: "append", Nth: 2, Fault: fault.Delay})
		f.prepareSegments(r, testsys.WithFaults(plan))
		send()
		if len(plan.Fired()) != 1 {
			f.t.Fatal("one append was enough, so the test has not exceeded the limit")
		}
		return
	}
	f.prepareSegments(r)
	r.apply(f)
	cached, err := f.grouping.Catalog.Open(f.t.Context(), "t")
	f.Must(err)
	if cached.Topic.Epoch == f.Topic("t").Topic.Epoch {
		f.t.Fatal("the producing process already has the new segment map")
	}
	send()
}

// resendThrottled repeats the requests that were throttled, as a client would. The members of a large group that has
// met a sealed segment all append at once, and some may find the tail of a head full on every attempt.
func (f *groupFixture) resendThrottled(requests []produce.Request, outcomes []outcome) {
	throttled := func(run produce.Run) bool { return queue.Is(run.Err, queue.KindThrottled) }
	for i, o := range outcomes {
		if slices.ContainsFunc(o.Runs, throttled) {
			outcomes[i] = outcome{Result: f.mustProduce(requests[i])}
		}
	}
}

// wantSameIDsOnRetry repeats requests of producers as one group of a new process, and checks that nothing new is stored.
func (f *groupFixture) wantSameIDsOnRetry(requests []produce.Request, first []outcome) {
	f.t.Helper()
	f.startGrouping()
	retried := f.together(requests...)
	for i := range requests {
		if got, want := ids(retried[i].Result), ids(first[i].Result); !slices.Equal(got, want) {
			f.t.Fatalf("the retry of request %d got %v, %v; want %v", i, got, retried[i].err, want)
		}
	}
	f.wantStored(requests, retried)
}

// groupLimit is a number of concurrent requests that together exceed a limit.
type groupLimit struct {
	name  string
	deps  system.Deps
	shape requestShape
	count int
}

// testGroupLimits combines each limit with each reshape, and checks that every message is stored exactly once.
func testGroupLimits(t *testing.T, limits []groupLimit) {
	for _, limit := range limits {
		for _, r := range reshapes() {
			t.Run(limit.name+"/"+r.name, func(t *testing.T) {
				withGroups(t, limit.deps, topics.Config{}, func(f *groupFixture) {
					requests := limit.shape.requests("m", limit.count)
					var outcomes []outcome
					f.onStaleMap(r, func() { outcomes = f.together(requests...) })
					f.resendThrottled(requests, outcomes)
					f.wantStored(requests, outcomes)
					if limit.shape.producers {
						f.wantSameIDsOnRetry(requests, outcomes)
					}
				})
			})
		}
	}
}

func TestGroupBeyondALimitOfAHeadUpdateFollowsAReshape(t *testing.T) {
	testGroupLimits(t, []groupLimit{
		// The first case has enough producers to exceed the limit in at least one of two segments.
		{"producers", system.Deps{}, requestShape{producers: true}, 2*record.MaxAppendMembers + 12},
		{"producers with an object", system.Deps{}, requestShape{producers: true, bytes: 2000}, record.MaxAppendMembers + 6},
		{"producers with compression", system.Deps{Profile: system.Lambda()}, requestShape{producers: true, bytes: 500}, record.MaxAppendMembers + 6},
		{"producers with refs of their own", system.Deps{}, requestShape{producers: true, messages: 4, keys: 8}, queue.MaxCommitRefs + 4},
	})
}

func TestGroupBeyondALimitOfItsObjectFollowsAReshape(t *testing.T) {
	paced := system.Deps{Profile: system.Profile{}.WithCommitInterval(100 * time.Millisecond)}
	testGroupLimits(t, []groupLimit{
		{"messages", paced, requestShape{messages: 1000, keys: 8}, queue.MaxBatchRecords/1000 + 2},
		{"bytes", paced, requestShape{keys: 8, bytes: 900_000}, 6}, // a group holds 4 MiB
	})
}

func TestGroupBeyondALimitOfRequestsFollowsAReshape_Slow(t *testing.T) {
	testGroupLimits(t, []groupLimit{{"requests", system.Deps{}, requestShape{keys: 8}, 1002}}) // a group holds 1000
}

// uploadMessages uploads n bodies with four different keys. It returns their references, and the same messages as a
// request for wantStored.
func (f *groupFixture) uploadMessages(n, headerBytes int) ([]produce.Reference, produce.Request) {
	sent := produce.Request{Messages: messages(n, "upload", 4)}
	var references []produce.Reference
	for _, m := range sent.Messages {
		expected := blob.Expected{Size: int64(len(m.Body))}
		uploads, err := f.Produce.Uploads(f.t.Context(), "t", []blob.Expected{expected})
		f.Must(err)
		f.Must(f.Objects.Put(f.t.Context(), uploads[0].Object, strings.NewReader(string(m.Body)), expected))
		headers := map[string]string{"padding": strings.Repeat("x", headerBytes)}
		references = append(references, produce.Reference{Object: uploads[0].Object, Key: m.Key, Headers: headers})
	}
	return references, sent
}

// wantKeyOrder checks that a consumer would get the messages of each key in the order of the request.
func (f *groupFixture) wantKeyOrder(req produce.Request, result produce.Result) {
	f.t.Helper()
	epochs := make(map[queue.SegmentID]queue.Epoch)
	for _, seg := range f.Topic("t").Segments {
		epochs[seg.ID] = seg.Epoch
	}
	last := make(map[string]queue.MessageID)
	for _, run := range result.Runs {
		for n := range run.Count {
			key := string(req.Messages[run.First+n].Key)
			id := queue.MessageID{Segment: run.ID.Segment, Offset: run.ID.Offset + queue.Offset(n)}
			previous, ok := last[key]
			if ok && cmp.Or(cmp.Compare(epochs[id.Segment], epochs[previous.Segment]), cmp.Compare(id.Offset, previous.Offset)) <= 0 {
				f.t.Errorf("%q: message %d is at %s, before its predecessor at %s", key, run.First+n, id, previous)
			}
			last[key] = id
		}
	}
}

func TestRequestBeyondALimitFollowsAReshape(t *testing.T) {
	const largeHeader = 15 << 10
	for _, limit := range []struct {
		name                    string
		references, headerBytes int
	}{
		// Each case has enough references to exceed the limit in at least one of two segments.
		{"refs of a head update", 2*queue.MaxCommitRefs + 8, 1},
		{"ref bytes of a head update", 2*queue.MaxCommitRefBytes/largeHeader + 3, largeHeader},
	} {
		for guard, idempotency := range map[string]produce.Idempotency{
			"no idempotency":  {},
			"producer":        {ProducerID: "p", Sequence: 1},
			"Idempotency-Key": {IdempotencyKey: "k", BodyHash: "hash"},
		} {
			for _, r := range reshapes() {
				t.Run(limit.name+"/"+guard+"/"+r.name, func(t *testing.T) {
					withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
						req := produce.ReferencesRequest{Topic: "t", Idempotency: idempotency}
						var sent produce.Request
						var first, retry outcome
						f.onStaleMap(r, func() {
							req.References, sent = f.uploadMessages(limit.references, limit.headerBytes)
							first.Result, first.err = f.grouping.Produce.References(f.t.Context(), req)
						})
						f.wantStored([]produce.Request{sent}, []outcome{first})
						f.wantKeyOrder(sent, first.Result)
						if idempotency != (produce.Idempotency{}) {
							retry.Result, retry.err = f.newProducer().References(f.t.Context(), req)
							f.wantStored([]produce.Request{sent}, []outcome{retry})
						}
					})
				})
			}
		}
	}
}

// The heads of the new segments know nothing of the first attempt, so a retry must search the sealed segments for as long
// as a producer may retry.
func TestGroupRecognizesARetryLongAfterAReshape(t *testing.T) {
	for _, r := range slices.DeleteFunc(reshapes(), func(r reshape) bool { return r.midway }) {
		for _, pause := range []time.Duration{0, queue.ClockSlack + time.Second, queue.ProducerWindow - time.Second} {
			t.Run(fmt.Sprintf("%s/%v later", r.name, pause), func(t *testing.T) {
				withGroups(t, system.Deps{}, topics.Config{}, func(f *groupFixture) {
					f.prepareSegments(r)
					requests := producerRequests()
					first := f.together(requests...)
					r.apply(f)
					time.Sleep(pause)
					f.wantSameIDsOnRetry(requests, first)
				})
			})
		}
	}
}
