package compact

import (
	"cmp"
	"context"
	"math"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// trace searches all records for refs to a set of candidates. Refs move while it runs, so it scans in the order in
// which they move: delayed entries, the entries that edits moved them to, heads, pages from newest to oldest, and
// garbage records. A ref that moves is therefore found at its destination, and at worst twice.
//
// That holds however long the trace takes. So a trace that runs out of time or fails can be called again, and each scan
// continues after the last record that it has processed.
type trace struct {
	*Service
	candidates map[object]candidate
	// began is a time before the trace read its first record.
	began queue.Millis
	// oldest is the time of the oldest candidate. Refs that were appended long before it cannot point to a candidate.
	oldest queue.Millis
	// newest is the time of the newest candidate. If skipAfter is not 0, the trace may skip pages that were rolled later.
	newest, skipAfter queue.Millis
	// commitsEnd is a time by which every commit of a candidate is past its deadline.
	commitsEnd queue.Millis
	// readOnly saves the write to each head that aborts stalled commits. Such a pass can prove that a candidate has all its
	// owners, but not that it will get no more. It is not used where the reads of a second pass cost money.
	readOnly bool
	pacer    pacer
	tracePass
}

// tracePass is the progress and the result of one pass over the records.
type tracePass struct {
	scanned map[queue.TopicID]bool
	// topicsDone is set once all topics have been scanned.
	topicsDone bool
	positions  map[rangeID]*scanPosition
	// skipped is set if the pass has skipped newer pages. It can then prove that a candidate has owners, but not that it
	// has none.
	skipped bool
	// classified counts the candidates, in key order, that are accounted for in orphans and missing. orphans have no
	// owner, and missing are the other candidates' messages without an owner.
	classified int
	orphans    []object
	missing    []record.Run
}

// rangeID identifies a range of records by its partition and its first key.
type rangeID struct{ pk, from string }

// scanPosition is how far the scan of a range has come. last is the key after which it continues.
type scanPosition struct {
	last string
	done bool
}

func (s *Service) newTrace() *trace {
	return &trace{Service: s, candidates: make(map[object]candidate), began: s.Clock.Millis(), readOnly: !s.PaidCalls, tracePass: newTracePass()}
}

func newTracePass() tracePass {
	return tracePass{scanned: make(map[queue.TopicID]bool), positions: make(map[rangeID]*scanPosition)}
}

func (t *trace) positionIn(q meta.Range) *scanPosition {
	id := rangeID{q.PK, q.From}
	if t.positions[id] == nil {
		t.positions[id] = &scanPosition{}
	}
	return t.positions[id]
}

// scanRange calls visit for each record of type R in a range, except those for which it has already succeeded in this pass.
func scanRange[R meta.Record](ctx context.Context, t *trace, q meta.Range, visit func(R) error) error {
	pos := t.positionIn(q)
	if pos.done {
		return nil
	}
	if pos.last != "" {
		q.From = meta.After(pos.last)
	}
	for r, err := range meta.Records[R](ctx, t.Meta, q) {
		if err != nil {
			return err
		}
		if err := visit(r); err != nil {
			return err
		}
		pos.last = r.Key().SK
		if err := checkTime(ctx); err != nil {
			return err
		}
	}
	pos.done = true
	return nil
}

func (t *trace) add(o object, at queue.Millis) {
	if len(t.candidates) == 0 || at < t.oldest {
		t.oldest = at
	}
	t.newest, t.commitsEnd = max(t.newest, at), max(t.commitsEnd, at.Add(orphanAge))
	if o.isUpload() || at == 0 { // an upload can be submitted again at any time
		t.commitsEnd = math.MaxInt64
	}
	t.candidates[o] = make(candidate)
}

func (t *trace) markRefsIn(r meta.Record) {
	for ref := range record.RefsIn(r) {
		t.markOwned(ref.Owned())
	}
}

func (t *trace) markOwned(runs ...record.Run) {
	for i := range runs {
		if c := t.candidates[object{runs[i].Object, runs[i].Inline}]; c != nil {
			c.add(&runs[i])
		}
	}
}

// run scans all topics, and then the garbage records.
func (t *trace) run(ctx context.Context) error {
	if !t.topicsDone {
		if err := t.scanTopics(ctx); err != nil {
			return err
		}
		t.topicsDone = true
	}
	incomplete := false // most candidates are complete by now
	for _, c := range t.candidates {
		incomplete = incomplete || !c.complete()
	}
	return scanRange(ctx, t, meta.Range{PK: record.WorkPK(0)}, func(g *record.Garbage) error {
		if move := g.PageMove(); move != nil && incomplete {
			return t.scanRewrite(ctx, move)
		}
		if !g.Recheck {
			t.markOwned(g.Runs...)
		}
		return nil
	})
}

// scanTopics scans named topics before those that are being removed, because a topic moves from the first list to the
// second. Both lists change meanwhile, so it reads them until they have no new topic. A restored topic moves the other way,
// and can be missing from both lists in the first round, so there is always a second one.
func (t *trace) scanTopics(ctx context.Context) error {
	for round, foundNew := 0, true; foundNew; round++ {
		foundNew = round == 0
		for _, list := range []func(context.Context) ([]queue.TopicID, error){t.namedTopics, t.removedTopics} {
			ids, err := list(ctx)
			if err != nil {
				return err
			}
			for _, id := range ids {
				foundNew = foundNew || !t.scanned[id]
				if err := t.scanTopic(ctx, id); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// scanRewrite records the runs that a rewrite drops. A pending rewrite may have no object yet, and has then dropped
// nothing.
func (t *trace) scanRewrite(ctx context.Context, move *record.PageMove) error {
	lists, err := t.Log.RunLists(ctx, move)
	switch {
	case err == nil:
		t.markOwned(lists.Old...)
	case !queue.Is(err, queue.KindNotFound):
		return err
	}
	return nil
}

// namedTopics lists the topics that have names. It starts over if a topic was renamed in the meantime, because that
// name may have moved into the part that was already read.
func (t *trace) namedTopics(ctx context.Context) ([]queue.TopicID, error) {
	for {
		if err := checkTime(ctx); err != nil {
			return nil, err
		}
		noRenames := meta.Check{Key: record.RenameMarkerKey(), If: meta.Absent(), Kind: meta.KindProgress}
		if item, err := t.Meta.Get(ctx, noRenames.Key); err == nil {
			noRenames.If = meta.At(item.Version)
		} else if !queue.Is(err, queue.KindNotFound) {
			return nil, err
		}
		ids, err := t.listNames(ctx)
		if err == nil {
			_, err = t.Meta.Transact(ctx, []meta.Op{noRenames}) // a plain read could overtake a transaction in flight
		}
		if _, failed := meta.AsConditionFailed(err); !failed {
			return ids, err
		}
	}
}

func (t *trace) listNames(ctx context.Context) (ids []queue.TopicID, err error) {
	for name, err := range meta.Records[*record.Name](ctx, t.Meta, meta.Range{PK: record.NamespacePK}) {
		if err != nil {
			return nil, err
		}
		if name.Topic != "" {
			ids = append(ids, name.Topic)
		}
	}
	return ids, nil
}

func (t *trace) removedTopics(ctx context.Context) (ids []queue.TopicID, err error) {
	for r, err := range meta.Records[*record.Removal](ctx, t.Meta, meta.Range{PK: record.WorkPK(0)}) {
		if err != nil {
			return nil, err
		}
		if r.Subscription == "" {
			ids = append(ids, r.Topic)
		}
	}
	return ids, nil
}

// abortStalledCommits advances the last-append time of a topic's open heads, so that a writer that stalled after
// putting its object can no longer commit. It also scans the ancestors of a fork, which may have no name.
//
// It advances the time no further than the candidates need. That time never decreases, so a clock that is briefly far
// ahead would otherwise keep the new pages of every segment from being merged or deleted until then.
func (t *trace) abortStalledCommits(ctx context.Context, id queue.TopicID) error {
	at := min(t.Clock.Millis(), t.commitsEnd)
	forksAndSegments := meta.Range{PK: record.TopicPK(id), From: record.ForkPrefix, To: record.SegmentPrefixEnd}
	return scanRange(ctx, t, forksAndSegments, func(r meta.Record) (err error) {
		if f, ok := r.(*record.Fork); ok {
			return t.scanTopic(ctx, f.Parent)
		}
		if seg, ok := r.(*record.Segment); ok && seg.Sealed == 0 && !t.readOnly {
			_, err = t.Meta.Apply(ctx, record.Touch{Segment: seg.ID, At: at})
		}
		if meta.IsConditionFailed(err, meta.ReasonAbsent) {
			return nil
		}
		return err
	})
}

// scanTopic scans a topic, unless the pass has already done so.
func (t *trace) scanTopic(ctx context.Context, id queue.TopicID) (err error) {
	if t.scanned[id] {
		return nil
	}
	if err := checkTime(ctx); err != nil {
		return err
	}
	t.pace(ctx, &t.pacer)
	t.scanned[id] = true // already now, so that damaged fork records cannot cause an endless recursion
	defer func() { t.scanned[id] = err == nil }()
	if err := t.abortStalledCommits(ctx, id); err != nil {
		return err
	}
	if err := t.scanDelayed(ctx, id); err != nil {
		return err
	}
	err = scanRange(ctx, t, record.SegmentsOf(id), func(seg *record.Segment) error { return t.scanSegment(ctx, seg.ID) })
	if err != nil {
		return err
	}
	// The archive comes last, because a segment is added to it before it leaves the topic's partition.
	return scanRange(ctx, t, meta.Range{PK: record.ArchivePK(id)}, func(seg *record.ArchivedSegment) error {
		if seg.Sealed < t.earliestCommit() {
			return nil
		}
		return t.scanSegment(ctx, seg.ID)
	})
}

// earliestCommit returns the time before which no ref to a candidate was committed. It has a margin because a page's
// time is that of its last commit, and a commit's time can be earlier than the put of its bytes.
func (t *trace) earliestCommit() queue.Millis { return t.oldest.Add(-queue.GracePeriod) }

// scanDelayed scans a topic's delayed entries, and then those that edits have moved. An edit may move an entry into the
// part that was already scanned, but its redirect record stays in place.
func (t *trace) scanDelayed(ctx context.Context, id queue.TopicID) error {
	shards, err := record.DelayShardsOf(ctx, t.Meta, id)
	if err != nil {
		return err
	}
	for shard := range shards {
		err := scanRange(ctx, t, meta.Range{PK: record.DelayedPK(id, shard), To: record.DelayedEnd}, func(d *record.Delayed) error {
			t.markRefsIn(d)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return scanRange(ctx, t, meta.Range{PK: record.RedirectPK(id)}, func(f *record.Redirect) error { return t.followRedirect(ctx, id, f) })
}

// followRedirect scans the delayed entry that a redirect record points to, even if edits keep moving it.
func (t *trace) followRedirect(ctx context.Context, id queue.TopicID, f *record.Redirect) error {
	for f.Entry != "" {
		d, _, err := record.FetchDelayed(ctx, t.Meta, id, f.Visible, f.Entry)
		if err == nil {
			t.markRefsIn(d)
		}
		if !queue.Is(err, queue.KindNotFound) {
			return err
		}
		was := f.Entry
		if f, _, err = meta.Fetch[*record.Redirect](ctx, t.Meta, f.Key()); err != nil || f.Entry == was {
			return ignoreNotFound(err) // the message was promoted or cancelled
		}
	}
	return nil
}

// scanSegment scans a head and then its pages, as far back as they can refer to a candidate. Compactors move refs to
// pages with lower offsets, which this scan reaches later.
func (t *trace) scanSegment(ctx context.Context, id queue.SegmentID) error {
	pages := record.PagesFrom(id, 0, listLimit)
	pos := t.positionIn(pages)
	if pos.done {
		return nil
	}
	if pos.last == "" {
		head, _, err := meta.Fetch[*record.Head](ctx, t.Meta, record.HeadKey(id))
		if err == nil {
			t.markRefsIn(head)
		} else if !queue.Is(err, queue.KindNotFound) { // a segment that is being removed has no head, but may still have pages
			return err
		}
	}
	err := t.scanBackward(ctx, pages, pos, t.skipAfter != 0)
	pos.done = err == nil
	return err
}

// scanBackward scans a range of pages from newest to oldest, and advances pos. If maySkip is set and a whole query
// returns only pages that were rolled after skipAfter, it skips the rest of those. A short-lived topic can have millions
// of them.
func (t *trace) scanBackward(ctx context.Context, pages meta.Range, pos *scanPosition, maySkip bool) error {
	pages.To, pages.Reverse = cmp.Or(pos.last, pages.To), true
	read := 0
	for p, err := range t.scanPages(ctx, pages) {
		if err != nil || p.Rolled < t.earliestCommit() {
			return err
		}
		t.markRefsIn(p)
		pos.last = p.Key().SK
		if err := checkTime(ctx); err != nil {
			return err
		}
		read++
		if maySkip && read == listLimit && p.Rolled > t.skipAfter {
			end, err := t.firstSkippedOffset(ctx, p)
			if err != nil {
				return err
			}
			t.skipped, pos.last = true, record.PageKey(p.Segment, end).SK
			return t.scanBackward(ctx, pages, pos, false)
		}
	}
	return nil
}

// firstSkippedOffset finds the first page that was rolled after skipAfter by binary search, given one such page.
func (t *trace) firstSkippedOffset(ctx context.Context, recent *record.RefPage) (queue.Offset, error) {
	lo, hi := queue.Offset(0), recent.First
	for lo < hi {
		mid := lo + (hi-lo)/2
		found, err := t.Meta.Query(ctx, record.PageAt(recent.Segment, mid))
		if err != nil {
			return 0, err
		}
		var page *record.RefPage
		if len(found.Items) > 0 {
			page, _ = found.Items[0].Record.(*record.RefPage)
		}
		if page != nil && page.Rolled > t.skipAfter {
			hi = page.First
		} else {
			lo = mid + 1
		}
	}
	return hi, nil
}
