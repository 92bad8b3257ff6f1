// Package export writes the messages of a topic to a file, an S3 object or a stream, and reads such an object for an import.
//
// An export writes its output in parts, and keeps a state file next to the output until it is complete. It guarantees:
//   - Each message in the range that existed when the export began appears once, in order per key.
//   - An interrupted export resumes after the last durable part and produces the same bytes as an uninterrupted one.
//   - The output appears under its final name only when it is complete.
//   - Memory use is bounded by a few parts plus the largest message.
//
// Delayed messages are in no segment and are only counted. Subscriptions and topic settings are not exported.
package export

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Export copies a range of a topic to a Target. Call Open, then Run.
type Export struct {
	Client *client.Client
	Topic  string
	// TopicID, if set, stops the export when the name starts to refer to another topic, as when a link is switched.
	TopicID queue.TopicID
	// Delayed is the number of delayed messages before the export is planned. A resumed export keeps the original
	// count.
	Delayed uint64
	// HasRetentionAge means that segments may start with messages that are too old to read but not yet removed.
	HasRetentionAge bool
	// From (inclusive) and To (exclusive) limit the range. A message ID as a bound limits it to that message's segment.
	From, To Bound
	Form     Form
	Target   Target
	// Command identifies the export. A partial output from a different Command is not resumed.
	Command string
	// Persist runs call and retries it while the server is unavailable.
	Persist func(ctx context.Context, call func() error) error
	// Report is called for each unreadable message, which is skipped.
	Report func(id queue.MessageID, err error)
	// FailFast stops the export at the first unreadable message.
	FailFast bool

	// Continues is the start time of the export being resumed, or zero. Total is the number of messages. Open sets
	// both.
	Continues time.Time
	Total     uint64
	// Done counts the messages processed so far, including skipped ones.
	Done atomic.Uint64

	state *state
}

// Counts are the statistics of an export.
type Counts struct {
	Messages uint64 `json:"messages"`
	// Bytes is the total size of the bodies.
	Bytes uint64 `json:"bytes"`
	// Gone counts messages that expired or were removed.
	Gone uint64 `json:"gone"`
	// Removed is the subset of Gone that a purge, truncation or retention removed after the export began.
	Removed uint64 `json:"removed,omitempty"`
	// Unreadable counts the messages passed to Export.Report.
	Unreadable uint64 `json:"unreadable"`
	// Delayed counts messages that were omitted because they were not visible yet.
	Delayed uint64 `json:"delayed,omitempty"`
	// Redriven is the subset of Messages that were redriven to a single subscription.
	Redriven uint64 `json:"redriven,omitempty"`
	// WithoutDedupID is the subset of Messages whose dedup ID the format cannot hold.
	WithoutDedupID uint64 `json:"without_dedup_id,omitempty"`
}

func (c *Counts) done() uint64 { return c.Messages + c.Gone + c.Unreadable }

// state is the checkpoint from which an export resumes.
type state struct {
	Command string    `json:"command"`
	Began   time.Time `json:"began"`
	// Spans are the offset ranges that remain to be exported.
	Spans []span `json:"spans"`
	Total uint64 `json:"total"`
	Counts
	// Size is the length of the output so far, and Parts is its number of parts.
	Size  int64 `json:"size"`
	Parts int   `json:"parts"`
	// Footer is the Parquet footer that covers all parts so far.
	Footer []byte `json:"footer,omitempty"`
	// Complete means that all output is written, though perhaps not yet under its final name.
	Complete bool `json:"complete,omitempty"`
	// Upload and Tags identify an S3 multipart upload and its parts.
	Upload string      `json:"upload,omitempty"`
	Tags   []objectTag `json:"tags,omitempty"`
}

// Target is the destination of an export. Its methods are never called concurrently.
type Target interface {
	// load returns the state of an unfinished export, or nil if there is none. It returns a KindExists error if the
	// output is complete and must not be overwritten.
	load(ctx context.Context) (*state, error)
	// begin checks that the output is writable and starts an empty one.
	begin(ctx context.Context, s *state) error
	// add appends a part and then saves the state. Both are durable when it returns.
	add(ctx context.Context, data []byte, s *state) error
	// finish publishes the output under its final name and removes the state.
	finish(ctx context.Context, s *state) error
	// partBytes returns the size at which the next part is flushed, given the number of parts so far.
	partBytes(parts int) int
	// Restart removes the partial output and state of an unfinished export.
	Restart(ctx context.Context) error
}

