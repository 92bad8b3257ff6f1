package background_test

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// process is a member of a fleet, without its HTTP server.
type process struct {
	*system.System
	meter      *meter.Meter
	connection *connection
	log        *lockedBuffer
	stop       context.CancelFunc
	ended      sync.WaitGroup
}

// connection is a process's connection to the store. Once it is cut, the process looks dead to the others.
type connection struct {
	meta.Store
	cut atomic.Bool
	// stallSweeps blocks the first query of a sweep. stalledSweeps counts those, and workQueries the queries of the work index.
	stallSweeps                atomic.Bool
	stalledSweeps, workQueries atomic.Int32
}

func (w *connection) down() error {
	if w.cut.Load() {
		return &queue.Error{Op: "call", Kind: queue.KindUnavailable, Message: "the connection is cut"}
	}
	return nil
}

func (w *connection) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if err := w.down(); err != nil {
		return meta.Item{}, err
	}
	return w.Store.Get(ctx, key)
}

func (w *connection) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if err := w.down(); err != nil {
		return nil, err
	}
	return w.Store.GetAll(ctx, keys)
}

func (w *connection) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if err := w.down(); err != nil {
		return meta.Page{}, err
	}
	switch {
	case q.PK == record.WorkPK(0) && q.To > record.WorkSK(queue.MillisOf(time.Now()), ""): // not a check for overdue work
		w.workQueries.Add(1)
	case q.PK == record.ProgressPK && q.From == "orphans" && w.stallSweeps.Load():
		w.stalledSweeps.Add(1)
		<-ctx.Done()
	}
	return w.Store.Query(ctx, q)
}

func (w *connection) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if err := w.down(); err != nil {
		return meta.Result{}, err
	}
	return w.Store.Apply(ctx, op)
}

func (w *connection) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := w.down(); err != nil {
		return nil, err
	}
	return w.Store.Transact(ctx, ops)
}

// lockedBuffer is a log that several goroutines write.
type lockedBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *lockedBuffer) count(text string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Count(b.buf.String(), text)
}

// newFleet starts n processes on shared stores whose calls cost money, a few seconds apart.
func newFleet(t *testing.T, n int) []*process {
	t.Helper()
	return startFleet(t, n, false)
}

func startFleet(t *testing.T, n int, freeReads bool) []*process {
	t.Helper()
	records, objects := memmeta.New(t), memblob.New(t, time.Now, memblob.Options{IDs: seed.IDs(t)})
	var fleet []*process
	for range n {
		p := &process{meter: meter.New(), connection: &connection{Store: records}, log: new(lockedBuffer)}
		timers, ids, store := new(activity.Timers), seed.IDs(t), p.meter.Meta(p.connection)
		logger := slog.New(slog.NewTextHandler(p.log, nil))
		p.System = system.New(system.Deps{
			Meta: store, Blob: p.meter.Blob(objects), Presigner: teststore.Presigner{}, IDs: ids, Logger: logger,
			Profile: system.Profile{SaveMonitorCalls: !freeReads, ActivityIndex: true}, Timers: timers,
		})
		w := background.New(background.Deps{
			Maintenance: p.Maintenance, Schedules: p.Schedules,
			Delay: p.Delay, Compact: p.Compact, Scale: p.Scale, Timers: timers,
			Leases: lease.New(store, ids, time.Now), Logger: logger,
			Redrive: p.Redrive, PaidCalls: !freeReads,
		})
		ctx, stop := context.WithCancel(t.Context())
		p.stop = stop
		p.ended.Go(func() { w.Run(ctx) })
		fleet = append(fleet, p)
		time.Sleep(7 * time.Second)
	}
	return fleet
}

func stopAll(fleet []*process) {
	for _, p := range fleet {
		p.stop()
		p.ended.Wait()
	}
}

func (p *process) createTopic(t *testing.T, name string, cfg topics.Config) {
	t.Helper()
	if _, _, err := p.Topics.Create(t.Context(), name, cfg); err != nil {
		t.Fatal(err)
	}
}

// sendDelayed produces a message that waits for the topic's default delay.
func (p *process) sendDelayed(t *testing.T, topic string) {
	t.Helper()
	a, err := p.Produce.Produce(t.Context(), produce.Request{Topic: topic, Messages: []produce.Message{{Body: []byte("x")}}})
	if err != nil || len(a.Runs) != 1 || a.Runs[0].Err != nil || a.Runs[0].Delayed == nil {
		t.Fatalf("produce: %+v, %v", a, err)
	}
}

