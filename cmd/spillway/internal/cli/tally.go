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

// consumeStats passes message bodies to a handler and counts the results.
type consumeStats struct {
	handle     func(context.Context, *client.Received, io.Reader) error
	retryDelay time.Duration // for messages whose handler fails
	checksum   bool
	report     *reporter

	start       time.Time
	elapsed     atomic.Int64 // nanoseconds until the last message was settled, excluding the final wait
	done, bytes atomic.Uint64
	expired     atomic.Uint64 // messages whose time to live ended while they waited
	sum         digest.Shared // checksum of the messages that are done
	handled     sync.Map      // *client.Received to digest.Sum, until the message is acknowledged
	unreadable  uint64        // unreadable messages that remained when the run ended

	mu sync.Mutex // guards the fields below
	// failing holds the messages whose last delivery failed. evicted counts those that were evicted from it.
	failing map[client.MessageID]struct{}
	evicted uint64
}

// message implements client.Handler.
func (t *consumeStats) message(ctx context.Context, m *client.Received) error {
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
		// The handler may not have read to the end, but the checksum covers the whole body.
		if _, err = io.Copy(io.Discard, read); err == nil {
			t.handled.Store(m, sum.Sum())
		}
	}
	if err != nil {
		return client.RetryAfter(t.retryDelay, err)
	}
	return nil
}

// onResult counts a message that was acknowledged or has failed.
func (t *consumeStats) onResult(m *client.Received, err error) {
	t.elapsed.Store(int64(time.Since(t.start)))
	sum, summed := t.handled.LoadAndDelete(m)
	if err != nil {
		t.fail(m.ID)
		var retry *client.RetryError
		switch {
		case errors.Is(err, client.ErrClaimLost):
			err = errClaimLost
		case errors.As(err, &retry):
			err = retry.Err
		}
		t.report.failed(m.ID.String(), err)
		return
	}
	t.done.Add(1)
	t.mu.Lock()
	delete(t.failing, m.ID)
	t.mu.Unlock()
	t.report.recovered()
	t.bytes.Add(uint64(m.Size))
	if summed {
		t.sum.Merge(sum.(digest.Sum)) //nolint:forcetypeassert // the map holds nothing else
	}
}

// maxFailing limits the size of consumeStats.failing, and so the memory of a command that runs for months.
const maxFailing = 100_000

func (t *consumeStats) fail(id client.MessageID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.failing) == maxFailing {
		t.evicted += maxFailing
		t.failing = nil
	}
	if t.failing == nil {
		t.failing = make(map[client.MessageID]struct{})
	}
	t.failing[id] = struct{}{}
}

// failed returns the number of messages that were delivered but never succeeded.
func (t *consumeStats) failed() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.evicted + uint64(len(t.failing))
}

var errClaimLost = errors.New("its claim ended before it was acknowledged, so it will be delivered again")

// onError reports failed requests that the consumer retries, and counts expired messages.
func (t *consumeStats) onError(err error) {
	var item *client.MessageError
	if errors.Is(err, client.ErrExpired) {
		t.expired.Add(1)
	} else if !errors.As(err, &item) { // onResult reports those
		t.report.unavailable(err)
	}
}
