// Package transfer copies the messages of a topic to files and objects, and back.
//
// Vocabulary: a span is a part of a segment; a part is a piece of the output that was written at once; the state of an export is
// kept beside its output until that is complete.
//
// Invariants:
//   - An export has each message of its range once that was there when it began, in the order of each key.
//   - An export that was interrupted, whatever by, goes on behind the last part that is durable, and ends with the same bytes as
//     one that was not.
//   - Under the name of the output there is nothing, or all of it.
//   - Memory is bounded by some parts and the largest message.
//
// Non-goals: delayed messages, which are in no segment and are only counted; subscriptions and settings of a topic.
package transfer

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

// Export says what is copied where.
type Export struct {
	Client *client.Client
	Topic  string
	// TopicID, if set, stops the export when the name comes to mean another topic, as when a link is switched.
	TopicID queue.TopicID
	// Delayed is the number of delayed messages before the export is planned. A continued export keeps its first number.
	Delayed uint64
	// HasRetentionAge: the segments may begin with messages that are too old to be read, but are not removed yet.
	HasRetentionAge bool
	// From and To limit it to a range, which To is not a part of. A message as a bound limits it to the message's segment.
	From, To Bound
	Form     Form
	Target   Target
	// Command is the same for the same export: what another one has left at the target is not continued.
	Command string
	// Persist makes a call, and makes it again while the server is away.
	Persist func(ctx context.Context, call func() error) error
	// Report hears of messages that cannot be read and are left out.
	Report func(id queue.MessageID, err error)
	// FailFast ends the export at the first message that cannot be read.
	FailFast bool

	// Continues is when the export began that this one takes up, if it does; Total is the number of its messages. Open sets both.
	Continues time.Time
	Total     uint64
	// Done counts messages while it runs, also those that were left out.
	Done atomic.Uint64

	state *state
	// oldServer: the server cannot return redriven messages.
	oldServer atomic.Bool
}

// Counts are what has become of the messages of an export.
type Counts struct {
	Messages uint64 `json:"messages"`
	// Bytes are those of the bodies.
	Bytes uint64 `json:"bytes"`
	// Gone are messages that have expired or were removed.
	Gone uint64 `json:"gone"`
	// Removed are those of Gone that a purge, a truncation or retention has removed since the export began.
	Removed uint64 `json:"removed,omitempty"`
	// Unreadable are messages that were reported.
	Unreadable uint64 `json:"unreadable"`
	// Delayed are messages that were not visible yet, and are left out.
	Delayed uint64 `json:"delayed,omitempty"`
	// Redriven are those of Messages that were redriven to a single subscription.
	Redriven uint64 `json:"redriven,omitempty"`
	// MaybeRedriven are those of Gone that a server of an earlier version has skipped: they may wait for a subscription.
	MaybeRedriven uint64 `json:"maybe_redriven,omitempty"`
	// WithoutDedupID are those of Messages whose dedup ID the format cannot hold.
	WithoutDedupID uint64 `json:"without_dedup_id,omitempty"`
}

func (c *Counts) done() uint64 { return c.Messages + c.Gone + c.Unreadable }

// state is what an export needs to go on.
type state struct {
	Command string    `json:"command"`
	Began   time.Time `json:"began"`
	// Spans are left to do.
	Spans []span `json:"spans"`
	Total uint64 `json:"total"`
	Counts
	// Size is the length of the output so far, Parts is the number of its parts.
	Size  int64 `json:"size"`
	Parts int   `json:"parts"`
	// Footer is that of a Parquet file of all parts.
	Footer []byte `json:"footer,omitempty"`
	// Complete: all of the output is there, if not under its name.
	Complete bool `json:"complete,omitempty"`
	// Upload and Tags are of an object that is sent in parts.
	Upload string      `json:"upload,omitempty"`
	Tags   []objectTag `json:"tags,omitempty"`
}

// Target is where an export goes. Its methods are called one after another.
type Target interface {
	// load gives the state of an export that was not finished; nil if there is none. The error is of KindExists if the output is
	// complete and must stay.
	load(ctx context.Context) (*state, error)
	// begin makes sure that the output can be written, and makes it empty.
	begin(ctx context.Context, s *state) error
	// add writes a part behind the others, and then the state. Both are durable when it returns.
	add(ctx context.Context, data []byte, s *state) error
	// finish gives the output its name, and removes the state.
	finish(ctx context.Context, s *state) error
	// partBytes is the size from which a part is written, by the number of those before it.
	partBytes(parts int) int
	// Restart removes what an export has left that was not finished.
	Restart(ctx context.Context) error
}