// promotedWithin returns how long it takes until a topic has no delayed messages, to the second.
func (p *process) promotedWithin(t *testing.T, topic string, timeout time.Duration) time.Duration {
	t.Helper()
	for began := time.Now(); ; time.Sleep(time.Second) {
		n, _, err := p.Delay.Count(t.Context(), topic, 10)
		if err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); n == 0 || took > timeout {
			if n != 0 {
				t.Errorf("%d messages wait after %v", n, took)
			}
			return took
		}
	}
}

const leadingMessage = "leading:"

func leaders(fleet []*process) (indexes []int) {
	for i, p := range fleet {
		if p.log.count(leadingMessage) > p.log.count("no longer the leader") {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// An idle follower makes one read per LeaseTTL. The leader makes a few a minute, whatever the number of topics.
func TestIdleFleetStoreCalls(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 4)
		defer stopAll(fleet)
		for _, name := range []string{"a", "b"} {
			fleet[1].createTopic(t, name, topics.Config{})
		}
		fleet[1].createTopic(t, "later", topics.Config{DefaultDelay: time.Second})
		if indexes := leaders(fleet); len(indexes) != 1 || indexes[0] != 0 {
			t.Fatalf("leaders: %v, want the first process", indexes)
		}
		time.Sleep(background.LeaseTTL)
		var before []meter.Snapshot
		for _, p := range fleet {
			before = append(before, p.meter.Snapshot())
		}
		const minutes = 60
		time.Sleep(minutes * time.Minute)
		for i, p := range fleet {
			calls := p.meter.Snapshot().Sub(before[i])
			perMinute := float64(calls.Calls()) / minutes
			t.Logf("process %d: %.2f calls a minute, %d units read, %d written in %d minutes", i, perMinute,
				calls.Total().ReadUnits, calls.Total().WriteUnits, minutes)
			// The leader: 2 renewals, 1 query of the index and half a query for work. Once an hour it scans the topics and sweeps,
			// and the sweep's 64 queries come every six hours.
			if i == 0 && (perMinute < 3.5 || perMinute > 5.5) || i > 0 && perMinute > 1.05 {
				t.Errorf("process %d makes %.2f calls a minute:\n%v", i, perMinute, calls)
			}
		}
		if indexes := leaders(fleet); len(indexes) != 1 || indexes[0] != 0 {
			t.Errorf("leaders: %v, want the first process", indexes)
		}
	})
}

// The leader's next run promotes an unclaimed delayed message that another process stored. A message that is due after
// that run is promoted on time.
func TestLeaderPromotesEntriesOfOtherProcesses(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 3)
		defer stopAll(fleet)
		fleet[2].createTopic(t, "later", topics.Config{DefaultDelay: 2 * time.Second})
		fleet[2].createTopic(t, "much.later", topics.Config{DefaultDelay: 5 * time.Minute})
		fleet[1].sendDelayed(t, "much.later")
		fleet[2].sendDelayed(t, "later")
		if took := fleet[2].promotedWithin(t, "later", time.Hour); took > background.FleetInterval+2*time.Second {
			t.Errorf("promoted after %v, want within one scan interval", took)
		}
		if took := fleet[1].promotedWithin(t, "much.later", time.Hour); took > 5*time.Minute+2*time.Second {
			t.Errorf("a message that the scan had found was promoted after %v, want 5 minutes", took)
		}
	})
}

// Another process leads within twice LeaseTTL, and promotes what the killed leader would have.
func TestFollowerReplacesKilledLeader(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 3)
		defer stopAll(fleet)
		fleet[0].createTopic(t, "later", topics.Config{DefaultDelay: 10 * time.Second})
		time.Sleep(100 * time.Second)
		fleet[0].sendDelayed(t, "later")
		fleet[0].connection.cut.Store(true)
		took := fleet[1].promotedWithin(t, "later", time.Hour)
		t.Logf("promoted %v after the leader was cut off", took)
		if took > 2*background.LeaseTTL+2*time.Second {
			t.Errorf("promoted only after %v", took)
		}
		time.Sleep(time.Minute)
		if indexes := leaders(fleet); len(indexes) != 1 || indexes[0] == 0 {
			t.Errorf("leaders: %v, want one, and not the one that is cut off", indexes)
		}
		// The former leader reconnects, and follows.
		fleet[0].connection.cut.Store(false)
		time.Sleep(5 * time.Minute)
		before := fleet[0].meter.Snapshot()
		time.Sleep(10 * time.Minute)
		if n := fleet[0].meter.Snapshot().Sub(before).Calls(); n > 11 {
			t.Errorf("the replaced leader made %d calls in 10 minutes, want at most 11", n)
		}
	})
}

