package hotpath

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// path is one kind of request. prepare returns the steps that make it repeatedly.
type path struct {
	name     string
	segments int
	prepare  func(testing.TB, *fixture) steps
}

// steps are one iteration. Only call is measured; before and after may be nil.
type steps struct {
	before, call, after func()
}

func paths() []path {
	return []path{
		{"produce-one", 1, producesJSON(1, "text", false)},
		{"produce-100", 1, producesJSON(batchSize, "text", false)},
		{"produce-100-base64", 1, producesJSON(batchSize, "base64", false)},
		{"produce-100-keyed", 4, producesJSON(batchSize, "text", true)},
		{"produce-batch", 1, producesBatch},
		{"produce-batch-keyed", 4, producesBatch},
		{"claim-100", 1, claimsJSON},
		{"claim-100-binary", 1, claimsBinary},
		{"ack-100", 1, acks},
		{"service-produce-one", 1, serviceProduces(1)},
		{"service-produce-100", 1, serviceProduces(batchSize)},
		{"service-produce-idempotent", 1, serviceProducesIdempotent},
		{"service-claim-100", 1, serviceClaims},
		{"service-ack-100", 1, serviceAcks},
	}
}

func producesJSON(n int, form string, keys bool) func(testing.TB, *fixture) steps {
	return func(tb testing.TB, fx *fixture) steps {
		c := fx.request(tb, "POST", messages, jsonBody(tb, n, form, keys), "Content-Type", wire.MediaTypeJSON)
		return steps{call: func() { fx.must(tb, c) }}
	}
}

func producesBatch(tb testing.TB, fx *fixture) steps {
	c := fx.request(tb, "POST", messages, fx.encoded(tb, batchSize), "Content-Type", wire.MediaTypeBatch)
	return steps{call: func() { fx.must(tb, c) }}
}

func claimOf(tb testing.TB, fx *fixture, headers ...string) *call {
	return fx.request(tb, "POST", billing+"/claims", fmt.Appendf(nil, `{"max_messages":%d}`, batchSize), headers...)
}

// ackAll acks the claimed messages, so that every claim starts from the same state.
func (fx *fixture) ackAll(tb testing.TB, receipts []queue.Receipt) {
	errs, err := fx.Consume.Ack(tb.Context(), "orders", "billing", receipts)
	if err != nil {
		tb.Fatal(err)
	}
	for _, err := range errs {
		if err != nil {
			tb.Fatal(err)
		}
	}
}

func claimsJSON(tb testing.TB, fx *fixture) steps {
	out := claimOf(tb, fx)
	return steps{before: producesBatch(tb, fx).call, call: func() { fx.must(tb, out) }, after: func() {
		receipts := make([]queue.Receipt, 0, batchSize)
		for _, text := range fx.receipts(tb) {
			receipt, err := queue.ParseReceipt(text)
			if err != nil {
				tb.Fatal(err)
			}
			receipts = append(receipts, receipt)
		}
		fx.ackAll(tb, receipts)
	}}
}

func claimsBinary(tb testing.TB, fx *fixture) steps {
	out := claimOf(tb, fx, "Accept", wire.MediaTypeBatch)
	return steps{before: producesBatch(tb, fx).call, call: func() { fx.must(tb, out) }, after: func() {
		frame, err := wire.NewFrameReader(&fx.out.body).Next()
		if err != nil || frame.Count != batchSize {
			tb.Fatalf("got frame %+v, %v; want %d messages", frame, err, batchSize)
		}
		fx.ackAll(tb, []queue.Receipt{frame.Receipt()})
	}}
}

func acks(tb testing.TB, fx *fixture) steps {
	in, out := producesBatch(tb, fx).call, claimOf(tb, fx)
	var ack *call
	return steps{
		before: func() {
			in()
			fx.must(tb, out)
			body, err := json.Marshal(wire.ReceiptsRequest{Receipts: fx.receipts(tb)})
			if err != nil {
				tb.Fatal(err)
			}
			ack = fx.request(tb, "POST", billing+"/ack", body)
		},
		call: func() { fx.must(tb, ack) },
	}
}

func serviceProduces(n int) func(testing.TB, *fixture) steps {
	return func(tb testing.TB, fx *fixture) steps {
		req := produce.Request{Topic: "orders", Messages: make([]produce.Message, n)}
		for i := range req.Messages {
			req.Messages[i].Body = []byte(body(i))
		}
		return steps{call: func() {
			result, err := fx.Produce.Produce(tb.Context(), req)
			if err != nil || result.Runs[0].Err != nil {
				tb.Fatalf("Produce = %+v, %v", result, err)
			}
		}}
	}
}

// claim claims one batch through the engine, without HTTP.
func (fx *fixture) claim(tb testing.TB) consume.Claimed {
	got, err := fx.Consume.Claim(tb.Context(), consume.ClaimRequest{Topic: "orders", Subscription: "billing", MaxMessages: batchSize})
	if err != nil || len(got.Deliveries) != 1 || got.Deliveries[0].Count != batchSize {
		tb.Fatalf("got %d deliveries, %v; want one of %d messages", len(got.Deliveries), err, batchSize)
	}
	return got
}

func serviceClaims(tb testing.TB, fx *fixture) steps {
	var got consume.Claimed
	return steps{
		before: producesBatch(tb, fx).call,
		call:   func() { got = fx.claim(tb) },
		after:  func() { fx.ackAll(tb, testsys.Receipts(got)) },
	}
}

func serviceAcks(tb testing.TB, fx *fixture) steps {
	in := producesBatch(tb, fx).call
	receipts := make([]queue.Receipt, batchSize)
	return steps{
		before: func() {
			in()
			all := testsys.Receipts(fx.claim(tb))[0]
			for i := range receipts {
				receipts[i] = all
				receipts[i].Lo += queue.Offset(i)
				receipts[i].Hi = receipts[i].Lo + 1
			}
		},
		call: func() { fx.ackAll(tb, receipts) },
	}
}

// serviceProducesIdempotent is service-produce-one with a producer ID and sequence, as the SDK's Producer sends it. The
// head also tracks 63 other producers.
func serviceProducesIdempotent(tb testing.TB, fx *fixture) steps {
	reqs := make([]produce.Request, 64)
	for i := range reqs {
		reqs[i] = produce.Request{
			Topic: "orders", Messages: []produce.Message{{Body: []byte(body(i))}},
			Idempotency: produce.Idempotency{ProducerID: fmt.Sprintf("producer-%d", i)},
		}
	}
	n := 0
	return steps{call: func() {
		req := &reqs[n%len(reqs)]
		n++
		req.Idempotency.Sequence++
		result, err := fx.Produce.Produce(tb.Context(), *req)
		if err != nil || result.Runs[0].Err != nil {
			tb.Fatalf("Produce = %+v, %v", result, err)
		}
	}}
}
