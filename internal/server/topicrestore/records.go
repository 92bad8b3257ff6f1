package topicrestore

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxCommitOps leaves room in a transaction for the checkpoint, the check of the removal, and a pack's garbage record.
	maxCommitOps = meta.MaxTransactOps - 3
	// commitBytes is the size of records at which a transaction is full. DynamoDB accepts 4 MB.
	commitBytes = 512 << 10
)

// recordWriter writes a sequence of records in transactions, and skips those that an earlier restore has written.
type recordWriter struct {
	*restore
	// seen counts the records so far. ops has those that wait for a transaction, and bytes is their size.
	seen  int
	ops   []meta.Op
	bytes int
}

func (w *recordWriter) add(ctx context.Context, records ...meta.Record) error {
	for _, rec := range records {
		w.seen++
		if w.seen <= w.state.Records {
			continue
		}
		frame, err := record.Encode(nil, &meta.Item{Record: rec})
		if err != nil {
			return err
		}
		w.ops = append(w.ops, w.putNew(rec))
		w.bytes += len(frame)
		if len(w.ops) < maxCommitOps && w.bytes < commitBytes {
			continue
		}
		if err := w.flush(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (w *recordWriter) flush(ctx context.Context) error {
	if len(w.ops) == 0 {
		return nil
	}
	next, ops := w.state, w.ops
	next.Records = w.seen
	w.ops, w.bytes = nil, 0
	return w.commit(ctx, next, ops...)
}

// copyRecords copies the records that own no bodies. Segments and subscriptions come first, because the removal of an abandoned
// restore finds pages and cursors through them.
func (r *restore) copyRecords(ctx context.Context) error {
	w := &recordWriter{restore: r}
	for _, step := range []func(context.Context) error{w.addSegments, w.addSubscriptions, w.addReaderGroups, w.addRedirects, w.addProgress, w.flush} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (w *recordWriter) addSegments(ctx context.Context) error {
	original, _, err := record.FetchArchive(ctx, w.from.meta, w.from.ID())
	if err != nil {
		return err
	}
	archive := &record.Archive{Topic: w.state.Topic, Removed: original.Removed}
	for i, original := range w.from.segments {
		seg, head := w.renamer.segment(original), w.renamer.head(w.from.heads[i], w.clock.Millis())
		var descriptor meta.Record = seg
		if w.from.Segment(original.ID) == nil {
			descriptor = &record.ArchivedSegment{Segment: *seg, Next: head.Next}
			archive.Segments++
			archive.Add(head)
		}
		if err := w.add(ctx, descriptor, head); err != nil {
			return err
		}
	}
	if archive.Segments == 0 && archive.Removed == 0 {
		return nil
	}
	return w.add(ctx, archive)
}

func (w *recordWriter) addSubscriptions(ctx context.Context) error {
	for _, name := range slices.Sorted(maps.Keys(w.from.Subscriptions)) {
		sub := w.from.Subscriptions[name]
		restored := w.renamer.subscription(sub, w.clock.Millis())
		if err := w.add(ctx, restored); err != nil {
			return err
		}
		if err := w.addCancelMarks(ctx, sub, restored); err != nil {
			return err
		}
		if err := w.addJobCounters(ctx, sub); err != nil {
			return err
		}
		roots, err := meta.GetEach(ctx, w.from.meta, w.from.segments, func(seg *record.Segment) meta.Key { return record.CursorKey(sub.ID, seg.ID) })
		if err != nil {
			return err
		}
		for _, item := range roots {
			if root, ok := item.Record.(*record.Cursor); ok {
				if err := w.addCursor(ctx, root); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// addCancelMarks keeps the cancelled jobs that are still in a cursor from running.
func (w *recordWriter) addCancelMarks(ctx context.Context, original, restored *record.Subscription) error {
	if !original.JobQueue {
		return nil
	}
	all := meta.Range{PK: record.CancelMarksPK(record.ResultIndexOwner(original))}
	for stored, err := range meta.Records[*record.CancelMarks](ctx, w.from.meta, all) {
		if err != nil {
			return err
		}
		marks := *stored
		marks.Owner, marks.Segment = record.ResultIndexOwner(restored), w.renamer.segmentID(marks.Segment)
		if err := w.add(ctx, &marks); err != nil {
			return err
		}
	}
	return nil
}

func (w *recordWriter) addJobCounters(ctx context.Context, sub *record.Subscription) error {
	if !sub.CountsJobs() {
		return nil
	}
	counters, err := record.FetchJobCounters(ctx, w.from.meta, sub.Round.ID)
	if err != nil {
		return err
	}
	for _, c := range counters {
		if err := w.add(ctx, &record.JobCounter{Round: w.renamer.subscriptionID(c.Round), Shard: c.Shard, JobCounts: c.JobCounts}); err != nil {
			return err
		}
	}
	return nil
}

// addCursor adds a cursor with its leaves and their index. Its claims stay, and expire like those of a consumer that has stopped.
func (w *recordWriter) addCursor(ctx context.Context, root *record.Cursor) error {
	sub, seg := w.renamer.subscriptionID(root.Subscription), w.renamer.segmentID(root.Segment)
	renamed := *root
	renamed.Subscription, renamed.Segment = sub, seg
	if err := w.add(ctx, &renamed); err != nil || root.Leaves.End == 0 {
		return err
	}
	partitions := []string{root.Key().PK}
	if root.Leaves.Sharded() {
		partitions = append(partitions, record.ShardPKs(root.Subscription, root.Segment)...)
	}
	for _, pk := range partitions {
		for item, err := range meta.Items(ctx, w.from.meta, meta.Range{PK: pk}) {
			if err != nil {
				return err
			}
			switch rec := item.Record.(type) {
			case *record.Cursor:
				if leaf := *rec; leaf.Leaf != "" {
					leaf.Subscription, leaf.Segment = sub, seg
					err = w.add(ctx, &leaf)
				}
			case *record.LeafDue:
				err = w.add(ctx, &record.LeafDue{Subscription: sub, Segment: seg, At: rec.At, Leaf: rec.Leaf})
			case *record.ChainMark:
				err = w.add(ctx, &record.ChainMark{Subscription: sub, Segment: seg, Chain: rec.Chain})
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *recordWriter) addReaderGroups(ctx context.Context) error {
	groups, err := w.from.readerGroups(ctx)
	if err != nil {
		return err
	}
	for _, original := range groups {
		checkpoints := make(map[queue.SegmentID]queue.Offset)
		for member, err := range meta.Records[*record.ReaderMember](ctx, w.from.meta, record.ReaderMembers(original.Topic, original.Name)) {
			if err != nil {
				return err
			}
			for _, lease := range member.Leases {
				checkpoints[lease.Segment] = lease.Offset
			}
		}
		group, err := w.renamer.readerGroup(original, checkpoints)
		if err == nil {
			err = w.add(ctx, group)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *source) readerGroups(ctx context.Context) (groups []*record.ReaderGroup, _ error) {
	for g, err := range meta.Records[*record.ReaderGroup](ctx, s.meta, record.ReaderGroupsAfter(s.ID(), "")) {
		if err != nil {
			return nil, err
		}
		if g.Deleted == 0 {
			groups = append(groups, g)
		}
	}
	return groups, nil
}

// addRedirects adds the records through which edited delayed messages keep their IDs.
func (w *recordWriter) addRedirects(ctx context.Context) error {
	for original, err := range meta.Records[*record.Redirect](ctx, w.from.meta, meta.Range{PK: record.RedirectPK(w.from.ID())}) {
		if err != nil {
			return err
		}
		redirect := *original
		redirect.Topic = w.state.Topic
		if err := w.add(ctx, &redirect); err != nil {
			return err
		}
	}
	return nil
}

// addProgress lets the jobs of a job queue continue at their checkpoints. The job index, which shares the partitions, stays behind,
// because the jobs get new IDs.
func (w *recordWriter) addProgress(ctx context.Context) error {
	sub := w.from.Subscriptions[wire.JobQueueSubscription]
	if sub == nil || !sub.JobQueue {
		return nil
	}
	owner := record.ResultIndexOwner(w.renamer.subscription(sub, w.clock.Millis()))
	for _, pk := range record.JobIndexPKs(record.ResultIndexOwner(sub)) {
		for item, err := range meta.Items(ctx, w.from.meta, meta.Range{PK: pk, IncludeDamaged: true}) {
			if original, ok := item.Record.(*record.JobProgress); ok {
				p := *original
				p.Owner, p.Round, p.Job.Segment = owner, w.renamer.subscriptionID(p.Round), w.renamer.segmentID(p.Job.Segment)
				err = w.add(ctx, &p)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}
