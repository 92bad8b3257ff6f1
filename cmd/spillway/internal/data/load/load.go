// Package load sends the records of an input as messages: the loop of `spillway produce`.
//
// Invariants: memory is bounded by the sender's, whatever the length of the input; every record ends
// as exactly one of sent or failed; Run returns when all have.
package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Sender is a client.Producer. Its Close returns when every message has its result.
type Sender interface {
	SendFunc(ctx context.Context, m client.Message, done func(client.Result)) error
	Close(ctx context.Context) error
}

// Options say what every message gets, and when to stop.
type Options struct {
	Input input.Options
	// Open, if set, reads the records in place of Input.
	Open func(context.Context) (input.Reader, error)
	// Skip is the number of records at the beginning that are left out.
	Skip uint64
	// KeepIDs is of how many records at the beginning Counts.IDs gets the id.
	KeepIDs uint64
	// Key, Headers, Delay, TTL and DedupID override those of a record.
	Key     []byte
	Headers map[string]string
	Delay   *time.Duration
	TTL     time.Duration
	DedupID string
	// NoDelays: the topic ignores delays, so that a record with one is refused.
	NoDelays bool
	// Copy keeps apart exported messages that share a dedup ID (dedup.go). It takes memory for each ID.
	Copy bool
	// Began is when the first run of this input began; the start of Run unless set.
	Began time.Time
	// FailFast stops at the first bad record or failed message.
	FailFast bool
	// Checksum adds up the bodies of the messages that were sent.
	Checksum bool
	// Report, if set, hears of each bad record and failed message; from any goroutine.
	Report func(line int, err error)
}

// Counts are what a run has come to, readable while it goes on.
type Counts struct {
	// Read counts records, bad ones and lines that could not be told apart included; Sent, Bytes (of their bodies) and Failed count
	// messages with a result.
	Read, Sent, Bytes, Failed atomic.Uint64
	// Keyless counts messages without a key, Ignored those whose delay the topic does not honour.
	Keyless, Ignored atomic.Uint64
	// Duplicates counts those of Sent that the topic had already.
	Duplicates atomic.Uint64
	// Renamed counts messages that were sent with a derived dedup ID.
	Renamed atomic.Uint64
	// Resent is set by the caller once a request may have been sent twice, by a retry or by a run that was continued.
	Resent atomic.Bool
	// EndsInRecord: the last record that was read is incomplete, because the input ends within it.
	EndsInRecord atomic.Bool
	IDs          IDs
}

// IDs has the ids of messages by the number of their record, from 0.
type IDs struct{ of sync.Map }

// Set notes the id, or the delayed id, of a message that was stored.
func (ids *IDs) Set(record uint64, r *client.Result) {
	if r.ID.Segment == "" {
		ids.of.Store(record, new(r.Delayed.String()))
	} else {
		ids.of.Store(record, new(r.ID.String()))
	}
}

// First lists those of n records; nil stands for one that failed.
func (ids *IDs) First(n uint64) []*string {
	out := make([]*string, n)
	for i := range n {
		id, _ := ids.of.Load(i)
		out[i], _ = id.(*string)
	}
	return out
}

// ErrFailFast ends a run that was told to stop at the first failure, which has been reported.
var ErrFailFast = errors.New("stopped at the first failure")

// slabBytes is how much memory is taken at once for bodies and keys, which the reader uses again.
const slabBytes = 1 << 20

// run is one run's state.
type run struct {
	options Options
	counts  *Counts
	sum     digest.Shared
	slab    []byte
	dedup   dedupIDs // nil unless Options.Copy is set
	// stop ends the reading, abort also what is on its way.
	stop  context.CancelCauseFunc
	abort context.CancelFunc

	mu sync.Mutex // guards gone
	// gone is the first record that the server did not take in time. The failures of the others say nothing new.
	gone input.BadRecord
}

