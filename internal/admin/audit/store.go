// Package audit finds out what an administrative request has changed, for the log.
//
// It observes the request's writes to the metadata store, so no service has to report its changes, a request that writes
// nothing has changed nothing, and the change of a concurrent request is never attributed to this one. Before a write replaces a
// record with settings, the record is read once more. Such writes are conditional on the version, so the old values are exact.
//
// Text is hidden unless fields.go lists its field as public, so a new field cannot leak a secret.
//
// Only writes that are made with the request's context are seen. Changes to objects are not.
package audit

import (
	"context"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Store is a metadata store that reports writes to the Recorder in their context.
type Store struct {
	meta.Store
	// active counts the running recorders, so that other writes usually need not search their context.
	active atomic.Int64
}

// NewStore wraps a store.
func NewStore(s meta.Store) *Store { return &Store{Store: s} }

// recorderKey includes the store, because a request may be rehearsed on another system with the same context.
type recorderKey struct{ store *Store }

// Start records the writes that are made with the returned context, until Recorder.Stop.
func (s *Store) Start(ctx context.Context) (context.Context, *Recorder) {
	s.active.Add(1)
	r := &Recorder{store: s}
	return context.WithValue(ctx, recorderKey{s}, r), r
}

type exemptKey struct{}

// Exempt returns a context whose writes are not recorded. It is for bookkeeping that any request may happen to do.
func Exempt(ctx context.Context) context.Context { return context.WithValue(ctx, exemptKey{}, true) }

func (s *Store) recorderOf(ctx context.Context) *Recorder {
	if s.active.Load() == 0 || ctx.Value(exemptKey{}) != nil {
		return nil
	}
	r, _ := ctx.Value(recorderKey{s}).(*Recorder)
	return r
}

// Apply implements meta.Store.
func (s *Store) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	r := s.recorderOf(ctx)
	if r == nil {
		return s.Store.Apply(ctx, op)
	}
	w := s.describe(ctx, op)
	result, err := s.Store.Apply(ctx, op)
	r.add(w, err)
	return result, err
}

// Transact implements meta.Store.
func (s *Store) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	r := s.recorderOf(ctx)
	if r == nil {
		return s.Store.Transact(ctx, ops)
	}
	w := s.describe(ctx, ops...)
	results, err := s.Store.Transact(ctx, ops)
	r.add(w, err)
	return results, err
}

// write is the effect that a write has if it succeeds.
type write struct {
	// significant is false if the write changes only timestamps and bookkeeping.
	significant bool
	changes     []Change
}

func (s *Store) describe(ctx context.Context, ops ...meta.Op) (w write) {
	for _, op := range ops {
		var kind meta.Kind
		var next meta.Record
		var condition meta.Condition
		switch op := op.(type) {
		case meta.Check:
			continue
		case meta.Put:
			kind, next, condition = op.Record.Kind(), op.Record, op.If
		case meta.Delete:
			kind, condition = op.Kind, op.If
		default:
			w.significant = true
			continue
		}
		if !hasSettings(kind) {
			w.significant = w.significant || !isBookkeeping(kind)
			continue
		}
		old, known := s.readOld(ctx, op.Target(), condition)
		changes, differs := compare(old, next)
		if !known {
			changes = append(changes, unreadable(kind, next))
		}
		if name := jobQueueTopicName(next, ops); name != "" {
			for i := range changes {
				changes[i].Name = name
			}
		}
		w.changes = append(w.changes, changes...)
		w.significant = w.significant || differs || !known
	}
	w.changes = append(w.changes, rescheduled(ops)...)
	return w
}

// jobQueueTopicName returns the name with which ops create r, if that is a topic of a job queue. One request creates several, and
// their records lack their names.
func jobQueueTopicName(r meta.Record, ops []meta.Op) string {
	topic, ok := r.(*record.Topic)
	if !ok || topic.JobQueueMark().ID == "" {
		return ""
	}
	for _, op := range ops {
		put, _ := op.(meta.Put)
		if name, ok := put.Record.(*record.Name); ok && name.Topic == topic.ID {
			return name.Name
		}
	}
	return ""
}

// rescheduled returns the change of a delayed message's due time, if the ops have one. Such a transaction replaces the entry
// that the message leaves, and writes a forward to its new entry.
func rescheduled(ops []meta.Op) []Change {
	var from, to queue.Millis
	for _, op := range ops {
		put, _ := op.(meta.Put)
		switch r := put.Record.(type) {
		case *record.Delayed:
			if put.If != meta.Absent() {
				from = r.Visible
			}
		case *record.Redirect:
			to = r.Visible
		}
	}
	if from == 0 || to == 0 || from == to {
		return nil
	}
	return []Change{{Kind: "message", Field: "visible_at", Old: timeText(from), New: timeText(to)}}
}

// readOld returns the record that a write replaces, or nil. A failure must not stop the write, which may be the repair of a
// damaged record.
func (s *Store) readOld(ctx context.Context, key meta.Key, condition meta.Condition) (_ meta.Record, known bool) {
	if condition == meta.Absent() {
		return nil, true
	}
	item, err := s.Store.Get(ctx, key)
	if err != nil {
		return nil, queue.Is(err, queue.KindNotFound)
	}
	return item.Record, true
}

// isBookkeeping reports whether records of this kind only schedule background work or remember a request.
func isBookkeeping(kind meta.Kind) bool {
	switch kind {
	case meta.KindWork, meta.KindRetentionWork, meta.KindRebalanceRequest, meta.KindProgress, meta.KindAttempt, meta.KindOccurrence:
		return true
	}
	return false
}
