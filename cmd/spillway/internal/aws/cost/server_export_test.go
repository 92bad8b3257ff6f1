package cost

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func sleepMillis(ms float64) { time.Sleep(time.Duration(ms * float64(time.Millisecond))) }

// slowTable and slowBucket add the assumed latencies to the calls that produce and consume make.
type (
	slowTable  struct{ meta.Store }
	slowBucket struct{ blob.Store }
)

func (s slowTable) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	sleepMillis(Assumed().ReadMillis)
	return s.Store.Get(ctx, key)
}

func (s slowTable) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	sleepMillis(Assumed().ReadMillis)
	return s.Store.GetAll(ctx, keys)
}

func (s slowTable) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	sleepMillis(Assumed().ReadMillis)
	return s.Store.Query(ctx, q)
}

func (s slowTable) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if a, ok := op.(record.Append); ok && a.Payload != nil {
		sleepMillis(Assumed().WriteMillis)
	}
	sleepMillis(Assumed().WriteMillis)
	return s.Store.Apply(ctx, op)
}

func (s slowTable) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	sleepMillis(Assumed().TransactMillis)
	return s.Store.Transact(ctx, ops)
}

func (s slowBucket) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	sleepMillis(Assumed().PutMillis + float64(len(data))/1e6*Assumed().MillisPerMB)
	return s.Store.Create(ctx, prefix, data)
}

func (s slowBucket) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	sleepMillis(Assumed().GetMillis)
	return s.Store.Get(ctx, key, span, dst)
}

// RealRun is the result of RunWithRealPacing.
type RealRun struct {
	Usage FunctionUsage
	// PerMillion is the cost of the store requests of produce and consume.
	PerMillion float64
	// AskedToScale reports whether a producer asked for the topic to be split.
	AskedToScale bool
}

// RunWithRealPacing sends plain single messages without the model's scheduler: real goroutines, timers and long polls
// run in a synctest bubble, on stores that sleep.
func RunWithRealPacing(t *testing.T, w Workload, messages int64) (out RealRun) {
	faketime.Test(t, func(t *testing.T) {
		v := newSimulation(w)
		v.now = time.Now()
		if err := v.prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
		var running sync.WaitGroup
		var askedToScale atomic.Bool
		f := v.produce
		d := v.deps(f.meter.Meta(slowTable{f.table}), f.meter.Blob(slowBucket{f.bucket}))
		d.Clock, d.Background, d.Targets, d.Wake = time.Now, running.Go, catalog.CloudTargets(), func() { askedToScale.Store(true) }
		sys := system.New(d)

		var acked atomic.Int64
		for range 20 + int(w.Rate/2) { // a consumer is busy for up to three intervals with each message
			running.Go(func() {
				for acked.Load() < messages && !t.Failed() {
					n, err := claimAndAck(t.Context(), sys)
					if err != nil {
						t.Error(err)
					}
					if acked.Add(n) == messages && n > 0 {
						out.Usage = f.used()
						sys.Hub.Close()
					}
				}
			})
		}
		nextArrival := w.arrivals()
		for k := range int(messages) {
			running.Go(func() {
				result, err := sys.Produce.Produce(t.Context(), produce.Request{Topic: topicName, Messages: []produce.Message{{Body: v.bodyOf(k)}}})
				if err != nil || firstError(result.Runs) != nil {
					t.Errorf("produce: %+v, %v", result, err)
				}
			})
			time.Sleep(nextArrival())
		}
		running.Wait()
		out.PerMillion, out.AskedToScale = out.Usage.stores(w.Stack).Total/float64(messages)*million, askedToScale.Load()
	})
	return out
}

func claimAndAck(ctx context.Context, sys *system.System) (int64, error) {
	got, err := sys.Consume.Claim(ctx, consume.ClaimRequest{Topic: topicName, Subscription: groupName(0), MaxMessages: 1, Wait: queue.MaxWait})
	if err != nil || len(got.Deliveries) == 0 {
		return 0, err
	}
	d := &got.Deliveries[0]
	lost, err := sys.Consume.Ack(ctx, topicName, groupName(0), []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}})
	return 1, errors.Join(append(lost, err)...)
}
