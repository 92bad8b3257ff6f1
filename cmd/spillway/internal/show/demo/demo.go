// Package demo produces a burst of messages, consumes it, and verifies against an independent record, the
// ledger, that nothing was lost or duplicated.
//
// Invariants: a run ends within Duration and drainTime; the verdict rests on the ledger alone, never on what
// the server reports.
package demo

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/client"
)

const (
	topic        = "demo"
	subscription = "workers"
	segments     = 4
	// drainTime is how long the workers may take to finish once the producers have ended.
	drainTime = 20 * time.Second
	// retryDelay keeps a message that failed hidden: long enough to be seen, short enough to wait.
	retryDelay = 300 * time.Millisecond
	// failEvery is how many messages there are to one whose first delivery fails.
	failEvery = 97
	claimSize = 500
)

// Options say how much there is to see.
type Options struct {
	// Messages and Duration bound what is produced; each is above 0.
	Messages  int64
	Duration  time.Duration
	Producers int
	Workers   int
	// Show hears several times a second how it goes.
	Show func(State)
}

// State is a moment of a run.
type State struct {
	Elapsed            time.Duration
	Wanted             int64
	Produced, Consumed uint64
	ProducedBytes      uint64
	// Files are batch files, Objects single bodies, that were uploaded.
	Files, Objects    uint64
	Retried           uint64
	InFlight, Delayed uint64
	// Producing until the producers have ended.
	Producing bool
}

// Lag is how many messages are produced and not consumed.
func (s State) Lag() uint64 {
	if s.Consumed > s.Produced {
		return 0
	}
	return s.Produced - s.Consumed
}

// Result is what the ledger says at the end.
type Result struct {
	Produced         uint64  `json:"produced"`
	Consumed         uint64  `json:"consumed"`
	Bytes            uint64  `json:"bytes"`
	Files            uint64  `json:"batch_files"`
	Objects          uint64  `json:"single_objects"`
	DelayedMessages  uint64  `json:"delayed_messages"`
	Retried          uint64  `json:"retried"`
	Lost             uint64  `json:"lost"`
	Doubled          uint64  `json:"doubled"`
	Early            uint64  `json:"early"`
	Seconds          float64 `json:"seconds"`
	PerSecond        float64 `json:"messages_per_second"`
	ProducedChecksum string  `json:"produced_checksum"`
	ConsumedChecksum string  `json:"consumed_checksum"`
	OK               bool    `json:"ok"`
}

type demo struct {
	client  *client.Client
	options Options
	started time.Time
	ledger  *ledger

	// left is how many messages the producers have not begun yet.
	left                              atomic.Int64
	producing                         atomic.Bool
	files, objects, later             atomic.Uint64
	inFlight, delayed                 atomic.Uint64
	retried, early                    atomic.Uint64
	produced, consumed, producedBytes atomic.Uint64
}

// Run does all of it. The error is of a call that failed for good, or of ctx; a run whose ledger does
// not balance is no error, but a Result that is not OK.
func Run(ctx context.Context, c *client.Client, o Options) (Result, error) {
	d := &demo{client: c, options: o, started: time.Now(), ledger: newLedger(o.Producers + 1)}
	d.left.Store(o.Messages)
	_, err := c.CreateTopic(ctx, topic, client.TopicConfig{
		Delays: client.Of(client.DelaysAllowed), Scaling: &client.Scaling{MinSegments: client.Of(segments)},
	})
	if err == nil {
		_, err = c.CreateSubscription(ctx, topic, subscription, client.SubscriptionConfig{})
	}
	if err != nil {
		return Result{}, err
	}
	workers, err := client.NewConsumer(c, topic, subscription, client.ConsumerOptions{
		Parallelism: o.Workers, MaxMessages: claimSize, Prefetch: o.Workers * claimSize, OnResult: d.settled,
	})
	if err != nil {
		return Result{}, err
	}
	all, working := errgroup.WithContext(ctx)
	consuming, stop := context.WithCancel(working)
	defer stop()
	all.Go(func() error { return workers.Run(consuming, d.handle) })
	all.Go(func() error { d.watch(consuming); return nil })
	all.Go(func() error {
		defer stop()
		d.producing.Store(true)
		err := d.produceAll(working)
		d.producing.Store(false)
		if err == nil {
			d.awaitWorkers(working)
		}
		return err
	})
	err = all.Wait()
	return d.result(), cmp.Or(err, context.Cause(ctx))
}

// awaitWorkers waits until the workers have everything that was produced.
func (d *demo) awaitWorkers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	for d.consumed.Load() < d.produced.Load() && ctx.Err() == nil {
		time.Sleep(20 * time.Millisecond)
	}
	// A duplicate would still be on its way: give it the time of a retry.
	time.Sleep(retryDelay)
}

func (d *demo) result() Result {
	produced, consumed, lost, doubled := d.ledger.balance()
	took := time.Since(d.started)
	r := Result{
		Produced: produced.Count, Consumed: consumed.Count, Bytes: produced.Bytes,
		Files: d.files.Load(), Objects: d.objects.Load(), DelayedMessages: d.later.Load(), Retried: d.retried.Load(),
		Lost: lost, Doubled: doubled, Early: d.early.Load(), Seconds: took.Seconds(),
		PerSecond:        float64(consumed.Count) / took.Seconds(),
		ProducedChecksum: produced.String(), ConsumedChecksum: consumed.String(),
	}
	r.OK = lost == 0 && doubled == 0 && r.Early == 0 && produced.Count > 0 && produced == consumed
	return r
}

// watch shows the state, and asks the server for what only it knows.
func (d *demo) watch(ctx context.Context) {
	const every, ask = 200 * time.Millisecond, time.Second
	ticker := time.NewTicker(every)
	defer ticker.Stop()
	var asked time.Time
	for {
		select {
		case <-ctx.Done():
			d.show()
			return
		case now := <-ticker.C:
			if now.Sub(asked) >= ask {
				asked = now
				d.ask(ctx)
			}
			d.show()
		}
	}
}

// ask is for show only: an error leaves the last figures.
func (d *demo) ask(ctx context.Context) {
	sub, err := d.client.GetSubscription(ctx, topic, subscription)
	if err != nil || sub.Status == nil {
		return
	}
	if t, err := d.client.GetTopic(ctx, topic); err == nil {
		d.inFlight.Store(sub.Status.InFlight)
		d.delayed.Store(sub.Status.Delayed + t.Messages.Delayed)
	}
}

func (d *demo) show() {
	if d.options.Show == nil {
		return
	}
	d.options.Show(State{
		Elapsed: time.Since(d.started), Wanted: d.options.Messages,
		Produced: d.produced.Load(), Consumed: d.consumed.Load(), ProducedBytes: d.producedBytes.Load(),
		Files: d.files.Load(), Objects: d.objects.Load(), Retried: d.retried.Load(),
		InFlight: d.inFlight.Load(), Delayed: d.delayed.Load(), Producing: d.producing.Load(),
	})
}