// A leader that stops releases its lease, so that another process takes over at its next poll.
func TestStoppingLeaderHandsOver(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 3)
		defer stopAll(fleet)
		fleet[0].stop()
		fleet[0].ended.Wait()
		time.Sleep(background.LeaseTTL + time.Second)
		if indexes := leaders(fleet[1:]); len(indexes) != 1 {
			t.Errorf("leaders after a minute: %v, want one", indexes)
		}
	})
}

func TestLeaderContinuesRedrive(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 2)
		defer stopAll(fleet)
		p := fleet[1]
		p.createTopic(t, "a", topics.Config{})
		p.createTopic(t, "b", topics.Config{})
		if _, err := p.Produce.Produce(t.Context(), produce.Request{Topic: "a", Messages: slices.Repeat([]produce.Message{{Body: []byte("x")}}, 9)}); err != nil {
			t.Fatal(err)
		}
		r, _, err := p.Redrive.Start(t.Context(), "a", record.RedriveConfig{To: "b", Rate: 1})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2500 * time.Millisecond)
		p.stop()
		for _, want := range []uint64{3, 9} {
			if r, err = fleet[0].Redrive.Get(t.Context(), "a", r.ID); err != nil || r.Moved != want {
				t.Fatalf("%+v, %v; want %d moved", r, err, want)
			}
			time.Sleep(70 * time.Second)
		}
	})
}

// Each occurrence runs on time, although a follower put the schedule and the leader stops.
func TestSchedulesRunOnTimeInAFleet(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 2)
		defer stopAll(fleet)
		const interval = 7500 * time.Millisecond
		p := fleet[1]
		p.createTopic(t, "t", topics.Config{})
		if _, _, err := p.Schedules.Put(t.Context(), "t", "s", record.Timing{Interval: interval}, record.ScheduledMessage{}); err != nil {
			t.Fatal(err)
		}
		punctual := func() {
			t.Helper()
			for range 24 {
				time.Sleep(interval)
				synctest.Wait()
				if s, err := p.Schedules.Get(t.Context(), "t", "s"); err != nil || s.Last != queue.MillisOf(time.Now()) {
					t.Fatalf("at %v: %+v, %v", time.Now(), s, err)
				}
			}
		}
		punctual()
		before := p.meter.Snapshot()
		time.Sleep(background.LeaseTTL)
		if calls := p.meter.Snapshot().Sub(before); calls.Calls() > 2 {
			t.Errorf("a follower made more than 2 calls:\n%v", calls)
		}
		stopAll(fleet[:1])
		time.Sleep(2 * background.LeaseTTL)
		punctual()
	})
}

// A jittered retry leaves the loop a fraction of a millisecond late. The test starts the process with such an offset.
func TestSchedulesDoNotInheritTheDelayOfARun(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		time.Sleep(900 * time.Microsecond)
		fleet := newFleet(t, 1)
		defer stopAll(fleet)
		p := fleet[0]
		p.createTopic(t, "t", topics.Config{})
		put, _, err := p.Schedules.Put(t.Context(), "t", "s", record.Timing{Interval: 5 * time.Second}, record.ScheduledMessage{})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(put.Next.Time()))
		synctest.Wait()
		if s, err := p.Schedules.Get(t.Context(), "t", "s"); err != nil || s.Last != put.Next {
			t.Fatalf("at %v: %+v, %v", time.Now(), s, err)
		}
	})
}

func TestLongSweepDoesNotHoldUpTheCompactor(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := newFleet(t, 1)
		defer stopAll(fleet)
		c := fleet[0].connection
		c.stallSweeps.Store(true)
		time.Sleep(5*background.CompactInterval + time.Minute)
		if sweeps, runs := c.stalledSweeps.Load(), c.workQueries.Load(); sweeps != 1 || runs != 5 {
			t.Errorf("got %d stalled sweeps and %d runs of the compactor, want 1 and 5", sweeps, runs)
		}
	})
}
