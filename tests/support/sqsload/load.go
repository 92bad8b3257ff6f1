// Package sqsload sends, receives and deletes messages through the SQS API while faults are injected, and validates the
// responses. The kill loop runs it against a process, and this package's test runs it in simulated time.
//
// Each sender has one message group, numbered from 0, and sometimes resends a batch that was already accepted. Every
// accepted message must be received. On a FIFO queue, a message is stored once however often it is sent within the
// deduplication window, an ID counts as new after the window, each group is delivered in order and to one receive at a
// time, and no message is delivered after its deletion.
//
// The tests of internal/transport/sqsapi cover the protocols and the other actions.
package sqsload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	// window is the SQS deduplication window. Sends stay margin away from its end.
	window, margin = 5 * time.Minute, 20 * time.Second
	// senders is also the number of groups.
	senders, receivers = 4, 2
)

// Options describe a load.
type Options struct {
	Seed      uint64
	Endpoint  string
	Transport http.RoundTripper
	// Queue names the queue to create. A name that ends in ".fifo" selects a FIFO queue.
	Queue string
	// Interval is the approximate time between two batches of a sender, and Retry the delay before a retry.
	Interval, Retry time.Duration
	// Visibility is the queue's timeout, in whole seconds.
	Visibility time.Duration
}

// Load is the clients of one queue.
type Load struct {
	Options
	t                  testing.TB
	fifo               bool
	ctx                context.Context
	cancel             context.CancelFunc
	stop               chan struct{}
	sending, receiving sync.WaitGroup

	mu     sync.Mutex // guards what follows, and all messages
	sent   map[string]*message
	counts map[string]int
}

// Start creates the queue and begins to use it.
func Start(ctx context.Context, t testing.TB, o Options) *Load {
	l := &Load{Options: o, t: t, fifo: strings.HasSuffix(o.Queue, ".fifo"), stop: make(chan struct{}), sent: make(map[string]*message), counts: make(map[string]int)}
	l.ctx, l.cancel = context.WithCancel(ctx)
	t.Cleanup(l.end)
	attributes := fields{"VisibilityTimeout": fmt.Sprint(o.Visibility.Seconds())}
	if l.fifo {
		attributes["FifoQueue"], attributes["ContentBasedDeduplication"] = "true", "true"
	}
	if _, err := l.call(ctx, "CreateQueue", fields{"QueueName": o.Queue, "Attributes": attributes}); err != nil {
		t.Fatal(err)
	}
	for i := range uint64(senders + receivers) {
		if rng := rand.New(rand.NewPCG(o.Seed, i)); i < senders { // #nosec G404 -- repeatable, not secret
			l.sending.Go(func() { l.send(fmt.Sprint("g", i), rng) })
		} else {
			l.receiving.Go(func() { l.receive(rng) })
		}
	}
	return l
}

func (l *Load) end() {
	l.cancel()
	l.sending.Wait()
	l.receiving.Wait()
}

// Finish stops the senders and waits for all messages, giving up if none arrives within patience. It returns the event
// counts.
func (l *Load) Finish(patience time.Duration) map[string]int {
	close(l.stop)
	l.sending.Wait()
	left := l.missing()
	for moved := time.Now(); len(left) > 0 && time.Since(moved) < patience && l.sleep(patience/500, nil); {
		if now := l.missing(); len(now) < len(left) {
			left, moved = now, time.Now()
		}
	}
	l.end()
	if len(left) > 0 && !l.t.Failed() {
		l.fail("%d of %d messages are lost, such as %.20s", len(left), len(l.sent), left[0])
	}
	return l.counts
}

// sleep sleeps for d. It returns false if the load ends or stop is closed first.
func (l *Load) sleep(d time.Duration, stop <-chan struct{}) bool {
	select {
	case <-time.After(d):
		return l.ctx.Err() == nil
	case <-l.ctx.Done():
	case <-stop:
	}
	return false
}

