package sim

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/compact/compacttest"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/repacktest"
)

// reclaim is the part of the model that tracks garbage collection.
type reclaim struct {
	// deleting holds the time at which each topic's deletion began, by the scheduler's clock.
	deleting map[queue.TopicID]queue.Millis
	// releasedAt holds the time at which each object last lost a ref.
	releasedAt map[object]queue.Millis
	// removedCursors holds the keys of deleted cursors.
	removedCursors map[meta.Key]bool
	// urls holds the latest expiry of a presigned URL for each object.
	urls map[string]queue.Millis
	// deleted holds the objects that were ever deleted.
	deleted map[object]bool
	// replacedRuns holds the runs of all pages that were replaced or deleted. After a merge, the logs have only the new refs.
	replacedRuns map[record.Run]bool
}

type object struct {
	key    string
	inline bool
}

func (r reclaim) clone() reclaim {
	return reclaim{
		deleting: maps.Clone(r.deleting), releasedAt: maps.Clone(r.releasedAt), removedCursors: maps.Clone(r.removedCursors),
		urls: maps.Clone(r.urls), deleted: maps.Clone(r.deleted), replacedRuns: maps.Clone(r.replacedRuns),
	}
}

func newReclaim() reclaim {
	return reclaim{
		deleting: make(map[queue.TopicID]queue.Millis), releasedAt: make(map[object]queue.Millis),
		removedCursors: make(map[meta.Key]bool), urls: make(map[string]queue.Millis),
		deleted: make(map[object]bool), replacedRuns: make(map[record.Run]bool),
	}
}

// compactor creates an instance's compactor. Its target size is so small that a few pages trigger a merge.
func (w *world) compactor(i *instance, clock queue.Clock) *compact.Service {
	store, objects, ids := &metaNet{w.net, i}, &blobNet{w.net, i}, w.ids.ids()
	i.log = segment.New(segment.Deps{
		Meta: store, Blob: objects, IDs: ids, Clock: clock, CacheBytes: 1 << 16, Producers: w.profile.producers,
	})
	tuning := compact.Tuning{TargetBytes: 100, MinListed: 3}
	if w.frequent(Compression) {
		tuning = compressionTuning()
	}
	paid := w.profile.paidCompactor && i.number%3 != 2 || w.opts.Mutation != nil && w.opts.Mutation.paidCompactor
	return compact.New(compact.Deps{
		Meta: cursorgroup.New(store, ids), Blob: objects, IDs: ids, Clock: clock, Lease: lease.New(store, ids, clock),
		Logger: slog.New(slog.DiscardHandler), Log: i.log, Tuning: tuning, PaidCalls: paid,
	})
}

func (l *workload) compact() bool {
	inst := l.instance()
	var got compact.Report
	var swept int
	sweeps := l.w.rng.IntN(3) == 0
	checks := l.w.rng.IntN(2 * maxTimeChecks) // about half of the runs end before their deadline
	roll := func(context.Context) {}
	if len(l.w.model.order) > 0 {
		id := pick(l, l.w.model.order)
		l.w.scheduleCompaction(id)
		if l.w.rng.IntN(2) == 0 {
			roll = func(ctx context.Context) { rollNow(ctx, inst, id) }
		}
	}
	l.w.begin(inst, "compact", func(ctx context.Context) (err error) {
		roll(ctx)
		ctx, cancel := l.w.withDeadline(ctx, checks)
		defer cancel()
		if got, err = inst.system.Compact.Run(ctx); err == nil && sweeps {
			swept, err = inst.system.Compact.Sweep(ctx)
		}
		if err == nil && sweeps {
			err = repacktest.RepackAll(ctx, inst.system.Topics, inst.system.Compact)
		}
		return err
	}, func(o *op) {
		if !o.ok() {
			return
		}
		o.summary = fmt.Sprintf("%+v, %d swept", got, swept)
		if got.Pages > 0 {
			l.w.count("compactions")
		}
	})
	return true
}

// maxTimeChecks is about how often a run with some work checks its deadline.
const maxTimeChecks = 24

