package consume_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

var errNoResponse = errors.New("no response")

// fixedRouter assigns all segments to another server.
type fixedRouter struct {
	serve           ownership.Handler
	calls, observed atomic.Int64
}

func (*fixedRouter) Route(*record.Segment) ownership.Route { return ownership.Route{Remote: "owner"} }
func (r *fixedRouter) Observe(*record.Segment)             { r.observed.Add(1) }

func (r *fixedRouter) Call(ctx context.Context, _ ownership.ServerID, method ownership.Method, request []byte) ([]byte, error) {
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
