package cli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const expectedFlag = "--expected-offset"

// onlySegment is a placeholder for the ID of a topic's only segment, until resolveSegment looks it up.
const onlySegment = queue.SegmentID("")

func parseExpected(text string) (client.Offsets, error) {
	if n, err := strconv.ParseUint(text, 10, offsetBits); err == nil {
		return client.Offsets{onlySegment: queue.Offset(n)}, nil
	}
	return parseCut(expectedFlag, text)
}

// collector is a load.Sender that collects the messages for a single request.
type collector struct {
	messages []client.Message
	bytes    int
}

// SendFunc implements load.Sender.
func (g *collector) SendFunc(_ context.Context, m client.Message, done func(client.Result)) error {
	if g.bytes += len(m.Body); len(g.messages) == queue.MaxBatchRecords || g.bytes > queue.MaxRequestBytes {
		return fmt.Errorf("with %s the input is sent in one request, which is limited to %d messages and %d bytes", expectedFlag, queue.MaxBatchRecords, queue.MaxRequestBytes)
	}
	g.messages = append(g.messages, m)
	done(client.Result{})
	return nil
}

// Close implements load.Sender.
func (*collector) Close(context.Context) error { return nil }

// sendConditional sends the whole input in one conditional request, so that either all messages are stored or none.
func (j *produceJob) sendConditional(ctx context.Context) (digest.Sum, error) {
	var all collector
	var read load.Counts
	j.load.FailFast = true
	sum, err := load.Run(ctx, j.src, &all, j.load, &read)
	if err != nil {
		return digest.Sum{}, fmt.Errorf("nothing was produced: %w", err)
	}
	if len(all.messages) == 0 {
		return sum, fmt.Errorf("contains no messages, and %s requires at least one", expectedFlag)
	}
	guard := client.Guard{IdempotencyKey: "cli-" + queue.NewIDs(nil).ID(), Fence: j.sender.Fence, ExpectedOffset: &j.expected}
	var results []client.Result
	err = j.retryUnavailable(ctx, j.s, false, func() error {
		return j.s.withTimeout(ctx, func(ctx context.Context) (err error) {
			if err = j.resolveSegment(ctx); err == nil {
				results, err = j.s.client.Produce(ctx, j.topic, all.messages, guard)
			}
			return err
		})
	})
	if e, ok := errors.AsType[*client.APIError](err); ok && e.Current != nil && len(e.Current.Offsets) > 0 {
		j.notify("the next offsets are %s", formatCut(e.Current.Offsets))
	}
	if err != nil {
		return digest.Sum{}, err
	}
	next := maps.Clone(j.expected)
	for i := range results {
		if results[i].Err != nil {
			return digest.Sum{}, results[i].Err
		}
		next[results[i].ID.Segment]++
		j.counts.IDs.Set(uint64(i), &results[i])
		j.counts.Ignored.Add(uint64(min(len(results[i].Warnings), 1)))
	}
	j.notify("the next offsets are %s", formatCut(next))
	j.counts.Read.Store(read.Read.Load())
	j.counts.Sent.Store(read.Sent.Load())
	j.counts.Bytes.Store(read.Bytes.Load())
	j.counts.Keyless.Store(read.Keyless.Load())
	return sum, nil
}

// resolveSegment replaces onlySegment with the segment's ID. Each segment has its own offsets, so a bare number is
// ambiguous once the topic has had more than one.
func (j *produceJob) resolveSegment(ctx context.Context) error {
	offset, unnamed := j.expected[onlySegment]
	if !unnamed {
		return nil
	}
	all, err := collect(j.s.client.Segments(ctx, j.topic), 2)
	if err != nil {
		return err
	}
	if len(all) != 1 {
		return exit.Usagef("%s: the topic has had several segments; use SEGMENT=OFFSET,... with the IDs from: spillway segments %s", expectedFlag, j.topic)
	}
	j.expected = client.Offsets{all[0].ID: offset}
	return nil
}
