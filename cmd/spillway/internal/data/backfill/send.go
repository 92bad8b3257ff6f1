package backfill

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The topic always holds the first n jobs of the list, where n is the sum of its segments' next offsets. Each request
// appends the jobs from n on, atomically, and on the condition that every open segment still ends where the sender saw it
// end. Of all requests that start from one n, whether from a retry or another process, at most one succeeds. No step
// depends on a local file or on anything that expires.

const (
	// requestJobs and requestBytes limit one request. With one more job, it still fits a Lambda function's event.
	requestJobs  = 5000
	requestBytes = 2 << 20
	// referenceBytes is the size of uploaded bodies from which they are submitted. Until then no worker sees them, and a kill loses them.
	referenceBytes = 16 << 20
	// conflictPause lets the winner of a conflict go ahead.
	conflictPause = 200 * time.Millisecond
)

// Sender sends the jobs of a backfill.
type Sender struct {
	backfill *Backfill
	jobs     *Jobs
	// timeout limits each request except uploads, which may take any time while they make progress.
	timeout time.Duration
	// jobsPerRequest shrinks if a proxy refuses a request as too large.
	jobsPerRequest int
	ids            *queue.IDs
}

// NewSender returns a sender of the jobs that the backfill was created with.
func (b *Backfill) NewSender(jobs *Jobs, timeout time.Duration) *Sender {
	return &Sender{backfill: b, jobs: jobs, timeout: timeout, jobsPerRequest: requestJobs, ids: queue.NewIDs(nil)}
}

// Run sends the jobs that the topic lacks, and seals it. It also returns nil if the topic was sealed early, as Cancel does.
// After an error, calling it again continues.
func (s *Sender) Run(ctx context.Context) error {
	for {
		var at *position
		err := s.withTimeout(ctx, func(ctx context.Context) (err error) {
			at, err = s.backfill.readPosition(ctx)
			return err
		})
		if err != nil || at == nil {
			return err
		}
		before := at.sent
		if before == s.jobs.Len() {
			return s.withTimeout(ctx, s.backfill.seal)
		}
		switch err := s.sendFrom(ctx, at); {
		case err == nil, errors.Is(err, client.ErrTopicSealed):
		case errors.Is(err, client.ErrOffsetMismatch): // another process is sending, or a segment was split
			if err := backoff.Sleep(ctx, conflictPause); err != nil {
				return err
			}
		case errors.Is(err, client.ErrTooLarge) && s.jobsPerRequest > 1:
			s.jobsPerRequest /= 2
		case queue.Retryable(err) && at.sent > before: // only failures in a row should make the caller back off
		default:
			return err
		}
	}
}

func (s *Sender) withTimeout(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	return call(ctx)
}

// sendFrom sends the jobs after at, and advances it. A request has either inline bodies or references, so only one of them is ever pending.
func (s *Sender) sendFrom(ctx context.Context, at *position) error {
	encoder := batch.NewEncoder(batch.Options{})
	var uploaded references
	for next, err := range s.uploadAhead(ctx, at.sent) {
		if err != nil {
			return cmp.Or(s.sendBatch(ctx, at, encoder), s.sendReferences(ctx, at, &uploaded), err)
		}
		isLarge := next.uploaded != nil
		if isLarge || encoder.Len() >= s.jobsPerRequest || encoder.SizeBound() >= requestBytes {
			if err := s.sendBatch(ctx, at, encoder); err != nil {
				return err
			}
		}
		if !isLarge || !uploaded.hasRoomFor(next.job, s.jobsPerRequest) {
			if err := s.sendReferences(ctx, at, &uploaded); err != nil {
				return err
			}
		}
		if isLarge {
			uploaded.add(next)
		} else {
			next.Slot = at.slotOf(next.Key, at.sent+uint64(encoder.Len()))
			err = encoder.Add(&next.Record)
		}
		if uploaded.bodyBytes >= referenceBytes {
			err = s.sendReferences(ctx, at, &uploaded)
		}
		if err != nil {
			return err
		}
	}
	return cmp.Or(s.sendBatch(ctx, at, encoder), s.sendReferences(ctx, at, &uploaded))
}

// sendBatch sends the jobs of encoder, if it has any, and resets it.
func (s *Sender) sendBatch(ctx context.Context, at *position, encoder *batch.Encoder) error {
	if encoder.Len() == 0 {
		return nil
	}
	encoded, err := encoder.Finish(nil, s.ids.Nonce())
	if err != nil {
		return err
	}
	encoder.Reset()
	return s.commit(ctx, at, func(ctx context.Context, guard client.Guard) ([]client.Result, error) {
		return s.backfill.client.ProduceBatch(ctx, s.backfill.Name, encoded, guard)
	})
}

// references are consecutive jobs whose bodies have been uploaded.
type references struct {
	list      []client.Reference
	bodyBytes int64
	// fieldBytes is the size of their other fields.
	fieldBytes int
}

// hasRoomFor reports whether one commit can also take next. It leaves half of a commit's bytes for what the server adds.
func (r *references) hasRoomFor(next *job, maxJobs int) bool {
	return len(r.list) < min(maxJobs, queue.MaxCommitRefs) && r.fieldBytes+next.size() <= queue.MaxCommitRefBytes/2
}

func (r *references) add(next *queuedJob) {
	r.list = append(r.list, client.Reference{
		Object: next.object, Message: client.Message{Key: next.Key, Headers: next.Headers.Map(), TTL: next.TTL, DedupID: string(next.DedupID)},
		KeyDerived: true, // a job has the key of its input, or none
	})
	r.bodyBytes += next.object.Size
	r.fieldBytes += next.size()
}

