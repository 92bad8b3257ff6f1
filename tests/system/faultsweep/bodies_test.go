package faultsweep

import (
	"context"
	"io"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact/compacttest"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// body names an object or a payload record.
type body struct {
	name    string
	payload bool
}

// bodyLedger records what has reached the stores, whatever the processes were told.
type bodyLedger struct {
	mu sync.Mutex // guards the maps
	// written has what requests have stored, and committed the runs of messages that a stored ref has ever owned.
	written   map[body]bool
	committed map[record.Run]bool
}

func newBodyLedger() *bodyLedger {
	return &bodyLedger{written: make(map[body]bool), committed: make(map[record.Run]bool)}
}

func (l *bodyLedger) clone() *bodyLedger {
	return &bodyLedger{written: maps.Clone(l.written), committed: maps.Clone(l.committed)}
}

func (l *bodyLedger) noteWritten(ctx context.Context, b body) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if callerOf(ctx).isRequest {
		l.written[b] = true
	}
}

func (l *bodyLedger) noteCommitted(ref *record.Ref) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.committed[ref.Owned()] = true
}

// listener notes payload records and refs. It fails the test if a request deletes a payload record: the request cannot know
// that no commit of that record is still on its way.
func (l *bodyLedger) listener(t *testing.T) meta.Listener {
	return meta.Listener{AfterWrite: func(ctx context.Context, w meta.Write) {
		for op := range w.Ops() {
			if del, ok := op.(meta.Delete); ok && del.Kind == meta.KindPayload && callerOf(ctx).isRequest {
				t.Errorf("a request deletes the payload record %s", del.Key)
			}
			if w.Err == nil {
				l.noteOp(ctx, op)
			}
		}
	}}
}

func (l *bodyLedger) noteOp(ctx context.Context, op meta.Op) {
	switch op := op.(type) {
	case record.Append:
		if op.Payload != nil {
			l.noteWritten(ctx, body{op.Payload.ID, true})
		}
		for i := range op.Refs {
			l.noteCommitted(&op.Refs[i])
		}
	case meta.Put:
		if payload, ok := op.Record.(*record.Payload); ok {
			l.noteWritten(ctx, body{payload.ID, true})
		}
		for ref := range record.RefsIn(op.Record) {
			l.noteCommitted(ref.Ref)
		}
	}
}

// watchedObjects does for objects what bodyLedger.listener does for payload records.
type watchedObjects struct {
	blob.Store
	t      *testing.T
	ledger *bodyLedger
}

// Create implements blob.Store.
func (s watchedObjects) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	key, err := s.Store.Create(ctx, prefix, data)
	if err == nil {
		s.ledger.noteWritten(ctx, body{name: key})
	}
	return key, err
}

// Put implements blob.Store.
func (s watchedObjects) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	info, err := s.Store.Put(ctx, key, r, want)
	if err == nil {
		s.ledger.noteWritten(ctx, body{name: key})
	}
	return info, err
}

// Delete implements blob.Store.
func (s watchedObjects) Delete(ctx context.Context, keys ...string) error {
	if callerOf(ctx).isRequest {
		s.t.Errorf("a request deletes the objects %q", keys)
	}
	return s.Store.Delete(ctx, keys...)
}

// compact runs the compactor once, after a pause.
func (r *run) compact(pause time.Duration) {
	r.t.Helper()
	time.Sleep(pause)
	r.job("the compactor", func(ctx context.Context, p *testsys.Process) error {
		_, err := p.Compact.Run(ctx)
		return err
	})
}

func (r *run) truncate(topic string, before topics.Start) {
	r.t.Helper()
	r.request("a truncation", func(ctx context.Context, p *testsys.Process) error {
		_, err := p.Topics.Truncate(ctx, topic, before)
		return err
	})
	r.untruncated = slices.DeleteFunc(r.untruncated, func(name string) bool { return name == topic })
}

// afterGrace is a pause after which the garbage of the previous run is due.
const afterGrace = queue.GracePeriod + time.Minute

// dropMessages truncates the remaining topics, and lets the compactor free everything.
func (r *run) dropMessages() {
	for len(r.untruncated) > 0 {
		r.truncate(r.untruncated[0], topics.Start{Kind: topics.StartLatest})
	}
	for range 4 { // retention, its garbage, and the objects that list garbage
		r.compact(afterGrace)
	}
	if r.profile.PayloadTTL {
		r.Records.Sweep(r.Millis())
	}
}

// checkBodies requires that nothing is left but the bodies that a request has written and never committed, and that all of those
// are left. The orphan sweep must then delete them.
func (r *run) checkBodies() {
	stored := r.storedBodies()
	committed := make(map[body][]record.Run)
	for run := range r.bodies.committed {
		committed[body{run.Object, run.Inline}] = append(committed[body{run.Object, run.Inline}], run)
	}
	var leaked, deleted []string
	for b := range stored {
		if !r.bodies.written[b] || committed[b] != nil && !r.keptByUncommittedMessages(b, committed[b]) {
			leaked = append(leaked, b.name)
		}
	}
	for b := range r.bodies.written {
		expires := b.payload && r.profile.PayloadTTL && record.PayloadExpires(b.name) != 0
		if committed[b] == nil && !stored[b] && !expires {
			deleted = append(deleted, b.name)
		}
	}
	if len(stored) > 0 && !r.metFault() {
		r.t.Errorf("%d objects or payload records are left although no call has failed", len(stored))
	}
	slices.Sort(leaked)
	r.report("leaked objects or payload records", leaked)
	r.report("bodies that were never committed, and are gone before the sweep", deleted)
	if r.t.Failed() {
		return
	}
	if len(stored) > 0 {
		time.Sleep(23 * 24 * time.Hour) // where requests are paid, an orphan may stay that long
		r.Must(r.sys.Compact.Sweep(r.t.Context()))
		for range 2 { // the second run checks again for late releases
			r.compact(afterGrace)
		}
	}
	found := compacttest.Audit(r.Records.All(), r.ObjectKeys(), r.Millis())
	r.report("lost or leaked records and orphans", slices.Concat(found.Lost, found.Leaked))
}

// keptByUncommittedMessages reports whether an object stays only for messages that were never committed from it, because their
// attempt failed between two writes and another attempt stored them again. The compactor must have released all others.
func (r *run) keptByUncommittedMessages(b body, committed []record.Run) bool {
	var released []record.Run
	for _, item := range r.QueryAll(record.ObjectPK(b.name, b.payload)) {
		if release, ok := item.Record.(*record.ObjectRelease); ok {
			released = append(released, release.Run)
		}
	}
	owned := messagesOf(committed)
	return len(owned) < int(committed[0].Total) && maps.Equal(owned, messagesOf(released))
}

// storedMessage identifies a message in an object by the position of its batch, and its index there.
type storedMessage struct {
	batch int64
	index uint32
}

func messagesOf(runs []record.Run) map[storedMessage]bool {
	all := make(map[storedMessage]bool)
	for _, run := range runs {
		for i := range run.Count {
			all[storedMessage{run.Pos, run.First + i}] = true
		}
	}
	return all
}

func (r *run) storedBodies() map[body]bool {
	stored := make(map[body]bool)
	for _, key := range r.ObjectKeys() {
		stored[body{name: key}] = true
	}
	for _, item := range r.Records.All() {
		if payload, ok := item.Record.(*record.Payload); ok {
			stored[body{payload.ID, true}] = true
		}
	}
	return stored
}
