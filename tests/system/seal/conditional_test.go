package seal_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

type offsets = map[queue.SegmentID]queue.Offset

// ends are the next offsets of the open segments.
func (r *rig) ends() offsets {
	out := make(offsets)
	for _, h := range must(r.Topics.Heads(r.t.Context(), r.status("t").Map, r.status("t").Open)) {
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
	run(t, func(_ context.Context, r *rig) {
		segs := r.create("t", 2)
		p, calls := r.counted("t")
		for i := range queue.Offset(8) { // without a key they go where they are expected
			must(r.send(p, produce.Request{Topic: "t", Messages: make([]produce.Message, 1), ExpectedOffset: offsets{segs[1].ID: i}}))
			calls("1 append")
		}
		must(r.send(p, expecting(8, r.ends())))
		calls("1 put payload, 1 transact")
		for _, seg := range segs {
			for _, n := range []int{1, 8} { // one goes to the other segment at times
				at := r.ends()
				at[seg.ID]--
				r.equal("current", current(r.refused(p, expecting(n, at), queue.CodeOffsetMismatch)).Offsets, r.ends())
			}
		}
		_ = r.refused(p, expecting(8, offsets{segs[0].ID: r.ends()[segs[0].ID]}), queue.CodeInvalidArgument)
		_ = r.refused(p, expecting(1, offsets{r.create("other", 1)[0].ID: 0}), queue.CodeSegmentNotFound)
		req := expecting(8, r.ends())
		req.Messages[7].Delay = time.Second
		_ = r.refused(p, req, queue.CodeInvalidArgument)

		req = expecting(8, r.ends())
		old := r.cached("t")
		r.code(r.split(r.System, segs[0]), "")
		r.equal("current after a split", current(r.refused(p, req, queue.CodeOffsetMismatch)).Offsets, r.ends())
		must(r.send(old, expecting(8, r.ends())))
		r.fence("a")
		_ = r.refused(old, expecting(8, r.ends()), queue.CodeFenced)
		r.equal("messages", r.status("t").Messages, 24)
	})
}

func TestBatchesAndReferencesTakeConditions(t *testing.T) {
	run(t, func(ctx context.Context, r *rig) {
		seg := r.create("t", 1)[0]
		r.fence("a")
		enc := batch.NewEncoder(batch.Options{})
		r.code(enc.Add(&batch.Record{Body: []byte("x")}), "")
		data := must(enc.Finish(nil, [16]byte{1}))
		upload := blob.PrefixUploads + string(seg.Topic) + "/" + r.ids.ID()
		must(r.objects.Put(ctx, upload, strings.NewReader("x"), blob.Expected{Size: 1}))
		for _, try := range []struct {
			token string
			want  queue.Code
		}{{"b", queue.CodeFenced}, {"a", ""}, {"a", queue.CodeOffsetMismatch}} {
			_, err := r.Produce.ProduceBatch(ctx, produce.BatchRequest{Topic: "t", Data: data, Fence: try.token, ExpectedOffset: offsets{seg.ID: 0}})
			r.code(err, try.want)
			_, err = r.Produce.References(ctx, produce.ReferencesRequest{
				Topic: "t", References: []produce.Reference{{Object: upload}}, Fence: try.token, ExpectedOffset: offsets{seg.ID: 1},
			})
			r.code(err, try.want)
		}
	})
}

func TestConditionalSurvivesEachFault(t *testing.T) {
	for name, guard := range guards() {
		for _, segments := range []int{1, 2} {
			t.Run(fmt.Sprint(name, " ", segments), func(t *testing.T) {
				eachFault(t, func(_ context.Context, r *rig, plan *fault.Plan) {
					segs := r.create("t", segments)
					req := expecting(8, r.ends())
					req.Idempotency = guard
					first, err := r.send(r.process(plan), req)
					if plan.Release(); !plan.Crashed() && !queue.Is(err, queue.KindOutcomeUnknown) {
						r.code(err, "", queue.CodeUnavailable)
						r.equal("stored", r.status("t").Messages, len(first))
					}
					time.Sleep(queue.CommitTimeout)
					second, err := r.send(r.System, req)
					if name == "none" {
						r.code(err, "", queue.CodeOffsetMismatch)
					} else {
						r.code(err, "")
						r.equal("the first answer again", first == nil || slices.Equal(first, second), true)
						r.code(r.split(r.System, segs[0]), "")
						r.equal("after a split", r.sent(req), second)
					}
					r.equal("messages", r.status("t").Messages, 8)
				})
			})
		}
	}
}

func TestOneOfTwoConditionalCallsWins(t *testing.T) {
	eachRace(t, func(_ context.Context, r *rig, slow overtaken) {
		r.create("t", 2)
		at, won := r.ends(), 0
		ids, err := r.send(slow(func() { won = len(r.sent(expecting(1, at))) }), expecting(8, at))
		r.code(err, []queue.Code{"", queue.CodeOffsetMismatch}[won])
		r.equal("messages", r.status("t").Messages, won+len(ids))
	})
}

// A lost request may still meet its offset, so the caller must not be told that nothing was appended.
func TestLostRequestAheadOfTheSegment(t *testing.T) {
	run(t, func(_ context.Context, r *rig) {
		seg := r.create("t", 1)[0]
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: fault.Late})
		_ = r.refused(r.process(plan), expecting(1, offsets{seg.ID: 1}), queue.CodeOutcomeUnknown)
	})
}

func TestConditionalWithProducersThatLeftTheHead(t *testing.T) {
	run(t, func(_ context.Context, r *rig) {
		r.create("t", 2)
		var reqs []produce.Request
		var answers [][]string
		for i := range queue.RollRefs + 4 {
			req := expecting(8, r.ends())
			req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprint("p", i), Sequence: 1}
			reqs, answers = append(reqs, req), append(answers, r.sent(req))
		}
		for i, req := range reqs {
			r.equal("retry", r.sent(req), answers[i])
			req.ExpectedOffset = r.ends()
			r.equal("retry with new offsets", r.sent(req), answers[i])
		}
	})
}