// sendReferences sends the jobs of uploaded, if it has any, and resets it.
func (s *Sender) sendReferences(ctx context.Context, at *position, uploaded *references) error {
	list := uploaded.list
	if len(list) == 0 {
		return nil
	}
	*uploaded = references{}
	return s.commit(ctx, at, func(ctx context.Context, guard client.Guard) (results []client.Result, _ error) {
		outcomes, err := s.backfill.client.Reference(ctx, s.backfill.Name, list, guard)
		for _, outcome := range outcomes {
			results = append(results, outcome.Results...)
		}
		return results, err
	})
}

// commit makes one conditional request, and advances at by its jobs.
func (s *Sender) commit(ctx context.Context, at *position, request func(context.Context, client.Guard) ([]client.Result, error)) error {
	return s.withTimeout(ctx, func(ctx context.Context) error {
		results, err := request(ctx, client.Guard{Fence: s.backfill.fenceToken(), ExpectedOffset: &at.offsets, Copies: true})
		if err != nil {
			return err
		}
		for i := range results {
			if results[i].Err != nil {
				return results[i].Err
			}
			at.offsets[results[i].ID.Segment]++
			at.sent++
		}
		return nil
	})
}

// position is the end of the jobs' topic.
type position struct {
	// sent is the number of jobs in the topic.
	sent uint64
	// offsets and ranges describe the open segments.
	offsets client.Offsets
	ranges  []queue.SlotRange
}

// slotOf returns the slot of the job with that number. Jobs without a key take turns among the segments.
func (p *position) slotOf(key []byte, number uint64) queue.Slot {
	if len(key) > 0 {
		return queue.SlotOf(key)
	}
	return queue.Slot(p.ranges[number%uint64(len(p.ranges))].Lo)
}

// readPosition returns the end of the topic, or nil if the topic is sealed. The segments are not read atomically, but a
// request's condition fails unless all open ones were current.
func (b *Backfill) readPosition(ctx context.Context) (*position, error) {
	current, err := b.reopen(ctx)
	if err != nil {
		return nil, err
	}
	if err := current.checkNotRemoving(); err != nil || current.IsSealed() {
		return nil, err
	}
	segments, err := listSegments(ctx, b.client, b.Name)
	if err != nil {
		return nil, err
	}
	at := &position{offsets: make(client.Offsets)}
	var slots uint32
	for _, segment := range segments {
		at.sent += uint64(segment.NextOffset)
		if segment.SealedAt == 0 {
			at.offsets[segment.ID] = segment.NextOffset
			at.ranges = append(at.ranges, segment.Range)
			slots += segment.Range.Hi - segment.Range.Lo
		}
	}
	switch {
	case slots != queue.Slots:
		return nil, &queue.Error{Op: "list segments", Subject: b.Name, Kind: queue.KindUnavailable, Message: "the segments are changing"}
	case len(at.offsets) > MaxSegments:
		return nil, conflictf("topic %s has %d open segments, and a backfill can send to %d; merge some with: spillway segments merge",
			b.Name, len(at.offsets), MaxSegments)
	case lacksPredecessor(segments):
		return nil, conflictf("topic %s has dropped a segment, so it is unknown which jobs were sent", b.Name)
	case at.sent > b.Jobs:
		return nil, b.errOtherProducer()
	case current.topic.Fence == nil:
		return at, b.fence(ctx, at)
	case b.IsRestored(): // a restored fence accepts no token
		return at, b.setFence(ctx)
	}
	return at, nil
}

// fence keeps other producers out before the first job is sent. Their messages would count as jobs, and as many jobs
// would be skipped.
func (b *Backfill) fence(ctx context.Context, at *position) error {
	if at.sent > 0 { // either another process has fenced the topic since it was read, or these are not jobs
		current, err := b.reopen(ctx)
		if err == nil && current.topic.Fence == nil {
			return b.errOtherProducer()
		}
		return err
	}
	return b.setFence(ctx)
}

func (b *Backfill) setFence(ctx context.Context) error {
	_, err := b.client.FenceTopic(ctx, b.Name, b.fenceToken(), client.FenceOptions{})
	if errors.Is(err, client.ErrTopicSealed) { // the next request finds that too
		return nil
	}
	return err
}

func (b *Backfill) errOtherProducer() error {
	return conflictf("another producer has sent to topic %s, so it is unknown which of its messages are jobs; choose another name", b.Name)
}

func (b *Backfill) fenceToken() string { return "backfill-" + string(b.topic.ID) }

// IsSealed reports whether the topic was sealed when the backfill was opened, so that no more jobs can be sent.
func (b *Backfill) IsSealed() bool { return b.topic.State == client.TopicSealed }

func (b *Backfill) seal(ctx context.Context) error {
	_, err := b.client.SealTopic(ctx, b.Name, client.SealOptions{})
	return err
}

// listSegments returns the segments of a topic, each after its predecessors.
func listSegments(ctx context.Context, c *client.Client, topic string) (segments []*client.Segment, _ error) {
	for segment, err := range c.Segments(ctx, topic) {
		if err != nil {
			return nil, err
		}
		segments = append(segments, segment)
	}
	return segments, nil
}

func lacksPredecessor(segments []*client.Segment) bool {
	for _, segment := range segments {
		for _, id := range segment.Predecessors {
			if !slices.ContainsFunc(segments, func(s *client.Segment) bool { return s.ID == id }) {
				return true
			}
		}
	}
	return false
}
