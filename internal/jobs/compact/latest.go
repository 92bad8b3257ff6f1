package compact

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxKeys bounds the new messages of one pass, whose keys are held in memory: in some 80 MB.
	maxKeys = 1 << 20
	// maxQuiet is the longest time between two looks at a topic.
	maxQuiet = 24 * time.Hour
)

// cleaner drops the messages of a topic that newer ones of their keys replace (docs/internals/decisions/0033).
//
// A pass first reads the keys of the messages that are new since the last one, and then goes through all older messages. It
// takes several runs if it has to. What it dropped stays dropped when it stops, and nothing depends on a pass being complete but
// the removal of tombstones.
type cleaner struct {
	*Service
	topic *record.Topic
	// unforked holds while the topic has no heirs but these. shared is up to where they read the segment that is being cleaned.
	unforked meta.Op
	heirs    heirs
	shared   queue.Offset
	config   *record.TopicConfig
	now      queue.Millis
	point    *record.CleanerCheckpoint
	version  meta.Version
	// segments are all of the topic, predecessors first.
	segments []*record.Segment
	archived map[queue.SegmentID]bool
	newest   map[messageKey]position
	// appended is the time of the latest message; rest says that the pass leaves new ones to the next.
	appended queue.Millis
	rest     bool
	report   Report
}

// latest compacts a topic by key, if its config says so and it is due.
func (s *Service) latest(ctx context.Context, id queue.TopicID) (Report, error) {
	topic, version, err := meta.Fetch[*record.Topic](ctx, s.Meta, record.TopicKey(id))
	switch {
	case queue.Is(err, queue.KindNotFound), err == nil && (topic.Config.Compaction != record.LatestPerKey || topic.State == record.TopicDeleting):
		return Report{}, nil
	case err != nil:
		return Report{}, err
	}
	c := &cleaner{Service: s, topic: topic, config: &topic.Config, now: s.Clock.Millis()}
	c.unforked = meta.Check{Key: topic.Key(), If: meta.At(version), Kind: meta.KindTopic}
	c.point, c.version, err = meta.Fetch[*record.CleanerCheckpoint](ctx, s.Meta, record.CleanerKey(id))
	switch {
	case queue.Is(err, queue.KindNotFound):
		c.point = &record.CleanerCheckpoint{Topic: id}
	case err != nil:
		return Report{}, err
	case c.point.Due > s.horizon(c.now) && topic.Modified < c.point.LastChecked:
		return Report{}, nil // another record leads to it in time
	}
	if err := c.load(ctx); err != nil || len(c.segments) == 0 {
		return Report{}, err
	}
	wait, err := c.pass(ctx)
	if err == nil {
		err = c.save(ctx, wait)
	}
	return c.report, err
}

// load lists the topic's segments. The checkpoint that was read is copied, because records do not change.
func (c *cleaner) load(ctx context.Context) (err error) {
	if c.segments, c.archived, err = c.segmentsOf(ctx, c.point.Topic); err != nil {
		return err
	}
	if c.heirs, err = c.heirsOf(ctx, c.topic); err != nil {
		return err
	}
	if c.point.Shared && len(c.heirs) == 0 {
		c.point = &record.CleanerCheckpoint{Topic: c.topic.ID}
	}
	point := *c.point
	point.Shared = len(c.heirs) > 0
	point.Marks = make(map[queue.SegmentID]record.CleanerMark)
	for _, seg := range c.segments {
		point.Marks[seg.ID] = c.point.Mark(seg)
		point.Behind = max(point.Behind, seg.Epoch)
	}
	if point.Pass != nil {
		pass := *point.Pass
		point.Pass = &pass
	}
	c.point = &point
	return nil
}

// save stores the checkpoint, together with the record that leads to it again after a wait.
func (c *cleaner) save(ctx context.Context, wait time.Duration) error {
	for id, mark := range c.point.Marks {
		if min(mark.Clean, mark.Upto, mark.Settled) == queue.MaxOffset {
			delete(c.point.Marks, id)
		}
	}
	c.point.LastChecked, c.point.Due = c.now, c.horizon(c.Clock.Millis().Add(max(wait, time.Millisecond)))
	put := meta.Put{Record: c.point, If: meta.Absent(), Version: meta.NewVersion(c.IDs)}
	if c.version != 0 {
		put.If = meta.At(c.version)
	}
	last := c.segments[len(c.segments)-1]
	_, err := c.Meta.Transact(ctx, []meta.Op{
		put,
		meta.Put{Record: &record.Work{Due: c.point.Due, Segment: last.ID, Topic: c.point.Topic}, Version: meta.NewVersion(c.IDs)},
	})
	return ignoreRefusal(err) // another compactor is at it
}

