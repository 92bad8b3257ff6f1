package resultload

import (
	"errors"
	"sync"

	"github.com/spillway-mq/spillway/pkg/client"
)

const maxSendJobs = 200

// sendInStages stays at most two stages ahead of the workers, so that the splits meet both sends and acks.
func (l *driver) sendInStages() {
	random := l.newRandom(1)
	for stage := range stages {
		l.awaitDelivered((stage - 1) * l.Jobs / stages)
		var splits sync.WaitGroup
		for _, topic := range []string{l.names.jobs, l.names.results} {
			splits.Go(func() { l.splitWidestSegment(topic) })
		}
		for end := (stage + 1) * l.Jobs / stages; int(l.sent.Load()) < end && l.ctx.Err() == nil; {
			n := min(1+random.IntN(maxSendJobs), end-int(l.sent.Load()))
			l.retry(func() error { return l.sendNext(n) })
		}
		splits.Wait()
	}
}

func (l *driver) seal() {
	l.retry(func() error {
		_, err := l.Client.SealTopic(l.ctx, l.names.jobs, client.SealOptions{})
		return err
	})
}

// sendNext sends the next n jobs. After an error, it must be repeated with the same n.
func (l *driver) sendNext(n int) error {
	first := int(l.sent.Load())
	messages := make([]client.Message, n)
	for i := range messages {
		messages[i] = l.source.message(first + i)
	}
	results, err := l.Client.Produce(l.ctx, l.names.jobs, messages, client.Guard{ProducerID: "sender", Sequence: l.sends + 1})
	if err != nil {
		return err
	}
	for _, r := range results {
		if r.Err != nil {
			return r.Err
		}
	}
	for i, r := range results {
		l.source.recordSend(first+i, r.JobID())
	}
	l.sends++
	l.sent.Add(int64(n))
	l.events.Add(1)
	return nil
}

func (l *driver) splitWidestSegment(topic string) {
	var widest *client.Segment
	width := func(s *client.Segment) uint64 { return uint64(s.Range.Hi - s.Range.Lo) }
	l.retry(func() error {
		for s, err := range l.Client.OpenSegments(l.ctx, topic) {
			if err != nil {
				return err
			}
			if widest == nil || width(s) > width(widest) {
				widest = s
			}
		}
		return nil
	})
	if widest == nil {
		l.fail(errors.New("found no open segment of " + topic))
		return
	}
	l.retry(func() error {
		_, err := l.Client.Split(l.ctx, topic, widest.ID, client.SplitOptions{})
		if errors.Is(err, client.ErrSegmentSealed) { // by an attempt whose response was lost
			return nil
		}
		return err
	})
}
