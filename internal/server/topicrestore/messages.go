package topicrestore

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// stepRefs bounds the refs of a segment that one transaction writes. pageRefs and pageBytes bound a page, as in a merge.
	stepRefs  = 2048
	pageRefs  = 256
	pageBytes = 64 << 10
	// stepEntries bounds the delayed entries of one transaction. Each may need two more ops for its object.
	stepEntries = maxCommitOps / 3
)

// copyMessages copies the messages of all segments into pages, at their original offsets.
func (r *restore) copyMessages(ctx context.Context) error {
	for i := r.state.Segment; i < len(r.from.heads); i++ {
		from := queue.Offset(0)
		if i == r.state.Segment {
			from = r.state.Offset
		}
		var refs []placedRef
		var size stepSize
		for ref, err := range r.from.refs(ctx, r.from.heads[i], from) {
			if err != nil {
				return err
			}
			if !r.from.readable(&ref.Ref) {
				ref.Ref = placeholder(&ref.Ref)
			}
			refs = append(refs, ref)
			size.add(&ref.Ref, 0)
			if len(refs) < stepRefs && !size.full() && ref.offset+queue.Offset(ref.Count) < r.from.heads[i].Next {
				continue
			}
			if err := r.commitPages(ctx, i, refs); err != nil {
				return err
			}
			refs, size = nil, stepSize{}
		}
	}
	return nil
}

// placeholder returns a ref without bodies that readers skip. It keeps their size, which the head counts.
func placeholder(ref *record.Ref) record.Ref {
	dropped := record.DroppedRef(ref.Count, ref.VisibleAt())
	dropped.Bytes = ref.Bytes
	return dropped
}

// commitPages copies the bodies of consecutive refs of a segment, and writes their pages.
func (r *restore) commitPages(ctx context.Context, segment int, refs []placedRef) error {
	next := r.state
	var bodies []*body
	for i := range refs {
		switch ref := &refs[i]; {
		case ref.missing && !r.AllowMissing:
			return r.unreadable("the copy lacks the page of message " + queue.MessageID{Segment: r.from.heads[segment].Segment, Offset: ref.offset}.String())
		case ref.missing:
			next.Lost.add(lossOfRef(&ref.Ref))
		case !ref.Dropped():
			bodies = append(bodies, &body{Ref: &ref.Ref, owned: ref.Count})
			next.Bytes += ref.Bytes
		}
	}
	ops, err := r.copyBodies(ctx, bodies)
	if err != nil {
		return err
	}
	for _, b := range bodies {
		if b.lost {
			next.Lost.add(lossOfRef(b.Ref))
			*b.Ref = placeholder(b.Ref)
		}
	}
	var page *record.RefPage
	var encoded []byte
	for i := range refs {
		if page == nil || len(page.Refs) == pageRefs || len(encoded) >= pageBytes {
			page = &record.RefPage{Segment: r.renamer.segmentID(r.from.heads[segment].Segment), First: refs[i].offset}
			encoded = encoded[:0]
			ops = append(ops, r.putNew(page))
		}
		page.Refs = append(page.Refs, refs[i].Ref)
		page.Rolled = max(page.Rolled, refs[i].rolled)
		encoded = record.AppendRef(encoded, &refs[i].Ref)
	}
	next.Segment, next.Offset = segment, page.Next()
	return r.commit(ctx, next, ops...)
}

// copyDelayed copies the delayed entries under their original keys, so that their messages keep their IDs and due times.
func (r *restore) copyDelayed(ctx context.Context) error {
	var entries []*record.Delayed
	var size stepSize
	for original, err := range r.from.delayed(ctx, r.state.Shard, r.state.Delayed) {
		if err != nil {
			return err
		}
		entry := *original
		entries = append(entries, &entry)
		size.add(&entry.Ref, 2*len(entry.Slots)+5*len(entry.Sizes)+3*len(entry.Removed))
		if len(entries) < stepEntries && !size.full() {
			continue
		}
		if err := r.commitEntries(ctx, entries); err != nil {
			return err
		}
		entries, size = nil, stepSize{}
	}
	if len(entries) == 0 {
		return nil
	}
	return r.commitEntries(ctx, entries)
}

