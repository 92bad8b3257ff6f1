package consume_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

var errNoResponse = errors.New("no response")

// fixedRouter assigns all topics to another server.
type fixedRouter struct {
	serve           ownership.Handler
	calls, observed atomic.Int64
}

func (*fixedRouter) Owner(queue.TopicID) ownership.ServerID { return "owner" }
func (*fixedRouter) Prefers(*record.Segment) bool           { return false }
func (r *fixedRouter) Observe(*record.Segment)              { r.observed.Add(1) }

func (r *fixedRouter) Call(ctx context.Context, _ ownership.ServerID, method ownership.Method, request []byte, _ time.Duration) ([]byte, error) {
	r.calls.Add(1)
	return r.serve(ctx, method, request)
}

// useSender makes the fixture's service the owner, and replaces it by that of another process.
func useSender(f *consumetest.Fixture) *fixedRouter {
	owner := f.Service
	r := &fixedRouter{serve: func(ctx context.Context, method ownership.Method, request []byte) ([]byte, error) {
		if method == ownership.MethodAck {
			return owner.ServeAck(ctx, request)
		}
		return owner.ServeClaim(ctx, request)
	}}
	f.Deps.Router = r
	f.Restart()
	return r
}

// afterEachCall runs hook once the owner has responded. If hook fails, the response is lost.
func (r *fixedRouter) afterEachCall(hook func() error) {
	serve := r.serve
	r.serve = func(ctx context.Context, method ownership.Method, request []byte) ([]byte, error) {
		response, err := serve(ctx, method, request)
		if err := errors.Join(err, hook(), ctx.Err()); err != nil {
			return nil, err
		}
		return response, nil
	}
}

func TestForwardedClaimAndAckStoreCalls(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], true, consumetest.Bodies("x", "y")...)
	got := f.Claim("a", 1) // the owner caches the batch
	r := useSender(f)
	var acked []error
	s := f.Count(func() { got, acked = ackAndClaim(f, got, consume.ClaimRequest{}) })
	teststore.WantOps(t, "ack and claim", s, "get cursor 1, get head 1, take 1")
	f.WantNoErrors("ack", acked, nil)
	if len(got) != 1 || got[0].Body != "y" {
		t.Fatalf("got %v, want y", got)
	}
	teststore.WantOps(t, "ack", f.Count(func() { f.Ack("a", got) }), "settle 1")
	teststore.WantOps(t, "empty poll", f.Count(func() { f.Claim("a", 1) }), "get cursor 1, get head 1")
	if r.calls.Load() != 3 || r.observed.Load() != 2 {
		t.Errorf("%d calls and %d observed requests, want 3 and 2", r.calls.Load(), r.observed.Load())
	}
}

func TestLostResponseOfTheOwnerHidesNothing(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, false, "b1 a1 a2 a3 b2")
	f.WantClaim("another consumer", 1, "b1")
	useSender(f).afterEachCall(func() error { return errNoResponse })
	for _, want := range []string{"a1 a2", "a3"} {
		got := f.WantClaim("after a lost response", len(strings.Fields(want)), want)
		if got[0].Attempt != 1 {
			t.Errorf("attempt = %d, want 1", got[0].Attempt)
		}
		f.Ack("a", got)
	}
}

// wantFirstDeliveries claims in a new process without a router.
func wantFirstDeliveries(f *consumetest.Fixture, n int) {
	f.T.Helper()
	f.UseBareProcess()
	got := f.Claim("a", 100)
	if len(got) != n || slices.ContainsFunc(got, func(m consumetest.Received) bool { return m.Attempt != 1 }) {
		f.T.Errorf("got %v, want %d first deliveries", got, n)
	}
}

func TestOwnerThatWakesUpLateKeepsNoClaim(t *testing.T) {
	for name, tc := range map[string]struct {
		delay  time.Duration
		writes bool
	}{
		"before its update": {time.Second, false},
		"during its update": {time.Second - time.Millisecond, true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
				m := f.CreateTopic("a", 1, nil)
				owner := f.Service
				var pending []byte
				useSender(f).serve = func(_ context.Context, _ ownership.Method, request []byte) ([]byte, error) {
					pending = request
					return nil, errNoResponse
				}
				f.Claim("a", 2)
				f.Add(m.Open[0], false, consumetest.Numbered(2)...)
				time.Sleep(tc.delay)
				if s := f.Count(func() { f.Must(owner.ServeClaim(t.Context(), pending)) }); s.Ops("take") > 0 != tc.writes {
					t.Errorf("want an update: %v; store calls:\n%v", tc.writes, s)
				}
				wantFirstDeliveries(f, 2)
			})
		})
	}
}

