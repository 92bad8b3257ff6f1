package sim

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/jobs/compact/compacttest"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// reclaim is what the model knows of what is on its way out.
type reclaim struct {
	// deleting is since when a topic is, by the scheduler's clock.
	deleting map[queue.TopicID]queue.Millis
	// let is when bytes last lost a ref.
	let map[object]queue.Millis
	// gone are cursors that were removed.
	gone map[meta.Key]bool

	mu sync.Mutex // guards urls, which ops write
	// urls is until when a presigned URL leads to an object.
	urls map[string]queue.Millis
}

type object struct {
	key    string
	inline bool
}

func newReclaim() reclaim {
	return reclaim{
		deleting: make(map[queue.TopicID]queue.Millis), let: make(map[object]queue.Millis),
		gone: make(map[meta.Key]bool), urls: make(map[string]queue.Millis),
	}
}

// compactor is an instance's: with a target so small that a few pages are enough.
func (w *world) compactor(i *instance, clock queue.Clock) *compact.Service {
	store, objects, ids := &metaNet{w.net, i}, &blobNet{w.net, i}, w.ids.ids()
	i.log = segment.New(segment.Deps{
		Meta: store, Blob: objects, IDs: ids, Clock: clock, CacheBytes: 1 << 16, Producers: w.style.producers,
	})
	return compact.New(compact.Deps{
		Meta: store, Blob: objects, IDs: ids, Clock: clock, Lease: lease.New(store, ids, clock), Logger: slog.New(slog.DiscardHandler),
		Log: i.log, Tuning: compact.Tuning{TargetBytes: 100},
	})
}

func (l *workload) compact() bool {
	inst := l.instance()
	var got compact.Report
	var swept int
	sweeps := l.w.rng.IntN(3) == 0
	roll := func(context.Context) {}
	if len(l.w.model.order) > 0 {
		id := pick(l, l.w.model.order)
		l.w.worth(id)
		if l.w.rng.IntN(2) == 0 {
			roll = func(ctx context.Context) { rollNow(ctx, inst, id) }
		}
	}
	l.w.begin(inst, "compact", func(ctx context.Context) (err error) {
		roll(ctx)
		if got, err = inst.system.Compact.Run(ctx); err == nil && sweeps {
			swept, err = inst.system.Compact.Sweep(ctx)
		}
		return err
	}, func(o *op) {
		if !o.ok() {
			return
		}
		o.said = fmt.Sprintf("%+v, %d swept", got, swept)
		if got.Pages > 0 {
			l.w.count("compactions")
		}
	})
	return true
}

// rollNow rolls a tail however short it is: pages are rare in runs of this length.
func rollNow(ctx context.Context, inst *instance, id queue.SegmentID) {
	if head, err := inst.log.Head(ctx, id); err == nil {
		_ = inst.log.Roll(ctx, head) // a failure changes nothing
	}
}

// worth notes that a segment is worth a look, as one roll in some does.
func (w *world) worth(id queue.SegmentID) {
	work := &record.Work{Due: w.clients.now().Add(-tolerance), Segment: id}
	if _, err := w.truth.Apply(w.background(), meta.Put{Record: work, Version: 1}); err != nil {
		w.find("store rules", "a note of work: %v", err)
	}
}

func (m *model) noteState(t *record.Topic) {
	if _, known := m.deleting[t.ID]; !known && t.State == record.TopicDeleting {
		m.deleting[t.ID] = m.w.clients.now()
	}
}

// dead reports whether a topic was deleted so long ago that what it held may go.
func (m *model) dead(id queue.TopicID) bool {
	at, deleting := m.deleting[id]
	return deleting && m.w.clients.now().Sub(at) >= queue.GracePeriod-tolerance
}

// mayRemove reports whether a segment may go, and notes that it does.
func (m *model) mayRemove(log *segmentLog) bool {
	log.removed = log.removed || m.dead(log.topic)
	return log.removed
}

// liveSub reports whether a cursor belongs to an existing subscription.
func (m *model) liveSub(c *record.Cursor) bool {
	sub := m.subs[c.Subscription]
	if sub == nil {
		return false
	}
	have, _, err := meta.Fetch[*record.Subscription](m.w.background(), m.w.truth, sub.Key())
	return err == nil && have.ID == c.Subscription && !m.dead(sub.Topic)
}

// page judges a change of a page: a roll makes one; a compactor replaces some, or takes them away with
// their topic.
func (t *txn) page(c *change) {
	if reflect.DeepEqual(c.before, c.after) {
		return // it was only asked for
	}
	if p, ok := c.after.(*record.RefPage); ok {
		t.pages = append(t.pages, p)
	}
	if p, ok := c.before.(*record.RefPage); ok {
		t.replaced = append(t.replaced, p)
		t.m.released(p.Refs)
	}
}

// merged checks that pages get refs to a new object only while the note of that change is pending (invariant 9): who takes over
// the lease of a segment settles what the last holder has begun, and from then on nothing that it still writes takes effect.
func (t *txn) merged() {
	had := make(map[string]bool)
	for _, p := range t.replaced {
		for i := range p.Refs {
			had[p.Refs[i].Object] = true
		}
	}
	if len(had) == 0 {
		return // a roll
	}
	for _, p := range t.pages {
		for i := range p.Refs {
			if o := p.Refs[i].Object; o != "" && !had[o] && !t.m.changing(p.Segment, o) {
				t.find("fencing", "a page of %s gets refs to %s, though no change is under way", p.Segment, o)
				return
			}
		}
	}
}