// commitEntries copies the bodies and names of delayed entries, and writes the entries.
func (r *restore) commitEntries(ctx context.Context, entries []*record.Delayed) error {
	// The names go first, because an entry can have more than fit into a transaction. Writing them again changes nothing.
	names, err := parallel.Map(entries, func(entry *record.Delayed) ([]meta.Op, error) { return r.nameOps(ctx, entry) })
	if err != nil {
		return err
	}
	for ops := range slices.Chunk(slices.Concat(names...), maxCommitOps) {
		if err := r.commit(ctx, r.state, ops...); err != nil {
			return err
		}
	}
	next := r.state
	bodies := make([]*body, len(entries))
	for i, entry := range entries {
		bodies[i] = &body{Ref: &entry.Ref, owned: waiting(entry)}
		next.Shard, next.Delayed = entry.Shard, entry.Key().SK
		next.Bytes += int64(entry.WaitingBytes())
	}
	ops, err := r.copyBodies(ctx, bodies)
	if err != nil {
		return err
	}
	for i, entry := range entries {
		if bodies[i].lost {
			next.Lost.add(lossOfEntry(entry))
			ops = append(ops, r.dropRedirect(entry)...)
			continue
		}
		entry.Topic = r.state.Topic
		ops = append(ops, r.putNew(entry))
	}
	return r.commit(ctx, next, ops...)
}

// dropRedirect returns the op that deletes the redirect to an entry that is not restored, if it has one.
func (r *restore) dropRedirect(entry *record.Delayed) []meta.Op {
	if entry.Home == nil {
		return nil
	}
	return []meta.Op{meta.Delete{Key: record.RedirectKey(r.state.Topic, *entry.Home), Kind: meta.KindRedirect}}
}

// nameOps returns the puts of the dedup records that name the messages of an original entry, and of the outcomes of their commits.
func (r *restore) nameOps(ctx context.Context, entry *record.Delayed) (ops []meta.Op, _ error) {
	hashes, err := r.from.dedupHashes(ctx, entry)
	if err != nil {
		return nil, err
	}
	found, err := meta.GetEach(ctx, r.from.meta, hashes, func(hash string) meta.Key { return record.DedupKey(entry.Topic, hash) })
	if err != nil {
		return nil, err
	}
	outcomes := make(map[meta.Key]bool)
	for _, item := range found {
		original, ok := item.Record.(*record.Dedup)
		if !ok {
			continue
		}
		name := *original
		if original.Commit.Segment != "" { // the window is that of a message in a segment, whose ID has changed
			name = *original.Freed(r.from.at)
			name.Waiting = original.Waiting
		}
		name.Topic = r.state.Topic
		ops = append(ops, r.put(&name))

		key := name.Commit.Outcome(entry.Topic).Key()
		if outcomes[key] {
			continue
		}
		outcomes[key] = true
		stored, _, err := meta.Fetch[*record.DedupOutcome](ctx, r.from.meta, key)
		if queue.Is(err, queue.KindNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		outcome := *stored
		outcome.Topic = r.state.Topic
		ops = append(ops, r.put(&outcome))
	}
	return ops, nil
}

// dedupHashes returns the distinct hashes under which the messages of an entry may have dedup records.
func (s *source) dedupHashes(ctx context.Context, entry *record.Delayed) (hashes []string, _ error) {
	if hash := entry.Advisory.Get(record.TagDedupHash); hash != "" {
		return []string{hash}, nil
	}
	if entry.Ref.Kind != record.RefBatch {
		return nil, nil
	}
	index, _, err := s.log.Index(ctx, &entry.Ref)
	if isLost(err) {
		return nil, nil // copyBodies counts the messages
	}
	if err != nil {
		return nil, err
	}
	for _, run := range entry.Waiting() {
		for _, e := range index.EntriesOf(int(run.First), int(run.Count)) {
			if len(e.DedupID) > 0 { // the message does not say whether its ID applies only to its key
				hashes = append(hashes, record.DedupHash(e.DedupID, nil), record.DedupHash(e.DedupID, e.Key), record.JobDedupHash(e.DedupID, e.Key))
			}
		}
	}
	slices.Sort(hashes)
	return slices.Compact(hashes), nil
}