func TestCanceledForwardedClaimIsReverted(t *testing.T) {
	for _, callErr := range []error{nil, errNoResponse} {
		f := consumetest.New(t, consumetest.Options{})
		f.Add(f.CreateTopic("a", 1, nil).Open[0], false, consumetest.Numbered(3)...)
		ctx, cancel := context.WithCancel(t.Context())
		useSender(f).afterEachCall(func() error {
			cancel()
			return callErr
		})
		if _, err := f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub"}); !queue.Is(err, queue.KindCanceled) {
			t.Errorf("got the error %v, want a cancellation", err)
		}
		wantFirstDeliveries(f, 3)
	}
}

func TestForwardedAckErrors(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	f.Add(f.CreateTopic("a", 1, nil).Open[0], false, consumetest.Numbered(3)...)
	r := useSender(f)
	got := f.Claim("a", 3)
	f.Release("a", got[:1], consume.ReleaseOptions{})
	errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(got[:2]))
	f.WantNoErrors("the receipt that is still valid", errs[1:], err)
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)

	ctx, cancel := context.WithCancel(t.Context())
	r.afterEachCall(func() error {
		cancel()
		return errNoResponse
	})
	errs, err = f.Service.Ack(ctx, "a", "sub", consumetest.Receipts(got[2:]))
	if err != nil || !queue.Is(errs[0], queue.KindOutcomeUnknown) {
		t.Errorf("got %v, %v for an ack that was neither confirmed nor repeated; want an unknown outcome", errs, err)
	}
}

func TestSenderCompletesWhatTheOwnerFailsToClaimOrAck(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m, seg := f.CreateOrdered(nil)
		f.AddKeys(seg, false, "a1 a2 a3 a4")
		deps := f.DepsOn(f.Bare, f.Objects)
		deps.Router = useSender(f)
		f.Service = consume.New(deps)
		got, acked := ackAndClaim(f, f.WantClaim("the first", 2, "a1 a2"), consume.ClaimRequest{})
		f.WantNoErrors("ack", acked, nil)
		consumetest.WantOffsets(t, "the rest", got, 2, 3)
		f.Ack("a", got)
		if cur := f.Cursor(m, seg); cur.Committed != 4 {
			t.Errorf("cursor = %+v, want Committed = 4", cur)
		}
	})
}

func TestForwardedFIFOClaimGathersAGroup(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, false, "a1 b1 a2 b2 a3")
	useSender(f)
	got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 4, FIFO: true})
	if order := consumetest.InOrder(t, got.Deliveries); err != nil || order != "a1 a2 a3 b1" {
		t.Errorf("got %q, %v; want a1 a2 a3 b1", order, err)
	}
}

func TestForwardedClaimIsPresignedByTheSender(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.Presigner = nil }})
	f.Add(f.CreateTopic("a", 1, nil).Open[0], true, consumetest.Numbered(2)...)
	f.Deps.Presigner = teststore.Presigner{}
	useSender(f)
	got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", ByReference: true})
	if err != nil || len(got.Deliveries) != 1 || got.Deliveries[0].Presigned == nil {
		t.Errorf("got %+v, %v; want one delivery by reference", got, err)
	}
}

// newSender starts a process that has loaded the topic, and passes its requests to the system's first process.
func newSender(s *testsys.System) *testsys.Process {
	p := s.NewProcess(func(d *system.Deps) { d.Router = &fixedRouter{serve: s.ServeCall} })
	p.Topic("a")
	return p
}

func TestForwardedRequestsShareTheOwnersUpdates(t *testing.T) {
	for _, interval := range []time.Duration{0, 100 * time.Millisecond} {
		testsys.Simulate(t, system.Deps{Profile: system.AWSProcess().WithCommitInterval(interval)}, func(s *testsys.System) {
			const senders = 8
			onward := new(fixedRouter) // the owner believes that a third server owns the topic
			s.CreateTopic("a", topics.Config{})
			s.Subscribe("a", "sub", topics.SubscriptionConfig{})
			s.Send("a", slices.Repeat([]produce.Message{{Body: []byte("m")}}, senders)...)
			s.Restart(testsys.WithMeta(consumetest.SlowWrites{Store: s.Stores.Meta}), func(d *system.Deps) { d.Router = onward })
			calls := s.Count(func() {
				var wg sync.WaitGroup
				for range senders {
					p := newSender(s)
					wg.Go(func() {
						if got := p.Claim("a", "sub", 1); len(got.Deliveries) != 1 {
							s.T.Errorf("got %+v, want one delivery", got)
						}
					})
					time.Sleep(time.Microsecond)
				}
				wg.Wait()
			})
			if calls.Ops("take") != 2 || onward.observed.Load() != 0 {
				s.T.Errorf("interval %v: want 2 updates and no load at the owner; store calls:\n%v", interval, calls)
			}
		})
	}
}