// deadlineContext gets its deadline when it has been asked for it a given number of times. A deadline at a random time would
// hardly ever fall between two steps of a run, because most store calls take no simulated time.
type deadlineContext struct {
	context.Context //nolint:containedctx // overrides Deadline
	w               *world
	cancel          context.CancelFunc
	checksLeft      int
	end             time.Time
	timer           *time.Timer
}

// withDeadline returns a context that leaves the compactor no time for another step after the given number of checks.
func (w *world) withDeadline(ctx context.Context, checks int) (context.Context, context.CancelFunc) {
	c := &deadlineContext{w: w, checksLeft: checks}
	c.Context, c.cancel = context.WithCancel(ctx)
	return &tokenContext{c, w}, func() {
		if c.timer != nil {
			c.timer.Stop()
		}
		c.cancel()
	}
}

// Deadline implements context.Context. The run token guards the fields.
func (c *deadlineContext) Deadline() (time.Time, bool) {
	const timeLeft = 9 * time.Second // less than a step of the compactor needs
	c.w.awaitToken()
	if c.checksLeft == 0 {
		c.end = time.Now().Add(timeLeft)
		c.timer = time.AfterFunc(timeLeft, c.cancel)
		c.w.count("compactor deadlines")
	}
	c.checksLeft--
	return c.end, c.timer != nil
}

// rollNow rolls a tail regardless of its length. Runs this short would otherwise rarely create pages.
func rollNow(ctx context.Context, inst *instance, id queue.SegmentID) {
	if head, err := inst.log.Head(ctx, id); err == nil {
		_ = inst.log.Roll(ctx, head) // a failure changes nothing
	}
}

// scheduleCompaction adds a segment to the compactor's work index, as some rolls do.
func (w *world) scheduleCompaction(id queue.SegmentID) {
	work := &record.Work{Due: w.clients.now().Add(-tolerance), Segment: id}
	if log := w.model.logs[id]; w.profile.paidCompactor && w.model.retention(log) != (record.Retention{}) {
		work.Topic = log.topic
	}
	if _, err := w.rawMeta.Apply(w.background(), meta.Put{Record: work, Version: 1}); err != nil {
		w.violation("store rules", "put work record: %v", err)
	}
}

func (m *model) noteState(t *record.Topic) {
	if _, known := m.deleting[t.ID]; !known && t.State == record.TopicDeleting {
		m.deleting[t.ID] = m.w.clients.now()
	}
}

// pastDeletionGrace reports whether a topic was deleted so long ago that its data may be removed.
func (m *model) pastDeletionGrace(id queue.TopicID) bool {
	at, deleting := m.deleting[id]
	return deleting && m.w.clients.now().Sub(at) >= queue.GracePeriod-tolerance
}

// mayRemove reports whether a segment may be removed, and if so marks it as removed.
func (m *model) mayRemove(log *segmentLog) bool {
	log.removed = log.removed || m.pastDeletionGrace(log.topic)
	return log.removed
}

// longEmpty reports whether retention may remove a segment: it is sealed, all its messages are dropped, and it has had
// no commit for a week.
func (m *model) longEmpty(head *record.Head) bool {
	log := m.log(head.Segment)
	return head.Sealed && int(log.start) == len(log.msgs) && head.LastAppend.Add(7*24*time.Hour-tolerance) <= m.w.clients.now()
}

// liveSub reports whether a cursor belongs to an existing subscription, in a segment that has to stay.
func (m *model) liveSub(c *record.Cursor) bool {
	sub := m.subs[c.Subscription]
	if sub == nil {
		return false
	}
	if head, _, err := meta.Fetch[*record.Head](m.w.background(), m.w.rawMeta, record.HeadKey(c.Segment)); err == nil && m.longEmpty(head) {
		return false
	}
	have, _, err := meta.Fetch[*record.Subscription](m.w.background(), m.w.rawMeta, sub.Key())
	return err == nil && have.ID == c.Subscription && !m.pastDeletionGrace(sub.Topic)
}

