// Package load sends the records of an input as messages. It is the main loop of `spillway produce` and `spillway import`,
// whose progress a Journal stores.
//
// The Sender bounds memory use, regardless of the size of the input. Every record is counted as either sent or failed,
// and Run returns only when all records have a result.
package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Sender is the subset of client.Producer that Run uses. Close returns once every message has a result.
type Sender interface {
	SendFunc(ctx context.Context, m client.Message, done func(client.Result)) error
	Close(ctx context.Context) error
}

// Options configure a run.
type Options struct {
	Input input.Options
	// Open, if set, creates the record reader, and Input is ignored.
	Open func(context.Context) (input.Reader, error)
	// Skip is the number of leading records to skip.
	Skip uint64
	// KeepIDs is the number of leading records whose message IDs are kept in Counts.IDs.
	KeepIDs uint64
	// Key, Headers, Delay, TTL and DedupID override those of a record.
	Key     []byte
	Headers map[string]string
	Delay   *time.Duration
	TTL     time.Duration
	DedupID string
	// DeliverAt, unless zero, overrides the delay of a record.
	DeliverAt time.Time
	// NoDelays means that the topic ignores delays, so records with a delay are rejected.
	NoDelays bool
	// Import sends every record as a client.Message.Copy. Otherwise only those are copies that name their source message.
	Import bool
	// Copy preserves distinct exported messages that share a dedup ID (see dedupIDs). It uses memory for each ID.
	Copy bool
	// Began is when the first run for this input started. It defaults to the start of Run.
	Began time.Time
	// FailFast stops at the first bad record or failed message.
	FailFast bool
	// Checksum enables the checksum of the bodies that were sent.
	Checksum bool
	// Synchronous means that SendFunc reports a message's result before it returns, and keeps neither its key nor its body. They are then not copied.
	Synchronous bool
	// Report, if set, is called for each bad record and failed message. It may be called from any goroutine.
	Report func(line int, err error)
}

// Counts are the statistics of a run. They can be read while it is in progress.
type Counts struct {
	// Read counts records, including bad ones and lines that could not be split into records. Sent, Bytes (of bodies)
	// and Failed count messages that have a result.
	Read, Sent, Bytes, Failed atomic.Uint64
	// Keyless counts messages without a key.
	Keyless atomic.Uint64
	// Duplicates counts the sent messages that the topic already had.
	Duplicates atomic.Uint64
	// DelayedDuplicate is set if one of them had a delay, and so may have been meant to replace the earlier message.
	DelayedDuplicate atomic.Bool
	// Renamed counts messages that were sent with a derived dedup ID.
	Renamed atomic.Uint64
	// Resent is set by the caller once a request may have been sent twice, by a retry or a resumed run.
	Resent atomic.Bool
	// EndsInRecord is set if the input ends in the middle of the last record read.
	EndsInRecord atomic.Bool
	IDs          IDs
}

// AddDuplicate counts a message that the topic already had.
func (c *Counts) AddDuplicate(m *client.Message) {
	c.Duplicates.Add(1)
	if m.Delay != nil && *m.Delay > 0 || !m.DeliverAt.IsZero() {
		c.DelayedDuplicate.Store(true)
	}
}

// IDs maps zero-based record numbers to message IDs.
type IDs struct{ of sync.Map }

// Set records the ID, or the delayed ID, of a stored message.
func (ids *IDs) Set(record uint64, r *client.Result) {
	if r.ID.Segment == "" {
		ids.of.Store(record, new(r.Delayed.String()))
	} else {
		ids.of.Store(record, new(r.ID.String()))
	}
}

// First returns the IDs of the first n records, with nil for each record that failed.
func (ids *IDs) First(n uint64) []*string {
	out := make([]*string, n)
	for i := range n {
		id, _ := ids.of.Load(i)
		out[i], _ = id.(*string)
	}
	return out
}

// ErrFailFast is returned when Options.FailFast stops a run. The failure itself has already been reported.
var ErrFailFast = errors.New("stopped at the first failure")

// errStoppedHere is reported for the record whose error Run returns, so that the user does not see that error twice.
var errStoppedHere = errors.New("sending stopped here")

// slabBytes is the allocation size for copies of bodies and keys. They are copied because the reader reuses its
// buffers.
const slabBytes = 1 << 20

