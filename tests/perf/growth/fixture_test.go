package growth_test

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	topic = "orders"
	sub   = "billing"
)

// fixture is a process on counted stores, with a topic of one segment and a subscription. Its clock runs in real time,
// and Advance moves it further.
type fixture struct {
	*testsys.System
	// tempDir is testing.TB.TempDir.
	tempDir func() string
	// full selects the embedded stores, and enables the checks of times.
	full bool
	ctx  context.Context
	mu   sync.Mutex // guards failure
	outcome
}

// outcome is a row of the table.
type outcome struct {
	// took is the time that count operations took.
	took  time.Duration
	count int
	// probe is the mean store cost of the counted requests.
	probe meter.Row
	// failure describes the first check that failed; empty if all passed.
	failure string
}

func newFixture(t testing.TB, full bool) *fixture {
	fx := &fixture{tempDir: t.TempDir, full: full}
	var cancel context.CancelFunc
	// A scenario that takes longer than this has failed.
	fx.ctx, cancel = context.WithTimeout(context.Background(), 10*time.Minute)
	t.Cleanup(cancel)
	stores := teststore.New(t, teststore.Options{Running: true})
	deps := system.Deps{Targets: catalog.LocalTargets()}
	if full {
		records, objects := teststore.OpenEmbedded(t, stores.Now)
		deps.Meta, deps.Blob = stores.Meter.Meta(records), stores.Meter.Blob(objects)
	}
	fx.System = testsys.New(stores, deps)
	fx.restart()
	fx.CreateTopic(topic, topics.Config{Delays: record.DelaysAllowed, MaxDelay: 24 * time.Hour, MaxSegments: queue.MaxSegments})
	fx.subscribe(topics.SubscriptionDefaults())
	return fx
}

// restart replaces the process by one with empty caches, and runs its background promotion.
func (fx *fixture) restart() {
	fx.Restart()
	ctx, cancel := context.WithCancel(fx.ctx)
	var promoter sync.WaitGroup
	promoter.Go(func() { fx.Delay.PromoteRemaining(ctx) })
	fx.T.Cleanup(func() {
		cancel()
		promoter.Wait()
	})
}

// want records a failure unless ok, and returns ok. Only the first failure is kept.
func (fx *fixture) want(ok bool, format string, args ...any) bool {
	fx.mu.Lock()
	defer fx.mu.Unlock()
	if !ok && fx.failure == "" {
		fx.failure = fmt.Sprintf(format, args...)
	}
	return ok
}

// passing reports whether all checks have passed so far.
func (fx *fixture) passing() bool {
	fx.mu.Lock()
	defer fx.mu.Unlock()
	return fx.failure == ""
}

// within checks the last timed duration, but only in a full run.
func (fx *fixture) within(limit time.Duration, what string) {
	fx.want(!fx.full || fx.took <= limit, "%s took %v, more than %v", what, fx.took.Round(time.Millisecond), limit)
}

// timed records how long do takes for count operations.
func (fx *fixture) timed(count int, do func()) {
	start := time.Now()
	do()
	fx.took, fx.count = time.Since(start), count
}

// counted calls do n times, and records and returns the mean store cost, rounded up.
func (fx *fixture) counted(n int, do func(i int)) meter.Row {
	fx.probe = fx.Count(func() {
		for i := range n {
			do(i)
		}
	}).Total()
	for _, sum := range []*int64{&fx.probe.Calls, &fx.probe.ReadUnits, &fx.probe.WriteUnits} {
		*sum = (*sum + int64(n) - 1) / int64(n)
	}
	return fx.probe
}

// parallel calls do for 0 to n-1, from the given number of goroutines.
func parallel(callers, n int, do func(i int)) {
	var next atomic.Int64
	var all sync.WaitGroup
	for range min(callers, n) {
		all.Go(func() {
			for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
				do(int(i))
			}
		})
	}
	all.Wait()
}

func (fx *fixture) subscribe(config topics.SubscriptionConfig) {
	fx.T.Helper()
	config.MaxInFlight, config.VisibilityTimeout = queue.MaxMaxInFlight, queue.MaxVisibilityTimeout
	_ = fx.Topics.DeleteSubscription(fx.ctx, topic, sub) // fails the first time, when there is none
	_, _, err := fx.Topics.CreateSubscription(fx.ctx, topic, sub, config, topics.Start{Kind: topics.StartEarliest})
	fx.Must(err)
}

// send produces messages in one request.
func (fx *fixture) send(idempotency produce.Idempotency, list ...produce.Message) error {
	result, err := fx.Produce.Produce(fx.ctx, produce.Request{Topic: topic, Messages: list, Idempotency: idempotency})
	for _, run := range result.Runs {
		err = cmp.Or(err, run.Err)
	}
	return err
}

// message returns a message whose body is the number i.
func message(i int, key string) produce.Message {
	return produce.Message{Key: []byte(key), Body: binary.BigEndian.AppendUint64(nil, uint64(i))}
}

// fill produces n messages of one key, in as few requests as possible.
func (fx *fixture) fill(n int, key string) {
	fx.T.Helper()
	for first := 0; first < n; first += queue.MaxBatchRecords {
		list := make([]produce.Message, min(queue.MaxBatchRecords, n-first))
		for i := range list {
			list[i] = message(first+i, key)
		}
		fx.Must(fx.send(produce.Idempotency{}, list...))
	}
}

// claim acks done, claims up to n messages, and returns a receipt for each.
func (fx *fixture) claim(n int, wait time.Duration, done ...queue.Receipt) ([]queue.Receipt, error) {
	got, err := fx.Consume.Claim(fx.ctx, consume.ClaimRequest{Topic: topic, Subscription: sub, MaxMessages: n, Wait: wait, Ack: done})
	err = firstError(got.Acked, err)
	var out []queue.Receipt
	for _, d := range got.Deliveries {
		for i := range d.Count {
			lo := d.Offset + queue.Offset(i)
			out = append(out, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: lo, Hi: lo + 1})
		}
	}
	return out, err
}

func (fx *fixture) ack(receipts ...queue.Receipt) error {
	return firstError(fx.Consume.Ack(fx.ctx, topic, sub, receipts))
}

// firstError returns err, or else the first error in each.
func firstError(each []error, err error) error {
	return cmp.Or(err, cmp.Or(each...))
}