// notePage notes the change of a page. A roll creates a page, and the compactor replaces pages or removes them with
// their topic.
func (t *txn) notePage(c *change) {
	if reflect.DeepEqual(c.before, c.after) {
		return // the request only checked the page
	}
	if p, ok := c.after.(*record.RefPage); ok {
		t.pages = append(t.pages, p)
	}
	if p, ok := c.before.(*record.RefPage); ok {
		t.replaced = append(t.replaced, p)
		t.m.released(p.Refs)
		for _, run := range record.RunsIn(p) {
			t.m.replacedRuns[run] = true
		}
		if c.after == nil && p.Next() <= t.m.log(p.Segment).start && t.m.pageMovePending(p.Segment, "") {
			t.m.w.count("pages deleted under an intent record")
		}
	}
}

// checkMergeIntent checks that pages get refs to a new object only while the intent record of that merge is pending
// (invariant 9). A compactor that takes over a segment's lease resolves the previous holder's intent, after which the
// previous holder's writes must have no effect. A transaction that renews the segment's lease is fenced by that instead.
func (t *txn) checkMergeIntent() {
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
		if t.renewed == compact.LeaseName(p.Segment) {
			continue
		}
		for i := range p.Refs {
			if o := p.Refs[i].Object; o != "" && !had[o] && !t.m.pageMovePending(p.Segment, o) {
				t.violation("fencing", "a page of %s gets refs to %s, but no intent record is pending", p.Segment, o)
				return
			}
		}
	}
}

// pageMovePending reports whether an intent record for moving a segment's pages to object is pending. An empty
// object matches any.
func (m *model) pageMovePending(id queue.SegmentID, object string) bool {
	for g, err := range meta.Records[*record.Garbage](m.w.background(), m.w.rawMeta, meta.Range{PK: record.WorkPK(0)}) {
		if err != nil {
			return false
		}
		if c := g.PageMove(); c != nil && g.Pending && c.Segment == id && (object == "" || c.Object == object) {
			return true
		}
	}
	return false
}

// released notes that refs were removed from their record.
func (m *model) released(refs []record.Ref) {
	for i := range refs {
		m.releasedAt[object{refs[i].Object, refs[i].Inline}] = m.w.clients.now()
	}
}

// pageAt returns the stored page that holds an offset, or nil.
func (m *model) pageAt(id queue.SegmentID, off queue.Offset) *record.RefPage {
	found, err := m.w.rawMeta.Query(m.w.background(), record.PageAt(id, off))
	if err != nil || len(found.Items) != 1 {
		return nil
	}
	page, _ := found.Items[0].Record.(*record.RefPage)
	if page == nil || page.First > off || page.Next() <= off {
		return nil
	}
	return page
}

// checkReplacedPages compares the replacements of pages with the log. They must have the same messages at the same
// offsets, although the bytes may have moved.
func (m *model) checkReplacedPages(replaced []*record.RefPage) {
	for _, old := range replaced {
		log := m.log(old.Segment)
		for off := old.First; off < old.Next(); {
			page := m.pageAt(old.Segment, off)
			if page == nil && off < log.start {
				off = log.start
				continue
			}
			if page == nil {
				if !m.mayRemove(log) {
					m.w.violation("log", "%s-%d was rolled, but its page was removed", log.id, off)
				}
				break
			}
			m.applyPage(log, page)
			off = page.Next()
		}
	}
}

// signedURL makes an object readable until a given time.
type signedURL struct {
	key   string
	until queue.Millis
}

func (m *model) presigned(urls []signedURL) {
	for _, u := range urls {
		m.urls[u.key] = max(m.urls[u.key], u.until)
	}
}

// checkDeletion checks that an object or payload record is not deleted too early.
func (m *model) checkDeletion(key string, inline bool) {
	now := m.w.clients.now()
	at, let := m.releasedAt[object{key, inline}]
	// The grace period starts when the garbage record is sent, and the write may have been in flight for maxTravel.
	if left := queue.GracePeriod - maxTravel - tolerance - now.Sub(at); let && left > 0 {
		m.w.violation("grace", "%s is deleted %s before its grace period ends", key, left)
	}
	if until := m.urls[key]; !inline && until > now.Add(tolerance) {
		m.w.violation("grace", "%s is deleted while a presigned URL is valid for another %s", key, until.Sub(now))
	}
	m.deleted[object{key, inline}] = true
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
			s.model.checkDeletion(key, false)
		}
	}
	return s.Store.Delete(ctx, keys...)
}