// send sends the batches of one group. Half are deduplicated by content, the others by IDs that are reused after the
// window.
func (l *Load) send(group string, rng *rand.Rand) {
	var last *message
	var ids string // prefix of the deduplication IDs to reuse, last sent at the time used
	var used time.Time
	for n, more := 0, true; more; {
		prefix, began := "", time.Now()
		if l.fifo && rng.IntN(2) == 0 {
			prefix = fmt.Sprint(group, "-", n, "-")
			if ids == "" {
				ids = prefix
			} else if began.Sub(used) > window+margin {
				l.note("ids used again", func() { prefix = ids })
			}
		}
		entries := make([]entry, 1+rng.IntN(4))
		for i := range entries {
			e := entry{ID: strconv.Itoa(i), Group: group, Send: fmt.Sprint(group, "/", n)}
			n++
			if n%50 == 0 {
				e.Send += strings.Repeat(".", 20_000)
			}
			if prefix != "" {
				e.DedupID = prefix + e.ID
			}
			entries[i], last = e, &message{previous: last}
			l.note("messages", func() { l.sent[e.Send] = last })
		}
		l.sendBatch(entries, began)
		wait := time.Duration(rng.Int64N(int64(2 * l.Interval)))
		if part := wait % window; l.fifo && rng.IntN(3) == 0 && time.Since(began)+part < window-margin && l.sleep(part, l.stop) {
			l.note("resends", func() { wait -= part })
			l.trySend(entries)
		}
		if prefix == ids {
			used = time.Now()
		}
		more = l.sleep(wait, l.stop)
	}
}

// sendBatch retries until all entries are accepted.
func (l *Load) sendBatch(entries []entry, began time.Time) {
	for !l.trySend(entries) && l.sleep(l.Retry, nil) {
		if time.Since(began) > window-margin {
			l.fail("%.20s could not be sent within the window", entries[0].Send)
		}
	}
}

func (l *Load) trySend(entries []entry) bool {
	out, _ := l.call(l.ctx, "SendMessageBatch", fields{"Entries": entries})
	l.note("sends", func() {
		for _, e := range out.Successful {
			i, _ := strconv.Atoi(e.ID)
			l.identify(entries[i].Send, e.MessageID, e.Sequence)
		}
	})
	return len(out.Successful) == len(entries)
}

// receive receives messages and deletes them. Sometimes it deletes only the first few, or none.
func (l *Load) receive(rng *rand.Rand) {
	for l.ctx.Err() == nil {
		in, began := fields{"MaxNumberOfMessages": 3 + rng.IntN(8), "MessageSystemAttributeNames": []string{"All"}}, time.Now()
		if rng.IntN(2) == 0 {
			in["ReceiveRequestAttemptId"] = strconv.FormatUint(rng.Uint64(), 36)
		}
		out, err := l.call(l.ctx, "ReceiveMessage", in)
		for err != nil && l.sleep(l.Retry, nil) {
			out, err = l.call(l.ctx, "ReceiveMessage", in)
		}
		got := out.Messages
		if len(got) == 0 {
			l.sleep(time.Duration(rng.Int64N(int64(l.Interval))), nil)
			continue
		}
		l.note("receives", func() { l.received(got, began) })
		if rng.IntN(30) == 0 {
			l.note("left to expire", func() { got = got[:rng.IntN(len(got))] })
		}
		if len(got) > 0 && l.sleep(time.Duration(rng.Int64N(int64(l.Retry))), nil) {
			l.delete(got)
		}
	}
}

func (l *Load) delete(got []entry) {
	entries := make([]entry, len(got))
	l.note("deletions attempted", func() {
		for i, e := range got {
			entries[i], l.sent[e.Body].handled = entry{ID: strconv.Itoa(i), Handle: e.Handle}, true
		}
	})
	out, _ := l.call(l.ctx, "DeleteMessageBatch", fields{"Entries": entries})
	for _, e := range out.Successful {
		i, _ := strconv.Atoi(e.ID)
		l.note("deleted", func() { l.sent[got[i].Body].deleted = time.Now() })
	}
}