// pass begins a pass or continues one, and says how long to wait for the next run.
func (c *cleaner) pass(ctx context.Context) (wait time.Duration, err error) {
	if c.point.Pass == nil {
		if begins, err := c.begin(ctx); err != nil || !begins {
			return c.quiet(), err
		}
	}
	pass := c.point.Pass
	for _, seg := range c.segments {
		if pass.Unread > 0 && seg.ID == pass.Segment {
			if _, finished, err := c.finished(ctx, seg); err != nil || finished < pass.Unread {
				return c.quiet(), err
			}
			pass.Unread = 0
		}
	}
	if err := c.learn(ctx); err != nil {
		return 0, err
	}
	for _, seg := range c.segments {
		if cmp.Or(cmp.Compare(seg.Epoch, pass.Epoch), cmp.Compare(seg.ID, pass.Segment)) < 0 {
			continue
		}
		if seg.ID != pass.Segment {
			pass.Epoch, pass.Segment, pass.Offset = seg.Epoch, seg.ID, 0
		}
		if wait, through, err := c.clean(ctx, seg); err != nil || !through {
			return wait, err
		}
	}
	if c.end(); c.rest {
		return 0, nil
	}
	return c.Age, nil
}

// quiet is the time until the next look: the longer, the longer nothing was appended.
func (c *cleaner) quiet() time.Duration {
	return min(max(c.now.Sub(c.appended)/2, c.Age), maxQuiet)
}

// begin decides whether a pass pays, and up to where it goes: as far as messages are old enough and read by all subscriptions, and in
// segments whose predecessors it covers. So of two messages of a key the earlier one is never new to a pass that the later one is not.
func (c *cleaner) begin(ctx context.Context) (bool, error) {
	fresh := uint64(0)
	covered := make(map[queue.SegmentID]bool)
	for _, seg := range c.segments {
		mark := c.point.Marks[seg.ID]
		mark.Upto = mark.Clean
		waits := slices.ContainsFunc(seg.Predecessors, func(id queue.SegmentID) bool {
			is, known := covered[id]
			return known && !is
		})
		if mark.Clean < queue.MaxOffset && !waits {
			n, err := c.reach(ctx, seg, &mark)
			if err != nil {
				return false, err
			}
			fresh += n
		}
		covered[seg.ID] = mark.Upto == queue.MaxOffset
		c.point.Marks[seg.ID] = mark
	}
	pinned := c.point.Pinned || c.point.Shared || c.topic.Depth > 0 // what a fork inherits is not compacted
	expire := c.point.Tombstones > 0 && !pinned && c.now >= c.point.Settled.Add(c.config.TombstoneGrace)
	if expire {
		fresh += c.point.Tombstones
	}
	// All that was kept is read again, so that must be worth it; the longer ago the last pass, the less it takes.
	days := 1 + float64(c.now.Sub(c.point.Ended))/float64(24*time.Hour)
	if fresh == 0 || 2*days*float64(fresh) < float64(c.point.Kept) {
		return false, nil
	}
	c.point.Pass = &record.CleanerPass{Expire: expire}
	return true, nil
}