// changing reports whether the note of a change to an object is pending.
func (m *model) changing(id queue.SegmentID, object string) bool {
	for g, err := range meta.Records[*record.Garbage](m.w.background(), m.w.truth, meta.Range{PK: record.WorkPK(0)}) {
		if err != nil {
			return false
		}
		if c := g.PageMove(); c != nil && g.Pending && c.Segment == id && c.Object == object {
			return true
		}
	}
	return false
}

// released notes that refs left the place where they were.
func (m *model) released(refs []record.Ref) {
	for i := range refs {
		m.let[object{refs[i].Object, refs[i].Inline}] = m.w.clients.now()
	}
}

// paged is the page that holds an offset in the truth; nil if none does.
func (m *model) paged(id queue.SegmentID, off queue.Offset) *record.RefPage {
	found, err := m.w.truth.Query(m.w.background(), record.PageAt(id, off))
	if err != nil || len(found.Items) != 1 {
		return nil
	}
	page, _ := found.Items[0].Record.(*record.RefPage)
	if page == nil || page.First > off || page.Next() <= off {
		return nil
	}
	return page
}

// repaged compares the pages that replaced others with the log: the same messages at the same
// offsets, whose bytes may have moved.
func (m *model) repaged(replaced []*record.RefPage) {
	for _, old := range replaced {
		log := m.log(old.Segment)
		for off := old.First; off < old.Next(); {
			page := m.paged(old.Segment, off)
			if page == nil && off < log.start {
				off = log.start
				continue
			}
			if page == nil {
				if !m.mayRemove(log) {
					m.w.find("log", "%s-%d was rolled, and its page was taken away", log.id, off)
				}
				break
			}
			m.moved(log, page)
			off = page.Next()
		}
	}
}

// presigned notes that an object can be read by a URL.
func (m *model) presigned(key string, until queue.Millis) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.urls[key] = max(m.urls[key], until)
}

// deleted judges the deletion of an object or payload record.
func (m *model) deleted(key string, inline bool) {
	now := m.w.clients.now()
	at, let := m.let[object{key, inline}]
	// The note of a drop counts from when it was written, and may have been on its way since.
	if left := queue.GracePeriod - maxTravel - tolerance - now.Sub(at); let && left > 0 {
		m.w.find("grace", "%s is deleted %s before its grace period ends", key, left)
	}
	m.mu.Lock()
	until := m.urls[key]
	m.mu.Unlock()
	if !inline && until > now.Add(tolerance) {
		m.w.find("grace", "%s is deleted while a URL leads to it for %s more", key, until.Sub(now))
	}
	m.w.count("deletions")
}

// watchedObjects reports deletions to the model.
type watchedObjects struct {
	blob.Store
	model *model
}

// Delete implements blob.Store.
func (s *watchedObjects) Delete(ctx context.Context, keys ...string) error {
	for _, key := range keys {
		if _, err := s.Head(ctx, key); err == nil {
			s.model.deleted(key, false)
		}
	}
	return s.Store.Delete(ctx, keys...)
}

// collect lets all grace periods pass while compactors run, and then holds the stores to exactly what can be
// reached. Some topics are deleted before, the one that dead letters go to last and not always.
func (w *world) collect() {
	for _, t := range w.load.topics {
		if w.rng.IntN(3) > 0 {
			continue
		}
		_ = w.alone("delete-topic "+t.name, func(ctx context.Context, s *system.System) error { return s.Topics.Delete(ctx, t.name) }, nil)
	}
	w.reclaimAll()
}

// reclaimAll is collect after its deletions.
func (w *world) reclaimAll() {
	_ = w.alone("roll all", func(ctx context.Context, _ *system.System) error {
		for _, id := range w.model.order {
			rollNow(ctx, w.instances[0], id)
		}
		return nil
	}, nil)
	rounds := 12
	if w.streams != nil {
		for _, t := range w.streams.all {
			rounds = max(rounds, 12+2*t.Depth) // a chain of deleted forks goes one by one, each in two rounds
		}
	}
	for round := range rounds {
		time.Sleep(queue.GracePeriod + time.Minute)
		for _, id := range w.model.order {
			if round == 0 && !w.model.logs[id].removed {
				w.worth(id)
			}
		}
		if round == 3 {
			time.Sleep(36 * time.Hour) // past the age of uploads, and of what is judged once
		}
		w.compactAll()
		if w.result.Finding != nil {
			return
		}
		if w.idleCompactor() && round > 5 {
			break
		}
	}
	var keys []string
	for after := ""; ; {
		page, err := w.bodies.List(w.background(), "", after, queue.MaxPageSize)
		if err != nil {
			w.find("collect", "the objects cannot be listed: %v", err)
			return
		}
		for _, info := range page.Objects {
			keys = append(keys, info.Key)
			after = info.Key
		}
		if !page.More {
			break
		}
	}
	w.model.emptied()
	found := compacttest.Audit(w.truth.All(), keys, w.clients.now())
	for _, what := range found.Lost {
		w.find("lost", "%s", what)
	}
	for _, what := range found.Leaked {
		w.find("leaked", "%s", what)
	}
}

// compactAll runs a compactor and a sweep.
func (w *world) compactAll() {
	var got compact.Report
	err := w.alone("compact at last", func(ctx context.Context, s *system.System) (err error) {
		if got, err = s.Compact.Run(ctx); err == nil {
			_, err = s.Compact.Sweep(ctx)
		}
		return err
	}, nil)
	if got.Pages > 0 {
		w.count("compactions at last")
	}
	if err != nil {
		w.find("collect", "nothing fails any more, and the compactor does: %v", err)
	}
}

// idleCompactor reports whether no work is left.
func (w *world) idleCompactor() bool {
	page, err := w.truth.Query(w.background(), meta.Range{PK: record.WorkPK(0), Limit: 1})
	return err == nil && len(page.Items) == 0
}