func TestForwardedClaimObeysAChangeThatOneSideHasSeen(t *testing.T) {
	type process = *testsys.Process
	for name, tc := range map[string]struct {
		change func(s *testsys.System, p process)
		want   string
	}{
		"pause topic": {func(s *testsys.System, p process) { s.Must(p.Topics.Pause(s.T.Context(), "a", true)) }, "paused"},
		"pause subscription": {
			func(s *testsys.System, p process) {
				s.Must(p.Topics.PauseSubscription(s.T.Context(), "a", "sub", true))
			}, "paused",
		},
		"purge topic":        {func(s *testsys.System, p process) { s.Must(p.Delay.Purge(s.T.Context(), "a")) }, "[]"},
		"purge subscription": {func(s *testsys.System, p process) { s.Must(p.Backlog.Purge(s.T.Context(), "a", "sub")) }, "[]"},
		"seek": {func(s *testsys.System, p process) {
			s.Must(p.Topics.Seek(s.T.Context(), "a", "sub", topics.Start{Kind: topics.StartEarliest}))
		}, "[0 1]"},
		"seal": {func(s *testsys.System, p process) {
			s.Ack("a", "sub", testsys.Receipts(s.Claim("a", "sub", 1))...)
			s.Must(p.Delay.Seal(s.T.Context(), "a", false))
		}, "end"},
	} {
		for _, side := range []string{"owner", "sender"} {
			t.Run(name+" at the "+side, func(t *testing.T) {
				testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
					s.CreateTopic("a", topics.Config{})
					s.Subscribe("a", "sub", topics.SubscriptionConfig{})
					s.Send("a", produce.Message{Body: []byte("x")}, produce.Message{Body: []byte("y")})
					sender := newSender(s)
					sender.Ack("a", "sub", testsys.Receipts(sender.Claim("a", "sub", 1))...)
					tc.change(s, map[string]process{"owner": s.Process, "sender": sender}[side])

					claimed := sender.Claim("a", "sub", 10)
					got := fmt.Sprint(consumetest.Offsets(consumetest.Messages(s.T, claimed.Deliveries)))
					if claimed.Paused {
						got = "paused"
					} else if claimed.End {
						got = "end"
					}
					if got != tc.want {
						s.T.Errorf("got %s, want %s", got, tc.want)
					}
				})
			})
		}
	}
}

// These types travel under the names of their fields, so a server of another version would ignore a renamed one.
func TestForwardedFieldsKeepTheirNames(t *testing.T) {
	for typ, names := range map[reflect.Type]string{
		reflect.TypeFor[consume.ClaimRequest](): "Topic Subscription Consumer MaxMessages MaxBytes Wait Visibility StayVisible FIFO WaitAtEnd ByReference Ack " +
			"FreeSlots",
		reflect.TypeFor[consume.Claimed](): "Subscription End Paused More Next DeliveryInterval KeyInterval",
		reflect.TypeFor[logview.Run]():     "Segment Loc Lo Hi Bytes Keys Unfiltered",
		reflect.TypeFor[queue.Receipt]():   "Segment Claim Lo Hi",
		reflect.TypeFor[record.Claim]():    "ID Attempt Parts FirstDelivered Reason",
		reflect.TypeFor[record.Part]():     "Lo Hi Expires",
		reflect.TypeFor[record.Retry]():    "Attempts NotBefore Isolate Reason FirstDelivered",
	} {
		for name := range strings.FieldsSeq(names) {
			if _, ok := typ.FieldByName(name); !ok {
				t.Errorf("%v has lost the field %s, which calls between servers use", typ, name)
			}
		}
	}
}

func TestLongPollWaitsAtItsSenderIfTheOwnerHasNoMemory(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], true, consumetest.Bodies("x", "y", "z")...)
	var hasMemory bool
	var asked, released int
	f.Service.AdmitPeerWait = func() (func(), bool) {
		asked++
		return func() { released++ }, hasMemory
	}
	useSender(f)
	for i, wait := range []time.Duration{0, time.Second, time.Second} {
		hasMemory = i == 2
		claimed, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, Wait: wait})
		if err != nil || len(claimed.Deliveries) != 1 || asked != i || released != i/2 {
			t.Errorf("claim %d: got %d deliveries, %v, after %d reservations and %d releases", i, len(claimed.Deliveries), err, asked, released)
		}
	}
}