// reach sets up to where a pass may go in a segment, and says how many messages are new there.
func (c *cleaner) reach(ctx context.Context, seg *record.Segment, mark *record.CleanerMark) (uint64, error) {
	head, _, err := meta.Fetch[*record.Head](ctx, c.Meta, record.HeadKey(seg.ID))
	if err != nil {
		return 0, err
	}
	c.appended = max(c.appended, head.LastAppend)
	old := c.now.Add(-c.Age)
	if len(head.Tail) > 0 && head.LastAppend < old {
		if err := c.Log.Roll(ctx, head); err != nil {
			return 0, err
		}
		if head, _, err = meta.Fetch[*record.Head](ctx, c.Meta, record.HeadKey(seg.ID)); err != nil {
			return 0, err
		}
	}
	next, stop := iter.Pull2(c.Log.Since(ctx, head, old))
	loc, err, young := next()
	if stop(); err != nil {
		return 0, err
	}
	end := head.TailFirst
	if young {
		end = min(end, loc.Offset)
	}
	if end > mark.Clean {
		_, finished, err := c.finished(ctx, seg)
		if err != nil {
			return 0, err
		}
		end = min(end, finished)
	}
	mark.Upto = max(end, mark.Clean)
	n := uint64(mark.Upto - min(mark.Upto, max(mark.Clean, head.Start)))
	if head.Sealed && mark.Upto == head.Next {
		mark.Upto = queue.MaxOffset
	}
	return n, nil
}

// finished is the offset below which every subscription has finished a segment's messages.
func (c *cleaner) finished(ctx context.Context, seg *record.Segment) (head *record.Head, end queue.Offset, err error) {
	head, _, err = meta.Fetch[*record.Head](ctx, c.Meta, record.HeadKey(seg.ID))
	if end = queue.MaxOffset; err != nil || c.config.CompactUnread {
		return head, end, err
	}
	c.appended = max(c.appended, head.LastAppend)
	in := meta.Range{PK: record.TopicPK(c.point.Topic), From: record.SubscriptionPrefix, To: record.SubscriptionRangeEnd}
	for sub, err := range meta.Records[*record.Subscription](ctx, c.Meta, in) {
		if err != nil {
			return nil, 0, err
		}
		at, err := c.committed(ctx, sub, seg, head)
		if err != nil {
			return nil, 0, err
		}
		end = min(end, at)
	}
	return head, end, nil
}

// clean drops what it can of a segment, from where the pass is. If it does not get through it says when to continue.
func (c *cleaner) clean(ctx context.Context, seg *record.Segment) (wait time.Duration, through bool, err error) {
	pass, mark := c.point.Pass, c.point.Marks[seg.ID]
	if c.shared = 0; c.heirs.have(seg.Epoch) && pass.Offset < mark.Upto {
		head, _, err := meta.Fetch[*record.Head](ctx, c.Meta, record.HeadKey(seg.ID))
		if err != nil {
			return 0, false, err
		}
		for _, seen := range c.heirs.need(head) {
			c.shared = max(c.shared, seen.Next)
		}
	}
	var of holding
	defer func() {
		if of.Held != nil {
			if rerr := of.Release(ctx); err == nil {
				err = ignoreFenced(rerr)
			}
		}
	}()
	for pass.Offset < mark.Upto {
		if !c.goOn(ctx) {
			return 0, false, nil
		}
		t, err := c.thin(ctx, seg, pass.Offset, mark)
		if err != nil {
			return 0, false, err
		}
		if t.dropped > 0 && of.Held == nil {
			if of, err = c.hold(ctx, seg); err != nil || of.Held == nil {
				return time.Minute, false, err
			}
		}
		if t.dropped > 0 {
			if t.last >= of.finished { // for a subscription that was made or moved back since
				pass.Unread = t.last + 1
				return c.quiet(), false, nil
			}
			if done, err := c.apply(ctx, &of, t); err != nil || !done {
				return time.Minute, false, err
			}
		}
		pass.Offset, pass.Kept, pass.Tombstones = t.next, pass.Kept+t.kept, pass.Tombstones+t.tombstones
		c.point.Pinned = c.point.Pinned || t.pinned
	}
	return 0, true, nil
}

// holding is the lease of a segment, with what all subscriptions have finished there.
type holding struct {
	*lease.Held
	head     *record.Head
	finished queue.Offset
}

// hold takes the lease of a segment, which is nil if another compactor has it.
func (c *cleaner) hold(ctx context.Context, seg *record.Segment) (of holding, err error) {
	of.Held, err = c.lock(ctx, seg.ID)
	if queue.Is(err, queue.KindConflict) {
		return holding{}, nil
	}
	if err == nil {
		of.head, of.finished, err = c.finished(ctx, seg)
	}
	return of, err
}

