// Package sqsdrain moves the messages of an SQS queue into a topic, for `spillway import`.
//
// Invariants:
//   - A message is deleted from SQS only after it is stored.
//   - A message of a FIFO group is sent only after the previous one is stored.
//   - A receiver finishes its batch before it receives another, and a message that cannot be stored stays invisible until
//     the run ends. A run therefore uses only one of the receives that a redrive policy allows.
//
// Converting messages is the job of internal/transport/sqsimport.
package sqsdrain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// visibilitySeconds is how long received messages stay invisible if the process is killed.
	visibilitySeconds = 60
	// ExtendInterval is the usual interval of Options.Extend.
	ExtendInterval = 15 * time.Second
	// MaxIdleTime is the usual Options.MaxIdle. It outlasts both visibilitySeconds and the minute by which SQS's counts can lag.
	MaxIdleTime = 75 * time.Second
	// receiveGrace lets a response that is on its way arrive after a stop, so that its messages do not stay invisible.
	receiveGrace = time.Second
)

// ErrTooManyFailures reports that a run stopped at Options.MaxFailed.
var ErrTooManyFailures = errors.New("too many messages could not be stored")

// Options configure a run.
type Options struct {
	// Produce sends one request to the topic.
	Produce func(context.Context, []client.Message, client.Guard) ([]client.Result, error)
	// Retry runs a call, and repeats it while queue.Retryable holds for its error. It decides when to give up.
	Retry func(ctx context.Context, call func() error) error
	// Failed is called once for each message that is left in SQS. Warn reports other problems that do not stop the run.
	Failed func(id string, err error)
	Warn   func(err error)
	// Extend signals when to extend the visibility timeouts.
	Extend <-chan time.Time
	// Dedup uses SQS's message IDs as dedup IDs. Follow keeps polling an empty queue.
	Dedup, Follow bool
	Receivers     int
	// MaxFailed is the number of failed messages at which the run stops.
	MaxFailed uint64
	// Wait is the duration of a long poll. Grace is the time to finish the received batches after a stop.
	Wait, Grace time.Duration
	// MaxIdle is how long a run without Follow keeps polling while SQS counts messages but delivers none. OnIdle is called
	// when that wait first begins.
	MaxIdle time.Duration
	OnIdle  func(*Remaining)
}

// Counts is the progress of a run. Stored includes Duplicates. LeftInSQS is the number of messages that SQS still counted
// when a run without failures found no more to receive.
type Counts struct {
	Stored, Bytes, Duplicates, Failed, LeftInSQS atomic.Uint64
	// LastStoredAt is nil until a message is stored.
	LastStoredAt atomic.Pointer[time.Time]
}

type drain struct {
	Options
	source *Queue
	counts *Counts
	// busy counts the receivers that have a batch.
	busy atomic.Int64

	mu sync.Mutex // guards the fields below
	// idleSince is when a receiver first found nothing after storedWhenIdle messages had been stored.
	idleSince      time.Time
	storedWhenIdle uint64
	// held has the receipt handles of the messages to keep invisible, and failed the messages to leave, by message ID.
	held   map[string]string
	failed map[string]bool
	// undeleted has the IDs of stored messages whose deletion SQS has not confirmed. If SQS delivers one again, it is
	// deleted without being stored twice.
	undeleted map[string]bool
	// blocked maps a FIFO group to the ID of its first failed message.
	blocked map[string]string
}

// Run moves messages until it can receive no more, ctx ends, or an error affects more than single messages. It
// then finishes the received batches, and makes the messages that it has not deleted visible again.
func Run(ctx context.Context, source *Queue, o Options, counts *Counts) error {
	d := &drain{
		Options: o, source: source, counts: counts,
		held: map[string]string{}, failed: map[string]bool{}, undeleted: map[string]bool{}, blocked: map[string]string{},
	}
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	stopExtending := tasks.Start(ctx, d.keepInvisible)
	var receivers sync.WaitGroup
	for range o.Receivers {
		receivers.Go(func() {
			if err := d.runReceiver(running); err != nil {
				stop(err)
			}
		})
	}
	receivers.Wait()
	stopExtending()
	if err := d.setVisibility(context.WithoutCancel(ctx), 0); err != nil {
		d.Warn(fmt.Errorf("the messages that were left in SQS stay invisible for up to %d seconds: %w", visibilitySeconds, err))
	}
	if n := len(d.undeleted); n > 0 {
		d.Warn(fmt.Errorf("%d of the stored messages may still be in SQS; the next run stores them again, except within a dedup window", n))
	}
	return context.Cause(running)
}

// withGrace returns a context that ends some time after its parent.
func withGrace(parent context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(parent))
	context.AfterFunc(parent, func() { time.AfterFunc(grace, cancel) })
	return ctx, cancel
}

// receiveContext returns a context that abandons a long poll soon after a stop, unless there are messages to release. SQS
// could deliver those to the abandoned poll, which would hide them again.
func (d *drain) receiveContext(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(parent))
	cancelIfIdle := func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if len(d.held) == 0 {
			cancel()
		}
	}
	context.AfterFunc(parent, func() { time.AfterFunc(receiveGrace, cancelIfIdle) })
	return ctx, cancel
}

