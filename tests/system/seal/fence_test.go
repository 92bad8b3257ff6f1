package seal_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func withToken(token string) produce.Request {
	req := keyed(8, 0)
	req.Fence = token
	return req
}

func current(err error) queue.Current {
	if e, ok := errors.AsType[*queue.Error](err); ok && e.Current != nil && !queue.Retryable(err) {
		return *e.Current
	}
	return queue.Current{}
}

func TestFence(t *testing.T) {
	run(t, func(ctx context.Context, r *rig) {
		r.create("t", 1)
		before := ""
		for i, token := range []string{"secret-a", "secret-b", "", "secret-a"} {
			loser := r.cached("t")
			winner, produced := r.counted("t")
			p, calls := r.counted("t")
			_, err := r.Topics.Fence(ctx, "t", token, new("wrong"))
			r.code(err, queue.CodeFenced)
			r.equal("epoch in the refusal", current(err).Epoch, i)
			r.equal("epoch", must(p.Topics.Fence(ctx, "t", token, &before)), i+1)
			calls("2 get, 1 put topic, 2 query, 1 raise gate, 1 transact")
			r.equal("epoch of a retry", must(p.Topics.Fence(ctx, "t", token, &before)), i+1)
			r.equal("epoch for the loser", current(r.refused(loser, withToken(before), queue.CodeFenced)).Epoch, i+1)
			must(r.send(winner, withToken(token)))
			produced("1 append, 1 get, 1 query")
			must(r.send(winner, withToken(token)))
			produced("1 append")
			before = token
		}
		for _, item := range r.records.All() {
			r.equal("a token is stored", strings.Contains(string(must(record.Encode(nil, &item))), "secret"), false)
		}
		delayed := keyed(1, time.Minute)
		delayed.Fence = before
		_, err := r.send(r.System, delayed)
		r.code(err, queue.CodeInvalidArgument)
		r.seal()
		_ = r.refused(r.System, withToken(before), queue.CodeTopicSealed)
		_, err = r.Topics.Fence(ctx, "t", "c", nil)
		r.code(err, queue.CodeTopicSealed)
		r.ended(64)
	})
}

// gated checks that no open head takes appends from before the topic's fence.
func (r *rig) gated(epoch int) {
	r.t.Helper()
	st := r.status("t")
	r.equal("epoch and pending step", []any{st.Topic.FenceEpoch, st.Topic.Pending}, []any{epoch, ""})
	for _, h := range must(r.Topics.Heads(r.t.Context(), st.Map, st.Open)) {
		r.equal("gate", h.FenceEpoch, epoch)
	}
}

func TestFenceSurvivesEachFault(t *testing.T) {
	for _, retry := range []bool{true, false} {
		eachFault(t, func(ctx context.Context, r *rig, plan *fault.Plan) {
			r.create("t", 2)
			switch _, err := r.process(plan).Topics.Fence(ctx, "t", "a", new("")); {
			case err == nil:
			case retry || !r.status("t").Topic.Fenced():
				r.equal("epoch", must(r.Topics.Fence(ctx, "t", "a", new(""))), 1)
			default:
				r.backstop(time.Minute)
			}
			r.gated(1)
			r.fence("b")
			plan.Release()
			r.gated(2)
		})
	}
}

func TestFenceAgainstSplitAndFence(t *testing.T) {
	eachRace(t, func(ctx context.Context, r *rig, slow overtaken) {
		seg := r.create("t", 1)[0]
		must(slow(func() { r.code(r.split(r.System, seg), "") }).Topics.Fence(ctx, "t", "a", nil))
		r.gated(1)
	})
	// The other one stops halfway, and must not be taken for complete.
	eachRace(t, func(ctx context.Context, r *rig, slow overtaken) {
		r.create("t", 1)
		other := sync.OnceFunc(func() {
			_, _ = r.process(fault.NewPlan(fault.Options{}, fault.Rule{Op: "raise gate", Fault: fault.CrashBefore})).Topics.Fence(ctx, "t", "b", nil)
		})
		must(slow(other).Topics.Fence(ctx, "t", "a", nil))
		other()
		r.backstop(time.Minute)
		r.gated(2)
	})
}

func TestDeadLettersWaitForAFenceToBeLifted(t *testing.T) {
	run(t, func(ctx context.Context, r *rig) {
		r.create("t", 1)
		r.create("dead", 1)
		r.subscribe("s", "dead")
		r.sent(keyed(1, 0))
		old := r.cached("dead")
		must(r.Topics.Fence(ctx, "dead", "a", nil))
		r.code(must(old.Consume.Release(ctx, "t", "s", receipts(r.claim(old, 0)), consume.ReleaseOptions{}))[0], "")
		r.equal("dead letters", r.status("dead").Messages, 0)
		must(r.Topics.Fence(ctx, "dead", "", nil))
		time.Sleep(2 * time.Minute)
		r.claim(old, 0)
		r.equal("dead letters", r.status("dead").Messages, 1)
	})
}