// Open makes a plan, or takes up that of an export with the same Command that was interrupted. The error is of KindExists for an
// output that is complete, or was begun by another command.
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
			Message: "the output was begun by another command, which --restart gives up: " + e.state.Command,
		}
	default:
		e.Continues = e.state.Began
	}
	e.Total = e.state.Total
	e.Done.Store(e.state.done())
	return nil
}

// Run exports the messages after Open. If it ends with an error, the next one with the same Command and Target goes on from
// there. The counts are those of the whole output; with an error, of what the next one need not do again.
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
	// A message belongs to the range in which it becomes visible, so a range that has ended lacks no delayed ones.
	if e.From.ID.Segment == "" && e.To.ID.Segment == "" && (e.To.Time.IsZero() || e.To.Time.After(s.Began)) {
		s.Delayed = e.Delayed
	}
	err := e.Persist(ctx, func() (err error) {
		s.Spans, err = e.plan(ctx)
		return err
	})
	for _, one := range s.Spans {
		s.Total += uint64(one.Hi - one.Lo)
	}
	e.state = s
	return cmp.Or(err, e.Persist(ctx, func() error { return e.Target.begin(ctx, s) }))
}

// copy writes what is left, in parts. How long they are depends on the messages alone.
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

// writer turns messages into parts, and writes one while it makes the next.
type writer struct {
	export *Export
	// durable is the state with the parts that are written, last with the one that is being written. written has the outcome of
	// that; nil if there is none.
	durable *state
	last    state
	written chan error
	// counts, spans and at are those with all messages so far. at is an offset in the first span.
	counts Counts
	spans  []span
	at     queue.Offset
	part   *part
	// withoutRedriven is that of the current page.
	withoutRedriven bool
	// removed is what is not counted yet of the current page's removed messages.
	removed uint64
}

func (w *writer) page(ctx context.Context, p *page) error {
	for len(w.spans) > 0 && w.spans[0].Segment != p.segment {
		w.spans = w.spans[1:]
		w.at = 0
	}
	if len(w.spans) == 0 {
		return errors.New("messages of a segment that was not asked for")
	}
	w.at, w.withoutRedriven, w.removed = max(w.at, w.spans[0].Lo), p.withoutRedriven, p.removed
	for _, m := range p.messages {
		w.pass(m.ID.Offset)
		if err := w.message(ctx, m); err != nil {
			return err
		}
	}
	if p.err == nil {
		w.pass(p.next)
		return nil
	}
	return w.unreadable(queue.MessageID{Segment: p.segment, Offset: p.next - 1}, p.err)
}

// pass counts the messages before an offset that are not there any more.
func (w *writer) pass(next queue.Offset) {
	gone := uint64(next - w.at)
	removed := min(gone, w.removed)
	w.removed -= removed
	w.counts.Gone += gone
	w.counts.Removed += removed
	if w.withoutRedriven {
		w.counts.MaybeRedriven += gone - removed
	}
	w.move(next)
}

// move notes that the messages before an offset are done.
func (w *writer) move(next queue.Offset) {
	w.at = next
	w.export.Done.Store(w.counts.done())
}

// left are the spans without what is done.
func (w *writer) left() []span {
	if len(w.spans) == 0 {
		return nil
	}
	left := slices.Clone(w.spans)
	if left[0].Lo = max(left[0].Lo, w.at); left[0].Lo == left[0].Hi {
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
		w.pass(m.ID.Offset + 1)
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
	w.move(m.ID.Offset + 1)
	// The footer is written again with each part.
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
	w.move(id.Offset + 1)
	return nil
}

// flush has the part written.
func (w *writer) flush(ctx context.Context, last bool) (err error) {
	if last && w.part == nil && w.last.Parts == 0 { // an output without messages may have a first row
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
	next.Counts, next.Spans, next.Complete = w.counts, w.left(), last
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

// wait waits until the last part is written.
func (w *writer) wait() error {
	if w.written == nil {
		return nil
	}
	err := <-w.written
	if w.written = nil; err == nil {
		*w.durable = w.last
	}
	return err
}

// join makes one Parquet file of the parts, each of which is one.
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
