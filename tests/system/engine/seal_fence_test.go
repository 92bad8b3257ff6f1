package engine

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func withToken(token string) produce.Request {
	req := keyed(8, 0)
	req.Fence = token
	return req
}

func currentState(err error) queue.Current {
	if e, ok := errors.AsType[*queue.Error](err); ok && e.Current != nil && !queue.Retryable(err) {
		return *e.Current
	}
	return queue.Current{}
}

func TestFenceRejectsOtherTokens(t *testing.T) {
	withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
		fx.create("t", 1)
		before := ""
		for i, token := range []string{"secret-a", "secret-b", "", "secret-a"} {
			loser := fx.cachedProcess("t")
			winner, produced := fx.countedProcess("t")
			p, wantCalls := fx.countedProcess("t")
			_, err := fx.Topics.Fence(ctx, "t", token, new("wrong"))
			fx.wantCode(err, queue.CodeFenced)
			fx.wantEqual("epoch in the error", currentState(err).Epoch, i)
			fx.wantEqual("epoch", must(p.Topics.Fence(ctx, "t", token, &before)), i+1)
			wantCalls("2 get, 1 put topic, 2 query, 1 raise gate, 1 transact")
			fx.wantEqual("epoch of a retry", must(p.Topics.Fence(ctx, "t", token, &before)), i+1)
			fx.wantEqual("epoch for the loser", currentState(fx.wantRejected(loser, withToken(before), queue.CodeFenced)).Epoch, i+1)
			must(fx.send(winner, withToken(token)))
			produced("1 append, 1 get, 1 query")
			must(fx.send(winner, withToken(token)))
			produced("1 append")
			before = token
		}
		for _, item := range fx.Records.All() {
			fx.wantEqual("a token is stored", strings.Contains(string(must(record.Encode(nil, &item))), "secret"), false)
		}
		delayed := keyed(1, time.Minute)
		delayed.Fence = before
		_, err := fx.send(fx.Process, delayed)
		fx.wantCode(err, queue.CodeInvalidArgument)
		fx.seal()
		_ = fx.wantRejected(fx.Process, withToken(before), queue.CodeTopicSealed)
		_, err = fx.Topics.Fence(ctx, "t", "c", nil)
		fx.wantCode(err, queue.CodeTopicSealed)
		fx.wantSealed(64)
	})
}

// wantFenceEpoch checks that the topic and all of its open heads have the fence epoch, so that no head accepts older
// appends.
func (fx *sealFixture) wantFenceEpoch(epoch int) {
	fx.T.Helper()
	st := fx.Status("t")
	fx.wantEqual("epoch and pending step", []any{st.Topic.FenceEpoch, st.Topic.Pending}, []any{epoch, ""})
	for _, h := range must(fx.Catalog.Heads(fx.T.Context(), st.Map, st.Open)) {
		fx.wantEqual("fence epoch of a head", h.FenceEpoch, epoch)
	}
}

func TestFenceSurvivesEachFault(t *testing.T) {
	for _, retry := range []bool{true, false} {
		eachFault(t, func(ctx context.Context, fx *sealFixture, plan *fault.Plan) {
			fx.create("t", 2)
			switch _, err := fx.processWith(plan).Topics.Fence(ctx, "t", "a", new("")); {
			case err == nil:
			case retry || !fx.Status("t").Topic.Fenced():
				fx.wantEqual("epoch", must(fx.Topics.Fence(ctx, "t", "a", new(""))), 1)
			default:
				fx.promoteAfter(time.Minute)
			}
			fx.wantFenceEpoch(1)
			fx.fence("b")
			plan.Release()
			fx.wantFenceEpoch(2)
		})
	}
}

func TestFenceRacesWithSplitAndFence(t *testing.T) {
	eachRace(t, func(ctx context.Context, fx *sealFixture, slow pausingProcess) {
		seg := fx.create("t", 1)[0]
		must(slow(func() { fx.wantCode(fx.split(fx.Process, seg), "") }).Topics.Fence(ctx, "t", "a", nil))
		fx.wantFenceEpoch(1)
	})
	// The competing fence crashes halfway, and must not be mistaken for complete.
	eachRace(t, func(ctx context.Context, fx *sealFixture, slow pausingProcess) {
		fx.create("t", 1)
		other := sync.OnceFunc(func() {
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "raise gate", Fault: fault.CrashBefore})
			_, _ = fx.processWith(plan).Topics.Fence(ctx, "t", "b", nil)
		})
		must(slow(other).Topics.Fence(ctx, "t", "a", nil))
		other()
		fx.promoteAfter(time.Minute)
		fx.wantFenceEpoch(2)
	})
}

func TestDeadLettersWaitForAFenceToBeLifted(t *testing.T) {
	withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
		fx.create("t", 1)
		fx.create("dead", 1)
		fx.subscribe("s", "dead")
		fx.mustSend(keyed(1, 0))
		old := fx.cachedProcess("dead")
		must(fx.Topics.Fence(ctx, "dead", "a", nil))
		fx.wantCode(must(old.Consume.Release(ctx, "t", "s", testsys.Receipts(fx.claim(old, 0)), consume.ReleaseOptions{}))[0], "")
		fx.wantEqual("dead letters", fx.Status("dead").Messages, 0)
		must(fx.Topics.Fence(ctx, "dead", "", nil))
		time.Sleep(2 * time.Minute)
		fx.claim(old, 0)
		fx.wantEqual("dead letters", fx.Status("dead").Messages, 1)
	})
}
