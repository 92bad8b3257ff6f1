package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

type offsets = map[queue.SegmentID]queue.Offset

// nextOffsets returns the next offset of each open segment.
func (fx *sealFixture) nextOffsets() offsets {
	out := make(offsets)
	for _, h := range must(fx.Catalog.Heads(fx.T.Context(), fx.Status("t").Map, fx.Status("t").Open)) {
		out[h.Segment] = h.Next
	}
	return out
}

func expecting(n int, at offsets) produce.Request {
	req := keyed(n, 0)
	req.ExpectedOffset = at
	return req
}

func TestConditionalAppend(t *testing.T) {
	withSealFixture(t, func(_ context.Context, fx *sealFixture) {
		segs := fx.create("t", 2)
		p, wantCalls := fx.countedProcess("t")
		for i := range queue.Offset(8) { // messages without a key go to the segment with the expected offset
			must(fx.send(p, produce.Request{Topic: "t", Messages: make([]produce.Message, 1), ExpectedOffset: offsets{segs[1].ID: i}}))
			wantCalls("1 append")
		}
		must(fx.send(p, expecting(8, fx.nextOffsets())))
		wantCalls("1 put payload, 1 transact")
		for _, seg := range segs {
			for _, n := range []int{1, 8} { // a single message may be routed to the other segment
				at := fx.nextOffsets()
				at[seg.ID]--
				fx.wantEqual("current", currentState(fx.wantRejected(p, expecting(n, at), queue.CodeOffsetMismatch)).Offsets, fx.nextOffsets())
			}
		}
		_ = fx.wantRejected(p, expecting(8, offsets{segs[0].ID: fx.nextOffsets()[segs[0].ID]}), queue.CodeInvalidArgument)
		_ = fx.wantRejected(p, expecting(1, offsets{fx.create("other", 1)[0].ID: 0}), queue.CodeSegmentNotFound)
		req := expecting(8, fx.nextOffsets())
		req.Messages[7].Delay = time.Second
		_ = fx.wantRejected(p, req, queue.CodeInvalidArgument)

		req = expecting(8, fx.nextOffsets())
		old := fx.cachedProcess("t")
		fx.wantCode(fx.split(fx.Process, segs[0]), "")
		fx.wantEqual("current after a split", currentState(fx.wantRejected(p, req, queue.CodeOffsetMismatch)).Offsets, fx.nextOffsets())
		must(fx.send(old, expecting(8, fx.nextOffsets())))
		fx.fence("a")
		_ = fx.wantRejected(old, expecting(8, fx.nextOffsets()), queue.CodeFenced)
		fx.wantEqual("messages", fx.Status("t").Messages, 24)
	})
}

func TestBatchesAndReferencesHonorConditions(t *testing.T) {
	withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
		seg := fx.create("t", 1)[0]
		fx.fence("a")
		enc := batch.NewEncoder(batch.Options{})
		fx.wantCode(enc.Add(&batch.Record{Body: []byte("x")}), "")
		data := must(enc.Finish(nil, [16]byte{1}))
		upload := blob.PrefixUploads + string(seg.Topic) + "/" + fx.IDs.ID()
		must(fx.Objects.Put(ctx, upload, strings.NewReader("x"), blob.Expected{Size: 1}))
		for _, c := range []struct {
			token string
			want  queue.Code
		}{{"b", queue.CodeFenced}, {"a", ""}, {"a", queue.CodeOffsetMismatch}} {
			_, err := fx.Produce.ProduceBatch(ctx, produce.BatchRequest{Topic: "t", Data: data, Fence: c.token, ExpectedOffset: offsets{seg.ID: 0}})
			fx.wantCode(err, c.want)
			_, err = fx.Produce.References(ctx, produce.ReferencesRequest{
				Topic: "t", References: []produce.Reference{{Object: upload}}, Fence: c.token, ExpectedOffset: offsets{seg.ID: 1},
			})
			fx.wantCode(err, c.want)
		}
	})
}

func TestConditionalAppendSurvivesEachFault(t *testing.T) {
	for name, mode := range idempotencyModes() {
		for _, segments := range []int{1, 2} {
			t.Run(fmt.Sprint(name, " ", segments), func(t *testing.T) {
				eachFault(t, func(_ context.Context, fx *sealFixture, plan *fault.Plan) {
					segs := fx.create("t", segments)
					req := expecting(8, fx.nextOffsets())
					req.Idempotency = mode
					first, err := fx.send(fx.processWith(plan), req)
					plan.Release()
					if !plan.Crashed() && !queue.Is(err, queue.KindOutcomeUnknown) {
						fx.wantCode(err, "", queue.CodeUnavailable)
						fx.wantEqual("stored", fx.Status("t").Messages, len(first))
					}
					time.Sleep(queue.CommitTimeout)
					second, err := fx.send(fx.Process, req)
					if name == "none" {
						fx.wantCode(err, "", queue.CodeOffsetMismatch)
					} else {
						fx.wantCode(err, "")
						fx.wantEqual("the retry returns the first result", first == nil || slices.Equal(first, second), true)
						fx.wantCode(fx.split(fx.Process, segs[0]), "")
						fx.wantEqual("after a split", fx.mustSend(req), second)
					}
					fx.wantEqual("messages", fx.Status("t").Messages, 8)
				})
			})
		}
	}
}

func TestOneOfTwoConditionalAppendsWins(t *testing.T) {
	eachRace(t, func(_ context.Context, fx *sealFixture, slow pausingProcess) {
		fx.create("t", 2)
		at, won := fx.nextOffsets(), 0
		ids, err := fx.send(slow(func() { won = len(fx.mustSend(expecting(1, at))) }), expecting(8, at))
		fx.wantCode(err, []queue.Code{"", queue.CodeOffsetMismatch}[won])
		fx.wantEqual("messages", fx.Status("t").Messages, won+len(ids))
	})
}

// A delayed store request may still arrive when the segment has reached the expected offset, so the caller must not be
// told that nothing was appended.
func TestLostAppendAtAFutureOffsetHasUnknownOutcome(t *testing.T) {
	withSealFixture(t, func(_ context.Context, fx *sealFixture) {
		seg := fx.create("t", 1)[0]
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: fault.Late})
		_ = fx.wantRejected(fx.processWith(plan), expecting(1, offsets{seg.ID: 1}), queue.CodeOutcomeUnknown)
	})
}

func TestConditionalRetryAfterProducerIsEvictedFromHead(t *testing.T) {
	withSealFixture(t, func(_ context.Context, fx *sealFixture) {
		fx.create("t", 2)
		var reqs []produce.Request
		var results [][]string
		for i := range queue.RollRefs + 4 {
			req := expecting(8, fx.nextOffsets())
			req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprint("p", i), Sequence: 1}
			reqs, results = append(reqs, req), append(results, fx.mustSend(req))
		}
		for i, req := range reqs {
			fx.wantEqual("retry", fx.mustSend(req), results[i])
			req.ExpectedOffset = fx.nextOffsets()
			fx.wantEqual("retry with new offsets", fx.mustSend(req), results[i])
		}
	})
}