// Open plans a new export, or resumes an interrupted one with the same Command. It returns a KindExists error if the
// output is complete or was started by a different command.
func (e *Export) Open(ctx context.Context) error {
	err := e.Persist(ctx, func() (err error) {
		e.state, err = e.Target.load(ctx)
		return err
	})
	switch {
	case err != nil:
		return err
	case e.state == nil:
		if err := e.begin(ctx); err != nil {
			return err
		}
	case e.state.Command != e.Command:
		return &queue.Error{
			Op: "export", Kind: queue.KindExists,
			Message: "the output belongs to an unfinished export with different arguments (--restart discards it): " + e.state.Command,
		}
	default:
		e.Continues = e.state.Began
	}
	e.Total = e.state.Total
	e.Done.Store(e.state.done())
	return nil
}

// Run exports the messages. Call Open first. After an error, the next export with the same Command and Target resumes
// where this one stopped. The counts cover the whole output or, after an error, its durable parts.
func (e *Export) Run(ctx context.Context) (Counts, error) {
	if !e.state.Complete {
		if err := e.copy(ctx, e.state); err != nil {
			return e.state.Counts, err
		}
	}
	return e.state.Counts, e.Persist(ctx, func() error { return e.Target.finish(ctx, e.state) })
}

func (e *Export) begin(ctx context.Context) error {
	s := &state{Command: e.Command, Began: time.Now().UTC().Truncate(time.Millisecond)}
	// A message belongs to the range in which it becomes visible, so a range in the past omits no delayed messages.
	if e.From.ID.Segment == "" && e.To.ID.Segment == "" && (e.To.Time.IsZero() || e.To.Time.After(s.Began)) {
		s.Delayed = e.Delayed
	}
	err := e.Persist(ctx, func() (err error) {
		s.Spans, err = e.plan(ctx)
		return err
	})
	if err != nil {
		return err // a state without spans would resume as a complete, empty export
	}
	for _, sp := range s.Spans {
		s.Total += uint64(sp.Hi - sp.Lo)
	}
	e.state = s
	return e.Persist(ctx, func() error { return e.Target.begin(ctx, s) })
}