// checkGarbageCollection deletes a random subset of the topics, the dead-letter topic last, and then calls reclaimAll.
func (w *world) checkGarbageCollection() {
	for _, t := range w.load.topics {
		if w.rng.IntN(3) > 0 {
			continue
		}
		_ = w.runOp("delete-topic "+t.name, func(ctx context.Context, s *system.System) error { return s.Topics.Delete(ctx, t.name) }, nil)
	}
	w.reclaimAll()
}

// reclaimAll runs the compactor while all grace periods pass, and then checks that the stores hold exactly the
// reachable data.
func (w *world) reclaimAll() {
	_ = w.runOp("roll all", func(ctx context.Context, _ *system.System) error {
		for _, id := range w.model.order {
			rollNow(ctx, w.instances[0], id)
		}
		return nil
	}, nil)
	if w.database != nil { // only the leader's visit schedules a retention pass for a topic that was empty in its last one
		_ = w.runOp("visit", func(ctx context.Context, s *system.System) error {
			return repacktest.RepackAll(ctx, s.Topics, s.Compact)
		}, nil)
	}
	w.collectWithoutSweep()
	rounds := 12
	if w.streams != nil {
		for _, t := range w.streams.all {
			rounds = max(rounds, 12+2*t.Depth) // a chain of deleted forks is removed one fork at a time, in two rounds each
		}
	}
	for round := range rounds {
		time.Sleep(queue.GracePeriod + time.Minute)
		if round == 3 {
			time.Sleep(36 * time.Hour) // long enough for uploads to expire and for the sweep to examine every object
		}
		if round == 4 && w.database != nil {
			time.Sleep(compact.FullSweepInterval) // only a full sweep finds a merged object whose intent record was lost
		}
		if round == 4 && w.profile.paidCompactor {
			w.compactAll()
			time.Sleep(23 * 24 * time.Hour) // longer than compact.Service.OrphanDelay
		}
		w.compactAll()
		if w.result.Finding != nil {
			return
		}
		if w.compactorIdle() && round > 5 {
			break
		}
	}
	w.model.checkOldDataRemoved()
	w.auditStores(w.rawMeta.All(), w.objectKeys())
}

// collectWithoutSweep runs the compactor until no garbage record is left, and then checks for leaks that the orphan sweep would hide.
func (w *world) collectWithoutSweep() {
	// The merges come half a grace period before the pages of the deleted topics are dropped. So one run finds both an intent
	// record and the garbage that deletes its list.
	const halfGrace, maxRounds = queue.GracePeriod/2 + time.Minute, 6
	w.compactWithDeadlines()
	time.Sleep(halfGrace)
	for _, id := range w.model.order {
		if !w.model.logs[id].removed {
			w.scheduleCompaction(id)
		}
	}
	w.compactWithDeadlines()
	time.Sleep(halfGrace)
	w.compactWithDeadlines()
	for round := 0; round < maxRounds && w.result.Finding == nil; round++ {
		time.Sleep(queue.GracePeriod + time.Minute)
		w.compactWithDeadlines()
		records := w.rawMeta.All()
		if !slices.ContainsFunc(records, func(item meta.Item) bool { return item.Record.Kind() == meta.KindGarbage }) {
			w.checkCommittedObjectsFreed(records)
			return
		}
	}
}

// compactWithDeadlines runs the compactor with later and later deadlines, and then without one.
func (w *world) compactWithDeadlines() {
	err := w.runOp("compact without a sweep", func(ctx context.Context, s *system.System) error {
		for checks := 1; checks < maxTimeChecks; checks *= 2 {
			ending, cancel := w.withDeadline(ctx, checks)
			_, err := s.Compact.Run(ending)
			timedOut := ending.Err() != nil // a step that takes longer than the time left fails, as it does on Lambda
			cancel()
			if err != nil && !timedOut {
				return err
			}
		}
		_, err := s.Compact.Run(ctx)
		return err
	}, nil)
	if err != nil {
		w.violation("collect", "the compactor fails after faults have stopped: %v", err)
	}
}