func (d *drain) runReceiver(ctx context.Context) error {
	receiving, cancelReceive := d.receiveContext(ctx)
	defer cancelReceive()
	moving, cancelMove := withGrace(ctx, d.Grace)
	defer cancelMove()
	guard := client.Guard{ProducerID: "import-" + queue.NewIDs(nil).ID(), Copies: true}
	for ctx.Err() == nil {
		storedBefore := d.counts.Stored.Load()
		var messages []types.Message
		err := d.Retry(ctx, func() (err error) {
			messages, err = d.source.receive(receiving, d.Wait)
			return err
		})
		if err != nil {
			return err
		}
		messages = d.hold(messages)
		if len(messages) > 0 {
			if err := d.move(moving, messages, &guard); err != nil {
				return err
			}
			continue
		}
		// A FIFO queue also looks empty while other receivers have all its groups.
		if !d.Follow && d.busy.Load() == 0 && d.counts.Stored.Load() == storedBefore {
			if drained, err := d.isDrained(ctx); drained || err != nil {
				return err
			}
		}
	}
	return nil
}

// isDrained reports whether a receiver that has found nothing may stop. The messages of a killed run stay invisible for a
// while, and hide the rest of their FIFO groups, so an empty response does not prove that the queue is empty.
func (d *drain) isDrained(ctx context.Context) (bool, error) {
	if d.counts.Failed.Load() > 0 {
		return true, nil // the counts include the failed messages, and the run is incomplete anyway
	}
	var r *Remaining
	err := d.Retry(ctx, func() (err error) {
		r, err = d.source.Remaining(ctx)
		return err
	})
	if err != nil {
		return false, err
	}
	if r.Visible+r.InFlight > 0 && (d.busy.Load() > 0 || d.withinMaxIdle(r)) {
		return false, nil
	}
	d.counts.LeftInSQS.Store(uint64(r.Visible + r.InFlight + r.Delayed))
	return true, nil
}

// withinMaxIdle reports whether less than Options.MaxIdle has passed without a message being stored.
func (d *drain) withinMaxIdle(r *Remaining) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.idleSince.IsZero() {
		d.OnIdle(r)
	}
	if stored := d.counts.Stored.Load(); d.idleSince.IsZero() || stored != d.storedWhenIdle {
		d.idleSince, d.storedWhenIdle = time.Now(), stored
	}
	return time.Since(d.idleSince) < d.MaxIdle
}

// move stores a batch, and deletes the stored messages even if others failed.
func (d *drain) move(ctx context.Context, messages []types.Message, guard *client.Guard) error {
	d.busy.Add(1)
	defer d.busy.Add(-1)
	stored, storeErr := d.store(ctx, messages, guard)
	if err := cmp.Or(storeErr, d.deleteStored(ctx, stored)); err != nil {
		return err
	}
	if d.counts.Failed.Load() >= d.MaxFailed {
		return ErrTooManyFailures
	}
	return nil
}

func (d *drain) deleteStored(ctx context.Context, pending []types.Message) error {
	if len(pending) == 0 {
		return nil
	}
	return d.Retry(ctx, func() error {
		errs, err := d.source.deleteBatch(context.WithoutCancel(ctx), pending) // one attempt even after the grace period
		if err == nil {
			pending, err = d.recordDeletions(pending, errs)
		}
		return err
	})
}

// recordDeletions applies the result of deleteBatch. It returns the messages that need another attempt, and their first
// error.
func (d *drain) recordDeletions(messages []types.Message, errs map[string]error) (rest []types.Message, first error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, m := range messages {
		id := aws.ToString(m.MessageId)
		switch err := errs[id]; {
		case err == nil:
			delete(d.undeleted, id)
		case errors.Is(err, errInvalidHandle):
			d.Warn(fmt.Errorf("SQS message %s is stored, but %w; it will be deleted when SQS delivers it again", id, err))
		default:
			rest, first = append(rest, m), cmp.Or(first, err)
			continue
		}
		if d.held[id] == aws.ToString(m.ReceiptHandle) { // otherwise another receiver has the message now
			delete(d.held, id)
		}
	}
	return rest, first
}

// hold registers received messages for keepInvisible, and returns those that have not failed before. A failed message
// comes back if an extension fails, or after SQS's limit of 12 hours.
func (d *drain) hold(messages []types.Message) []types.Message {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, m := range messages {
		d.held[aws.ToString(m.MessageId)] = aws.ToString(m.ReceiptHandle)
	}
	return slices.DeleteFunc(messages, func(m types.Message) bool { return d.failed[aws.ToString(m.MessageId)] })
}

func (d *drain) keepInvisible(ctx context.Context) {
	failing := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.Extend:
		}
		// A canceled extension could take effect after the final release.
		err := d.setVisibility(context.WithoutCancel(ctx), visibilitySeconds)
		if err != nil && !failing {
			d.Warn(fmt.Errorf("SQS may deliver messages again, because their visibility timeout was not extended: %w", err))
		}
		failing = err != nil
	}
}

// setVisibility changes the visibility timeout of all held messages.
func (d *drain) setVisibility(ctx context.Context, seconds int32) error {
	d.mu.Lock()
	handles := slices.Collect(maps.Values(d.held))
	d.mu.Unlock()
	for chunk := range slices.Chunk(handles, maxBatch) {
		if err := d.source.setVisibility(ctx, chunk, seconds); err != nil {
			return err
		}
	}
	return nil
}