// apply replaces pages by thinner ones. The head counts the bytes before: if it stops in between, the topic seems smaller than it is,
// and a limit on its size drops nothing too early.
func (c *cleaner) apply(ctx context.Context, of *holding, t *thinned) (done bool, err error) {
	freed := uint64(t.freed)
	ops := []meta.Op{record.Truncate{Segment: of.head.Segment, Start: of.head.Start, Dropped: min(of.head.Bytes, of.head.Dropped+freed)}, c.unforked}
	if c.archived[of.head.Segment] {
		sum, version, err := meta.Fetch[*record.Archive](ctx, c.Meta, record.ArchiveKey(c.point.Topic))
		if err != nil {
			return false, err
		}
		less := *sum
		less.Subtract(0, freed)
		ops = append(ops, meta.Put{Record: &less, If: meta.At(version), Version: meta.NewVersion(c.IDs)})
	}
	counted, err := c.Meta.Transact(ctx, ops)
	if err != nil {
		return false, ignoreRefusal(err)
	}
	if head, ok := counted[0].Item.Record.(*record.Head); ok {
		of.head = head
	}
	change, err := t.change(c.Service, of.head.Segment)
	if err != nil {
		return false, err
	}
	r, done, err := c.commit(ctx, change)
	if c.report.add(r); err != nil || !done {
		return false, err
	}
	err = of.KeepAlive(ctx, of.Value())
	return err == nil, ignoreFenced(err)
}

// learn reads the keys of the messages that are new to the pass. If they are too many, or take half of the time, the pass leaves the
// rest to the next one.
func (c *cleaner) learn(ctx context.Context) error {
	c.newest = make(map[messageKey]position)
	end, limited := ctx.Deadline()
	half := time.Until(end) / 2
	enough := func() bool { return len(c.newest) >= maxKeys || limited && time.Until(end) < half }
	for _, seg := range c.segments {
		mark := c.point.Marks[seg.ID]
		switch {
		case c.rest:
			mark.Upto = mark.Clean
		case mark.Clean < mark.Upto:
			upto, err := c.keys(ctx, seg, mark, enough)
			if err != nil {
				return err
			}
			c.rest = upto < mark.Upto
			mark.Upto = upto
		}
		c.point.Marks[seg.ID] = mark
	}
	return nil
}

// keys notes the new messages of a segment, until there are enough, and says up to where it came.
func (c *cleaner) keys(ctx context.Context, seg *record.Segment, mark record.CleanerMark, enough func() bool) (queue.Offset, error) {
	for item, err := range c.pages(ctx, seg.ID, mark.Clean, mark.Upto) {
		if err != nil {
			return 0, err
		}
		offset := item.page.First
		for refs := item.page.Refs; len(refs) > 0 && offset < mark.Upto; {
			if end := offset + queue.Offset(refs[0].Count); end <= mark.Clean {
				refs, offset = refs[1:], end
				continue
			}
			if offset > mark.Clean && enough() {
				return offset, nil
			}
			some, err := c.look(ctx, refs, offset, c.TargetBytes)
			if err != nil {
				return 0, err
			}
			for _, s := range some {
				if segment.TargetSubscription(s.ref) != "" {
					s.messages = nil // an old value, redriven for one subscription, must not replace the newest for all
				}
				for i, m := range s.messages {
					if at := s.offset + queue.Offset(i); m.keyed && at >= mark.Clean && at < mark.Upto {
						c.newest[m.key] = position{seg.Epoch, at}
					}
				}
				offset += queue.Offset(s.ref.Count)
			}
			refs = refs[len(some):]
		}
	}
	return mark.Upto, nil
}

// end completes a pass.
func (c *cleaner) end() {
	p := c.point
	// The grace period of tombstones begins when all that they delete is gone. Those of later passes wait for the next one.
	settle := p.Pass.Expire || p.Tombstones == 0
	for id, mark := range p.Marks {
		if mark.Clean = mark.Upto; settle {
			mark.Settled = mark.Upto
		}
		p.Marks[id] = mark
	}
	p.Ended = c.Clock.Millis()
	if settle {
		p.Settled = p.Ended
	}
	p.Kept, p.Tombstones, p.Pass = p.Pass.Kept, p.Pass.Tombstones, nil
}