// checkCommittedObjectsFreed checks that no object is stored without a ref if all of its messages were committed, or if the
// compactor has written it. records must have no garbage record.
func (w *world) checkCommittedObjectsFreed(records []meta.Item) {
	if w.database != nil {
		return // a failover can lose the record that leads to an object
	}
	w.count("leak checks before the sweep")
	inUse := make(map[object]bool)
	var stored []object
	for _, item := range records {
		for _, run := range record.RunsIn(item.Record) {
			inUse[object{run.Object, run.Inline}] = true
		}
		if p, ok := item.Record.(*record.Payload); ok && p.ExpiresAt() == 0 {
			stored = append(stored, object{p.ID, true})
		}
	}
	for _, key := range w.objectKeys() {
		stored = append(stored, object{key: key})
	}
	committed := w.model.committedObjects()
	for _, o := range stored {
		// A write that arrives late can bring back a deleted object, which only the sweep finds.
		if (committed[o] || strings.HasPrefix(o.key, blob.PrefixSegments)) && !inUse[o] && !w.model.deleted[o] {
			w.violation("leaked", "%s was committed and has no ref, but only the orphan sweep would delete it", o.key)
		}
	}
}

// committedObjects returns the objects of which every message was appended to a segment. It omits uploads, which a request
// that has failed may have referenced too.
func (m *model) committedObjects() map[object]bool {
	type message struct {
		object
		batch int64
		index uint32
	}
	runs := maps.Clone(m.replacedRuns)
	for _, id := range m.order {
		for i := range m.logs[id].refs {
			runs[m.logs[id].refs[i].ref.Owned()] = true
		}
	}
	seen, counts, totals := make(map[message]bool), make(map[object]uint32), make(map[object]uint32)
	for run := range runs {
		if run.Reference != "" {
			continue
		}
		o := object{run.Object, run.Inline}
		totals[o] = max(totals[o], run.Total)
		for n := run.First; n < run.First+run.Count; n++ {
			if msg := (message{o, run.Pos, n}); !seen[msg] {
				seen[msg] = true
				counts[o]++
			}
		}
	}
	committed := make(map[object]bool)
	for o, total := range totals {
		committed[o] = counts[o] == total
	}
	return committed
}

// objectKeys lists all objects.
func (w *world) objectKeys() (keys []string) {
	for info, err := range blob.Objects(w.background(), w.rawBlobs, "") {
		if err != nil {
			w.violation("collect", "the objects cannot be listed: %v", err)
			break
		}
		keys = append(keys, info.Key)
	}
	return keys
}

// auditStores checks that the records and the objects with the given keys are exactly the reachable ones.
func (w *world) auditStores(records []meta.Item, keys []string) {
	found := compacttest.Audit(records, keys, w.clients.now())
	for _, what := range found.Lost {
		w.violation("lost", "%s", what)
	}
	for _, what := range found.Leaked {
		w.violation("leaked", "%s", what)
	}
}

// compactAll runs the compactor and its sweep.
func (w *world) compactAll() {
	var got compact.Report
	err := w.runOp("compact after the drain", func(ctx context.Context, s *system.System) (err error) {
		if got, err = s.Compact.Run(ctx); err == nil {
			_, err = s.Compact.Sweep(ctx)
		}
		return err
	}, nil)
	if got.Pages > 0 {
		w.count("compactions after the drain")
	}
	if err != nil {
		w.violation("collect", "the compactor fails after faults have stopped: %v", err)
	}
}

// compactorIdle reports whether the work index is empty.
func (w *world) compactorIdle() bool {
	page, err := w.rawMeta.Query(w.background(), meta.Range{PK: record.WorkPK(0), Limit: 1})
	return err == nil && len(page.Items) == 0
}
