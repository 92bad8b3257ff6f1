package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/pkg/client"
)

// tally hands the bodies of messages to a handler and counts what becomes of them.
type tally struct {
	handle     func(context.Context, *client.Received, io.Reader) error
	retryDelay time.Duration // of messages whose handler fails
	checksum   bool
	report     *reporter

	began       time.Time
	took        atomic.Int64 // nanoseconds to the last message that was settled, without the wait for more
	done, bytes atomic.Uint64
	expired     atomic.Uint64 // messages whose time to live ended while they waited
	sum         digest.Shared // of the messages that are done
	handled     sync.Map      // of *client.Received to digest.Sum, until they are acknowledged
	unreadable  uint64        // messages that were left when the run ended

	mu sync.Mutex // guards what follows
	// open are messages whose last delivery failed; older counts those that are not remembered one by one.
	open  map[client.MessageID]struct{}
	older uint64
}

// message implements client.Handler.
func (t *tally) message(ctx context.Context, m *client.Received) error {
	body, err := m.Open(ctx)
	if err != nil {
		return client.RetryAfter(t.retryDelay, fmt.Errorf("fetch the body: %w", err))
	}
	defer body.Close() //nolint:errcheck // it was only read
	read := io.Reader(body)
	var sum *digest.Body
	if t.checksum {
		sum = digest.NewBody()
		read = io.TeeReader(body, sum)
	}
	err = t.handle(ctx, m, read)
	if err == nil && t.checksum {
		// A handler need not read to the end; the checksum is of the whole.
		if _, err = io.Copy(io.Discard, read); err == nil {
			t.handled.Store(m, sum.Sum())
		}
	}
	if err != nil {
		return client.RetryAfter(t.retryDelay, err)
	}
	return nil
}

// result counts a message that is acknowledged, or was not done.
func (t *tally) result(m *client.Received, err error) {
	t.took.Store(int64(time.Since(t.began)))
	sum, summed := t.handled.LoadAndDelete(m)
	if err != nil {
		t.fail(m.ID)
		var retry *client.RetryError
		switch {
		case errors.Is(err, client.ErrClaimLost):
			err = errLost
		case errors.As(err, &retry):
			err = retry.Err
		}
		t.report.failed(m.ID.String(), err)
		return
	}
	t.done.Add(1)
	t.mu.Lock()
	delete(t.open, m.ID)
	t.mu.Unlock()
	t.report.back()
	t.bytes.Add(uint64(m.Size))
	if summed {
		t.sum.Merge(sum.(digest.Sum)) //nolint:forcetypeassert // the map holds nothing else
	}
}

// maxOpen bounds the memory of a command that runs for months.
const maxOpen = 100_000

func (t *tally) fail(id client.MessageID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.open) == maxOpen {
		t.older += maxOpen
		t.open = nil
	}
	if t.open == nil {
		t.open = make(map[client.MessageID]struct{})
	}
	t.open[id] = struct{}{}
}

// failed is how many messages were delivered and not done.
func (t *tally) failed() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.older + uint64(len(t.open))
}

var errLost = errors.New("its claim ended before it was acknowledged, so it will be delivered again")

// trouble tells of calls that fail and are made again.
func (t *tally) trouble(err error) {
	var one *client.MessageError
	if errors.Is(err, client.ErrExpired) {
		t.expired.Add(1)
	} else if !errors.As(err, &one) { // which result has told
		t.report.away(err)
	}
}
