package growth_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	topic = "orders"
	sub   = "billing"
)

// rig is a process on counted stores, with a topic of one segment and a subscription. Its clock can be moved on.
type rig struct {
	*system.System
	t testing.TB
	// full: on the embedded stores, judged by time, too.
	full    bool
	ctx     context.Context
	meter   *meter.Meter
	records meta.Store
	objects blob.Store
	moved   atomic.Int64
	mu      sync.Mutex // guards broken
	outcome
}

// outcome is a line of the table.
type outcome struct {
	// took is the time for count of something.
	took  time.Duration
	count int
	// probe is what one of the counted calls cost the stores.
	probe meter.Row
	// broken says how the promise is broken; empty if it holds.
	broken string
}

func newRig(t testing.TB, full bool) *rig {
	r := &rig{t: t, full: full, meter: meter.New()}
	var cancel context.CancelFunc
	// Nothing here may take longer, and what does is broken.
	r.ctx, cancel = context.WithTimeout(context.Background(), 10*time.Minute)
	t.Cleanup(cancel)
	if full {
		records, err := boltmeta.Open(t.TempDir()+"/meta.db", boltmeta.Options{})
		if err != nil {
			t.Fatal(err)
		}
		objects, err := fileblob.Open(t.TempDir(), r.now, fileblob.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := records.Close(); err != nil {
				t.Error(err)
			}
			if err := objects.Close(); err != nil {
				t.Error(err)
			}
		})
		r.records, r.objects = records, objects
	} else {
		r.records, r.objects = memmeta.New(t), memblob.New(t, r.now, memblob.Options{})
	}
	r.restart()
	_, _, err := r.Topics.Create(r.ctx, topic, topics.Config{Delays: record.DelaysAllowed, MaxDelay: 24 * time.Hour, MaxSegments: queue.MaxSegments})
	r.must(err)
	r.subscribe(topics.SubscriptionDefaults())
	return r
}

// restart replaces the process: its caches are gone.
func (r *rig) restart() {
	r.System = system.New(system.Deps{
		Meta: r.meter.Meta(r.records), Blob: r.meter.Blob(r.objects), Clock: r.now,
		Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}), Targets: topics.LocalTargets(),
	})
	ctx, cancel := context.WithCancel(r.ctx)
	var left sync.WaitGroup
	left.Go(func() { r.Delay.PromoteRemaining(ctx) })
	r.t.Cleanup(func() {
		cancel()
		left.Wait()
	})
}

func (r *rig) now() time.Time { return time.Now().Add(time.Duration(r.moved.Load())) }

func (r *rig) pass(d time.Duration) { r.moved.Add(int64(d)) }

// must is for what only prepares the situation.
func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// want notes the first promise that is broken.
func (r *rig) want(holds bool, format string, args ...any) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !holds && r.broken == "" {
		r.broken = fmt.Sprintf(format, args...)
	}
	return holds
}

// holds reports whether no promise was broken so far.
func (r *rig) holds() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.broken == ""
}

// within is want for a time, which only counts where it says something.
func (r *rig) within(most time.Duration, what string) {
	r.want(!r.full || r.took <= most, "%s took %v, more than %v", what, r.took.Round(time.Millisecond), most)
}

// timed notes how long count of something take.
func (r *rig) timed(count int, do func()) {
	start := time.Now()
	do()
	r.took, r.count = time.Since(start), count
}

// counted notes what each of n calls costs the stores.
func (r *rig) counted(n int, one func(i int)) meter.Row {
	before := r.meter.Snapshot()
	for i := range n {
		one(i)
	}
	r.probe = r.meter.Snapshot().Sub(before).Total()
	for _, sum := range []*int64{&r.probe.Calls, &r.probe.ReadUnits, &r.probe.WriteUnits} {
		*sum = (*sum + int64(n) - 1) / int64(n)
	}
	return r.probe
}

// parallel calls one for 0 to n-1, by several callers.
func parallel(callers, n int, one func(i int)) {
	var next atomic.Int64
	var all sync.WaitGroup
	for range min(callers, n) {
		all.Go(func() {
			for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
				one(int(i))
			}
		})
	}
	all.Wait()
}

func (r *rig) subscribe(config topics.SubscriptionConfig) {
	r.t.Helper()
	config.MaxInFlight, config.VisibilityTimeout = queue.MaxMaxInFlight, queue.MaxVisibilityTimeout
	_ = r.Topics.DeleteSubscription(r.ctx, topic, sub) // the first time there is none
	_, _, err := r.Topics.CreateSubscription(r.ctx, topic, sub, config, topics.Start{Kind: topics.StartEarliest})
	r.must(err)
}

// send stores messages in one call.
func (r *rig) send(guard produce.Idempotency, list ...produce.Message) error {
	answer, err := r.Produce.Produce(r.ctx, produce.Request{Topic: topic, Messages: list, Idempotency: guard})
	for _, run := range answer.Runs {
		if err == nil {
			err = run.Err
		}
	}
	return err
}

// message is the i-th of a situation; its body is its number.
func message(i int, key string) produce.Message {
	return produce.Message{Key: []byte(key), Body: binary.BigEndian.AppendUint64(nil, uint64(i))}
}

// fill stores n messages of one key, in as few calls as possible.
func (r *rig) fill(n int, key string) {
	r.t.Helper()
	for first := 0; first < n; first += queue.MaxBatchRecords {
		list := make([]produce.Message, min(queue.MaxBatchRecords, n-first))
		for i := range list {
			list[i] = message(first+i, key)
		}
		r.must(r.send(produce.Idempotency{}, list...))
	}
}

// claim acknowledges what is done, takes up to n messages, and gives a receipt for each.
func (r *rig) claim(n int, wait time.Duration, done ...queue.Receipt) ([]queue.Receipt, error) {
	got, err := r.Consume.Claim(r.ctx, consume.ClaimRequest{Topic: topic, Subscription: sub, MaxMessages: n, Wait: wait, Ack: done})
	err = first(got.Acked, err)
	var out []queue.Receipt
	for _, d := range got.Deliveries {
		for i := range d.Count {
			lo := d.Offset + queue.Offset(i)
			out = append(out, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: lo, Hi: lo + 1})
		}
	}
	return out, err
}

func (r *rig) ack(receipts ...queue.Receipt) error {
	return first(r.Consume.Ack(r.ctx, topic, sub, receipts))
}

// first is the first error of a call that has one for each entry.
func first(each []error, err error) error {
	for _, one := range each {
		if err == nil {
			err = one
		}
	}
	return err
}