// Run sends every record of an input. The error is that of the input, of FailFast, or of a message
// that the sender did not take; messages that failed by themselves are only counted.
func Run(ctx context.Context, src io.Reader, s Sender, o Options, counts *Counts) (digest.Sum, error) {
	// What was taken is sent whatever ends the reading, but for a server that takes nothing.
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
	_ = s.Close(sending) // lists the errors that the messages' results have told
	if l.gone.Err != nil {
		l.report(l.gone.Line, l.gone.Err)
	}
	if err == nil {
		// The last messages may have been those that ended it.
		err = context.Cause(ctx)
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
		return whole(err)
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
		if err == nil { // also of skipped records, so that a continued run derives the same IDs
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
			if l.report(bad.Line, bad.Err); l.options.FailFast {
				return ErrFailFast
			}
			continue
		case err != nil && l.counts.Read.Load() == 0:
			return whole(err)
		case err != nil:
			return fmt.Errorf("after line %d: %w", last, whole(err))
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

// ErrCutOff ends a run whose input has no end.
var ErrCutOff = input.ErrCutOff

// whole explains the error of an input that is cut off.
func whole(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return ErrCutOff
	}
	return err
}

// message makes the message of a record. The error says why it is not sent. That depends on Options.Began and not on the clock,
// because a continued run must send the same messages as the one before.
func (l *run) message(rec *input.Record) (client.Message, error) {
	m := client.Message{
		Key: l.keep(rec.Key), Body: l.keep(rec.Body), Headers: l.options.Headers, DedupID: cmp.Or(l.options.DedupID, rec.DedupID),
		Delay: cmp.Or(l.options.Delay, rec.Delay), TTL: cmp.Or(l.options.TTL, rec.TTL),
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
	if m.Delay == nil && rec.Visible.After(l.options.Began) {
		m.Delay = new(until(rec.Visible))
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
		return l.refused(line, inFile(file, err))
	}
	err = s.SendFunc(ctx, m, func(result client.Result) {
		if result.Err != nil {
			if gaveUp(result.Err) {
				l.lost(line, result.Err)
				return
			}
			if l.failed(line, inFile(file, result.Err)); l.options.FailFast {
				l.stop(ErrFailFast)
			}
			return
		}
		l.counts.Sent.Add(1)
		if result.Duplicate && !l.storedByThisInput(&result, use) {
			l.counts.Duplicates.Add(1)
		} else if use.renamed {
			l.counts.Renamed.Add(1)
		}
		if record < l.options.KeepIDs {
			l.counts.IDs.Set(record, &result)
		}
		l.counts.Bytes.Add(uint64(len(m.Body)))
		if slices.Contains(result.Warnings, "delay_ignored") {
			l.counts.Ignored.Add(1)
		}
		if l.options.Checksum {
			l.sum.Add(m.Body)
		}
	})
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		// Not taken, and nobody's fault: it counts as not read.
		return context.Cause(ctx)
	case queue.Is(err, queue.KindInvalid): // of this message
		return l.refused(line, inFile(file, err))
	}
	l.failed(line, err)
	return err
}

// inFile names the file of a record, if it is one of a folder.
func inFile(name string, err error) error {
	if name == "" {
		return err
	}
	return fmt.Errorf("%s (in %s)", exit.Line(err, ""), name)
}

var errExpired = errors.New("has expired; to send it all the same, give it a ttl or remove expires_at")

var errNoDelays = errors.New("has a delay, which the topic ignores; to allow delays: spillway topic update TOPIC --delays allowed")

// refused counts a message that is not sent.
func (l *run) refused(line int, err error) error {
	if l.failed(line, err); l.options.FailFast {
		return ErrFailFast
	}
	return nil
}

// gaveUp reports whether a message failed because the server did not take it for as long as the sender
// tries. The next ones would fail so, too, each after as long; as they would if the topic is sealed or fenced.
func gaveUp(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindUnavailable, queue.KindOutcomeUnknown, queue.KindThrottled, queue.KindFull, queue.KindCanceled,
		queue.KindSealed, queue.KindFenced:
		return true
	default:
		return false
	}
}

// lost ends the run for a message that the server did not take.
func (l *run) lost(line int, err error) {
	l.counts.Failed.Add(1)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.gone.Err == nil {
		l.gone = input.BadRecord{Line: line, Err: err}
	}
	l.gone.Line = min(l.gone.Line, line)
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

// keep copies b into memory that stays.
func (l *run) keep(b []byte) []byte {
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
