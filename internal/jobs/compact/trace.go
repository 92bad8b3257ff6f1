package compact

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// trace looks for refs to candidates. Refs move while it runs, so it follows the order in which they move: delayed
// entries, the entries that edits moved them to, heads, pages from the newest to the oldest, and garbage records. A ref that
// moves ahead of the trace is found later; at worst a ref is found twice.
type trace struct {
	*Service
	left   map[object]candidate
	topics map[queue.TopicID]bool
	// oldest is the earliest time of the candidates: what was appended long before refers to none.
	oldest queue.Millis
}

func (t *trace) add(o object, at queue.Millis) {
	if len(t.left) == 0 || at < t.oldest {
		t.oldest = at
	}
	t.left[o] = make(candidate)
}

func (t *trace) found(runs ...record.Run) {
	for i := range runs {
		if c := t.left[object{runs[i].Object, runs[i].Inline}]; c != nil {
			c.add(&runs[i])
		}
	}
}

// all goes through all topics: those with names before those that are being removed, because a topic leaves the first list
// for the second. Both change meanwhile, so they are read until no topic is new.
func (t *trace) all(ctx context.Context) error {
	for again := true; again; {
		again = false
		for _, list := range []func(context.Context) ([]queue.TopicID, error){t.named, t.removed} {
			ids, err := list(ctx)
			if err != nil {
				return err
			}
			for _, id := range ids {
				again = again || !t.topics[id]
				if err := t.topic(ctx, id); err != nil {
					return err
				}
			}
		}
	}
	open := false // most candidates are complete by now
	for _, c := range t.left {
		open = open || !c.complete()
	}
	for g, err := range meta.Records[*record.Garbage](ctx, t.Meta, meta.Range{PK: record.WorkPK(0)}) {
		if err != nil {
			return err
		}
		if c := g.PageMove(); c != nil && open {
			err = t.changed(ctx, c)
		} else if !g.Recheck {
			t.found(g.Runs...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// changed finds what a change drops. One that is pending may lack its object: then it has dropped nothing.
func (t *trace) changed(ctx context.Context, c *record.PageMove) error {
	l, err := t.Log.RunLists(ctx, c)
	switch {
	case err == nil:
		t.found(l.Old...)
	case !queue.Is(err, queue.KindNotFound):
		return err
	}
	return nil
}

// named lists the topics that have names, again if one was renamed meanwhile: it may have moved to the part that was read.
func (t *trace) named(ctx context.Context) ([]queue.TopicID, error) {
	for t.goOn(ctx) {
		quiet := meta.Check{Key: record.ProgressKey(record.Renames), If: meta.Absent(), Kind: meta.KindProgress}
		if item, err := t.Meta.Get(ctx, quiet.Key); err == nil {
			quiet.If = meta.At(item.Version)
		} else if !queue.Is(err, queue.KindNotFound) {
			return nil, err
		}
		ids, err := t.names(ctx)
		if err == nil {
			_, err = t.Meta.Transact(ctx, []meta.Op{quiet}) // a read could pass a transaction that is under way
		}
		if _, refused := meta.AsConditionFailed(err); !refused {
			return ids, err
		}
	}
	return nil, outOfTime()
}

func (t *trace) names(ctx context.Context) (ids []queue.TopicID, err error) {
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

func (t *trace) removed(ctx context.Context) (ids []queue.TopicID, err error) {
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

// fence makes the commits of writers void that stalled after their put. It also goes through the ancestors of a fork, which may
// have no name.
func (t *trace) fence(ctx context.Context, id queue.TopicID) error {
	now := t.Clock.Millis()
	for item, err := range meta.Items(ctx, t.Meta, meta.Range{PK: record.TopicPK(id), From: record.ForkPrefix, To: record.SegmentPrefixEnd}) {
		if err != nil {
			return err
		}
		if f, ok := item.Record.(*record.Fork); ok {
			err = t.topic(ctx, f.Parent)
		} else if seg, ok := item.Record.(*record.Segment); ok && seg.Sealed == 0 {
			_, err = t.Meta.Apply(ctx, record.Touch{Segment: seg.ID, At: now})
		}
		if err != nil && !meta.IsConditionFailed(err, meta.ReasonAbsent) {
			return err
		}
	}
	return nil
}

// topic goes through a topic, unless that was done.
func (t *trace) topic(ctx context.Context, id queue.TopicID) error {
	if t.topics[id] {
		return nil
	}
	if !t.goOn(ctx) {
		return outOfTime()
	}
	t.topics[id] = true
	if err := t.fence(ctx, id); err != nil {
		return err
	}
	shards, err := record.DelayShardsOf(ctx, t.Meta, id)
	if err != nil {
		return err
	}
	for shard := range shards {
		entries := meta.Range{PK: record.DelayedPK(id, shard), To: record.DelayedEnd}
		for d, err := range meta.Records[*record.Delayed](ctx, t.Meta, entries) {
			if err != nil {
				return err
			}
			t.found(runsOf(d.Waiting())...)
		}
	}
	if err := t.edited(ctx, id); err != nil {
		return err
	}
	for seg, err := range meta.Records[*record.Segment](ctx, t.Meta, record.SegmentsOf(id)) {
		if err == nil {
			err = t.segment(ctx, seg.ID)
		}
		if err != nil {
			return err
		}
	}
	// Segments are archived after their last commit. One that was so meanwhile is looked at twice.
	for seg, err := range meta.Records[*record.ArchivedSegment](ctx, t.Meta, meta.Range{PK: record.ArchivePK(id)}) {
		if err == nil && seg.Sealed >= t.edge() {
			err = t.segment(ctx, seg.ID)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// edge is the time before which no ref to a candidate was committed: a page's time is that of its last commit, which may lie
// before its bytes were put.
func (t *trace) edge() queue.Millis { return t.oldest.Add(-queue.GracePeriod) }

// edited finds the entries that edits have moved. They may move again behind the trace, but their forwards stay where they
// are.
func (t *trace) edited(ctx context.Context, id queue.TopicID) error {
	for f, err := range meta.Records[*record.Forward](ctx, t.Meta, meta.Range{PK: record.ForwardPK(id)}) {
		if err != nil {
			return err
		}
		for f.Entry != "" {
			d, _, err := record.FetchDelayed(ctx, t.Meta, id, f.Visible, f.Entry)
			if err == nil {
				t.found(runsOf(d.Waiting())...)
				break
			}
			if !queue.Is(err, queue.KindNotFound) {
				return err
			}
			was := f.Entry
			f, _, err = meta.Fetch[*record.Forward](ctx, t.Meta, f.Key())
			if queue.Is(err, queue.KindNotFound) || err == nil && f.Entry == was {
				break // promoted or cancelled
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// segment finds the refs of a head and then those of its pages, as far back as any can be of a candidate. Compactors move
// refs to pages of lower offsets, which come later here.
func (t *trace) segment(ctx context.Context, id queue.SegmentID) error {
	head, _, err := meta.Fetch[*record.Head](ctx, t.Meta, record.HeadKey(id))
	switch {
	case queue.Is(err, queue.KindNotFound): // it is being removed, and its pages may be left
	case err != nil:
		return err
	default:
		t.found(runsOf(head.Tail)...)
	}
	pages := record.PagesFrom(id, 0, lookLimit)
	pages.Reverse = true
	for p, err := range meta.Records[*record.RefPage](ctx, t.Meta, pages) {
		switch {
		case err != nil:
			return err
		case p.Rolled < t.edge():
			return nil
		case !t.goOn(ctx):
			return outOfTime()
		}
		t.found(runsOf(p.Refs)...)
	}
	return nil
}