// run is the state of one call to Run.
type run struct {
	options Options
	counts  *Counts
	sum     digest.Shared
	slab    []byte
	dedup   dedupIDs // nil unless Options.Copy is set
	// stop stops reading. abort also cancels the messages in flight.
	stop  context.CancelCauseFunc
	abort context.CancelFunc

	mu sync.Mutex // guards undelivered
	// undelivered is the first record that failed with a fatal error. Later ones add nothing and are not reported.
	undelivered input.BadRecord
}

// Run sends every record of an input. It returns an error if reading fails, FailFast stops it, the sender does not
// accept a message, or a message fails with a fatal error. Other failed messages are only counted and reported.
func Run(ctx context.Context, src io.Reader, s Sender, o Options, counts *Counts) (digest.Sum, error) {
	// Messages that the sender has accepted are delivered even if reading stops, unless a fatal error aborts them.
	sending, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	l := &run{options: o, counts: counts, stop: stop, abort: abort}
	if o.Began.IsZero() {
		l.options.Began = time.Now()
	}
	if o.Copy {
		l.dedup = make(dedupIDs)
	}
	err := l.loop(ctx, src, s)
	_ = s.Close(sending) // only repeats the errors of the per-message results
	if err == nil {
		// One of the last messages may have stopped the run.
		err = context.Cause(ctx)
	}
	if reason := l.undelivered.Err; reason != nil {
		if errors.Is(err, reason) {
			reason = errStoppedHere
		}
		l.report(l.undelivered.Line, reason)
	}
	return l.sum.Sum(), err
}

func (l *run) loop(ctx context.Context, src io.Reader, s Sender) error {
	open := l.options.Open
	if open == nil {
		open = func(ctx context.Context) (input.Reader, error) { return input.New(ctx, src, l.options.Input) }
	}
	r, err := open(ctx)
	if errors.Is(err, io.EOF) {
		return nil
	}
	if err != nil {
		return inputError(err)
	}
	for last := 0; ; {
		var rec input.Record
		err := r.Next(&rec)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		bad, lost := new(input.BadRecord), uint64(1)
		if errors.As(err, &bad) {
			lost = uint64(max(bad.Lost, 1))
		}
		if !errors.Is(err, io.EOF) {
			l.counts.EndsInRecord.Store(bad.Incomplete)
		}
		var use dedupUse
		if err == nil { // track skipped records too, so that a resumed run derives the same IDs
			use = l.dedup.track(&rec)
		}
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case l.counts.Read.Load() < l.options.Skip && (err == nil || errors.As(err, &bad)):
			l.counts.Read.Add(lost)
			continue
		case errors.As(err, &bad):
			l.counts.Read.Add(lost)
			l.counts.Failed.Add(lost)
			l.report(bad.Line, bad.Err)
			if l.options.FailFast {
				return ErrFailFast
			}
			continue
		case err != nil && l.counts.Read.Load() == 0:
			return inputError(err)
		case err != nil:
			return fmt.Errorf("after line %d: %w", last, inputError(err))
		}
		last = rec.Line
		l.counts.Read.Add(1)
		if len(l.options.Key) > 0 {
			rec.Key = l.options.Key
		}
		if len(rec.Key) == 0 {
			l.counts.Keyless.Add(1)
		}
		if err := l.send(ctx, s, &rec, use); err != nil {
			return err
		}
	}
}

// ErrTruncated is returned when the input is truncated.
var ErrTruncated = input.ErrTruncated

// inputError maps an unexpected EOF to ErrTruncated.
func inputError(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return ErrTruncated
	}
	return err
}

// message converts a record to a message, or returns the reason why it cannot be sent. The decision depends on
// Options.Began and not on the clock, because a resumed run must send the same messages as the previous one.
func (l *run) message(rec *input.Record) (client.Message, error) {
	m := client.Message{
		Key: l.keep(rec.Key), Body: l.keep(rec.Body), Headers: l.options.Headers, DedupID: cmp.Or(l.options.DedupID, rec.DedupID),
		Delay: cmp.Or(l.options.Delay, rec.Delay), TTL: cmp.Or(l.options.TTL, rec.TTL),
		Copy: l.options.DedupID == "" && (l.options.Import || rec.Source.Segment != "" || rec.Scheduled),
	}
	if rec.Headers != nil {
		m.Headers = rec.Headers
		maps.Copy(m.Headers, l.options.Headers)
	}
	until := func(t time.Time) time.Duration { return max(time.Until(t).Round(time.Millisecond), time.Millisecond) }
	if m.TTL == 0 && !rec.Expires.IsZero() {
		if !rec.Expires.After(l.options.Began) {
			return m, errExpired
		}
		m.TTL = until(rec.Expires)
	}
	switch waits := rec.Visible.After(l.options.Began); {
	case !l.options.DeliverAt.IsZero():
		m.Delay, m.DeliverAt = nil, l.options.DeliverAt
	case m.Delay != nil:
	case waits && rec.Scheduled && !l.options.NoDelays:
		m.DeliverAt = rec.Visible
	case waits:
		m.Delay = new(until(rec.Visible))
	default:
		// A past time is not sent, so the server cannot validate it.
		if err := queue.ValidateDeliverAt(queue.MillisOf(rec.Visible)); err != nil {
			return m, err
		}
		if rec.Scheduled {
			m.Delay = new(time.Duration(0)) // it is overdue, so the topic's default delay must not apply
		}
	}
	if l.options.NoDelays && m.Delay != nil && *m.Delay > 0 {
		return m, errNoDelays
	}
	return m, nil
}