// copy writes the remaining messages in parts. Part boundaries depend only on the messages.
func (e *Export) copy(ctx context.Context, s *state) (err error) {
	w := &writer{export: e, durable: s, last: *s, counts: s.Counts, spans: s.Spans}
	defer func() { err = cmp.Or(err, w.wait()) }()
	for p := range e.read(ctx, s.Spans) {
		if p.fatal != nil {
			return p.fatal
		}
		if err := w.page(ctx, p); err != nil {
			return err
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return w.flush(ctx, true)
}

// writer encodes messages into parts. It writes one part while it encodes the next.
type writer struct {
	export *Export
	// durable covers the parts already written, and last also covers the part being written. written receives the
	// result of that write, and is nil if no write is pending.
	durable *state
	last    state
	written chan error
	// counts, spans and at cover all messages processed so far. at is an offset in the first span.
	counts Counts
	spans  []span
	at     queue.Offset
	part   *part
	// removed is the number of the current page's removed messages that have not been counted yet.
	removed uint64
}

func (w *writer) page(ctx context.Context, p *page) error {
	for len(w.spans) > 0 && w.spans[0].Segment != p.segment {
		w.spans = w.spans[1:]
		w.at = 0
	}
	if len(w.spans) == 0 {
		return errors.New("received messages from a segment that was not requested")
	}
	w.at = max(w.at, w.spans[0].Lo)
	w.removed = p.removed
	for _, m := range p.messages {
		w.skipTo(m.ID.Offset)
		if err := w.message(ctx, m); err != nil {
			return err
		}
	}
	if p.err == nil {
		w.skipTo(p.next)
		return nil
	}
	return w.unreadable(queue.MessageID{Segment: p.segment, Offset: p.next - 1}, p.err)
}

// skipTo counts the messages between the current offset and next as gone.
func (w *writer) skipTo(next queue.Offset) {
	gone := uint64(next - w.at)
	removed := min(gone, w.removed)
	w.removed -= removed
	w.counts.Gone += gone
	w.counts.Removed += removed
	w.advance(next)
}

// advance marks the messages before next as done.
func (w *writer) advance(next queue.Offset) {
	w.at = next
	w.export.Done.Store(w.counts.done())
}

// remaining returns the spans that have not been processed yet.
func (w *writer) remaining() []span {
	if len(w.spans) == 0 {
		return nil
	}
	left := slices.Clone(w.spans)
	left[0].Lo = max(left[0].Lo, w.at)
	if left[0].Lo == left[0].Hi {
		left = left[1:]
	}
	return left
}

func (w *writer) message(ctx context.Context, m *client.Received) error {
	body, err := w.export.body(ctx, m)
	switch {
	case err == nil:
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case m.Err == nil && queue.Retryable(err):
		return err
	case queue.CodeOf(err) == queue.CodeMessageNotFound:
		if m.Expires.IsZero() || m.Expires.After(time.Now()) {
			w.removed++
		}
		w.skipTo(m.ID.Offset + 1)
		return nil
	default:
		return w.unreadable(m.ID, err)
	}
	if w.part == nil {
		if w.part, err = newPart(w.export.Form, w.last.Parts == 0, w.last.Began); err != nil {
			return err
		}
	}
	if err := w.part.write(m, body); err != nil {
		return fmt.Errorf("message %s: %w", m.ID, err)
	}
	w.counts.Messages++
	w.counts.Bytes += uint64(len(body))
	if redriven(m) {
		w.counts.Redriven++
	}
	if m.DedupID != "" && w.export.Form.Format == Parquet {
		w.counts.WithoutDedupID++
	}
	w.advance(m.ID.Offset + 1)
	// The footer is saved again with every part, so parts grow with it.
	if w.part.out.Len() >= max(w.export.Target.partBytes(w.last.Parts), 4*len(w.last.Footer)) {
		return w.flush(ctx, false)
	}
	return nil
}

func (w *writer) unreadable(id queue.MessageID, err error) error {
	if w.export.FailFast {
		return fmt.Errorf("message %s: %w", id, err)
	}
	w.export.Report(id, err)
	w.counts.Unreadable++
	w.advance(id.Offset + 1)
	return nil
}

// flush starts writing the current part in the background.
func (w *writer) flush(ctx context.Context, last bool) (err error) {
	if last && w.part == nil && w.last.Parts == 0 { // an output without messages may still have a header row
		if w.part, err = newPart(w.export.Form, true, w.last.Began); err != nil {
			return err
		}
	}
	var data []byte
	if w.part != nil {
		if data, err = w.part.end(); err != nil {
			return err
		}
		w.part = nil
	}
	if err := w.wait(); err != nil {
		return err
	}
	next := w.last
	next.Counts, next.Spans, next.Complete = w.counts, w.remaining(), last
	if w.export.Form.Format == Parquet {
		if data, err = next.join(data); err != nil {
			return err
		}
	}
	if len(data) > 0 {
		next.Parts++
		next.Size += int64(len(data))
	}
	w.last = next
	w.written = make(chan error, 1)
	go func(written chan<- error) {
		written <- w.export.Persist(ctx, func() error { return w.export.Target.add(ctx, data, &w.last) })
	}(w.written)
	return nil
}

// wait waits for the pending write, if any.
func (w *writer) wait() error {
	if w.written == nil {
		return nil
	}
	err := <-w.written
	w.written = nil
	if err == nil {
		*w.durable = w.last
	}
	return err
}

// join combines parts, each a complete Parquet file, into one file. It returns the bytes to append for part.
func (s *state) join(part []byte) (_ []byte, err error) {
	if len(part) > 0 {
		if s.Footer, err = parquet.Join(s.Footer, part, s.Size); err != nil {
			return nil, err
		}
	}
	if s.Complete && (s.Parts > 1 || s.Parts == 1 && len(part) > 0) {
		part = append(part, parquet.End(s.Footer)...)
	}
	return part, nil
}