func (l *run) send(ctx context.Context, s Sender, rec *input.Record, use dedupUse) error {
	line, file, record := rec.Line, rec.File, l.counts.Read.Load()-1
	m, err := l.message(rec)
	if err != nil {
		return l.reject(line, inFile(file, err))
	}
	err = s.SendFunc(ctx, m, func(result client.Result) {
		if result.Err != nil {
			if IsFatal(result.Err) {
				l.failFatally(line, result.Err)
				return
			}
			l.failed(line, inFile(file, result.Err))
			if l.options.FailFast {
				l.stop(ErrFailFast)
			}
			return
		}
		l.counts.Sent.Add(1)
		if result.Duplicate && !l.storedByThisInput(&result, use) {
			l.counts.AddDuplicate(&m)
		} else if use.renamed {
			l.counts.Renamed.Add(1)
		}
		if record < l.options.KeepIDs {
			l.counts.IDs.Set(record, &result)
		}
		l.counts.Bytes.Add(uint64(len(m.Body)))
		if l.options.Checksum {
			l.sum.Add(m.Body)
		}
	})
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		// The run was canceled before the sender accepted the message, which is not a failure of the message.
		return context.Cause(ctx)
	case queue.Is(err, queue.KindInvalid): // only this message is invalid
		return l.reject(line, inFile(file, err))
	}
	l.failed(line, errStoppedHere)
	return err
}

// inFile adds the file name to err for a record that was read from a directory.
func inFile(name string, err error) error {
	if name == "" {
		return err
	}
	return fmt.Errorf("%s (in %s)", exit.Line(err, ""), name)
}

var errExpired = errors.New("has expired; to send it anyway, set a ttl or remove expires_at")

var errNoDelays = errors.New("has a delay, which the topic ignores; to allow delays: spillway topic update TOPIC --delays allowed")

// reject counts a message that is not sent. It returns ErrFailFast if the run must stop.
func (l *run) reject(line int, err error) error {
	l.failed(line, err)
	if l.options.FailFast {
		return ErrFailFast
	}
	return nil
}

// IsFatal reports whether the following messages would fail with the same error: either the sender has exhausted its
// retries, which would take as long again for each message, or the topic is sealed or fenced.
func IsFatal(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindUnavailable, queue.KindOutcomeUnknown, queue.KindThrottled, queue.KindFull, queue.KindCanceled,
		queue.KindSealed, queue.KindFenced:
		return true
	default:
		return false
	}
}

// failFatally counts a message that failed with a fatal error, and aborts the run.
func (l *run) failFatally(line int, err error) {
	l.counts.Failed.Add(1)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.undelivered.Err == nil {
		l.undelivered = input.BadRecord{Line: line, Err: err}
	}
	l.undelivered.Line = min(l.undelivered.Line, line)
	l.stop(err)
	l.abort()
}

func (l *run) failed(line int, err error) {
	l.counts.Failed.Add(1)
	l.report(line, err)
}

func (l *run) report(line int, err error) {
	if l.options.Report != nil {
		l.options.Report(line, err)
	}
}

// keep returns a copy of b that remains valid after the reader reuses its buffer, if the sender needs one.
func (l *run) keep(b []byte) []byte {
	if l.options.Synchronous {
		return b
	}
	if len(b) > slabBytes/4 {
		return append([]byte(nil), b...)
	}
	if cap(l.slab)-len(l.slab) < len(b) {
		l.slab = make([]byte, 0, slabBytes)
	}
	at := len(l.slab)
	l.slab = append(l.slab, b...)
	return l.slab[at:len(l.slab):len(l.slab)]
}
