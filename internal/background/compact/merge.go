package compact

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// LeaseName returns the name of the lease under which a segment is compacted. The lease's value is the offset up to
// which the segment's batches have been merged.
func LeaseName(id queue.SegmentID) string { return "compact/" + string(id) }

// finalSuffix ends the keys of objects that are never merged again.
const finalSuffix = "-f"

// isMerged reports whether a compactor wrote the object.
func isMerged(object string) bool { return strings.HasPrefix(object, blob.PrefixSegments) }

// isFinal reports whether the object is never merged again.
func isFinal(object string) bool { return isMerged(object) && strings.HasSuffix(object, finalSuffix) }

// pageRange is a sequence of consecutive pages whose batches are merged into one object.
type pageRange struct {
	segment queue.SegmentID
	pages   []pageItem
	// next is the offset after the last scanned page.
	next queue.Offset
	// bytes and refs are the size and number of the refs that will be moved.
	bytes int64
	refs  int
	// recordBytes is the total size of the page records.
	recordBytes int
	// hasTTL is set if any scanned page has messages with a TTL.
	hasTTL bool
}

// start returns the offset of the first page that has something to move.
func (pr *pageRange) start() queue.Offset {
	if len(pr.pages) == 0 {
		return pr.next
	}
	return pr.pages[0].page.First
}

// add appends a page, and counts the refs for which moves returns true.
func (pr *pageRange) add(item pageItem, moves func(*record.Ref) bool) {
	pr.pages = append(pr.pages, item)
	pr.recordBytes += item.size
	for i := range item.page.Refs {
		r := &item.page.Refs[i]
		pr.hasTTL = pr.hasTTL || r.MaxExpires != 0 && !r.Dropped()
		if moves(r) {
			pr.bytes += bytesOf(r)
			pr.refs++
		}
	}
}

// bytesOf returns the bytes that a ref contributes to the size of an object: the size of its bodies, or half of its
// encoded size if that is more. Otherwise an object of tiny messages would grow too large.
func bytesOf(r *record.Ref) int64 {
	return max(r.Bytes, shareOf(r, r.Len)/2)
}

// shareOf estimates how many of the given bytes of a batch belong to a ref's messages.
func shareOf(r *record.Ref, batchBytes int64) int64 {
	// A merge gives each ref a batch of its own, while Total counts the messages of the whole object.
	if isMerged(r.Object) && r.Reference == (record.RefID{}) {
		return batchBytes
	}
	return batchBytes * int64(r.Count) / int64(max(r.Total, r.Count))
}

// mergeSegment merges the batches of a segment, or postpones that. done is false if the work record must be kept, because
// another process holds the segment's lease, or because of the error.
func (s *Service) mergeSegment(ctx context.Context, work *record.Work, state *runState) (total Report, done bool, err error) {
	if err := s.checkTurn(state.mergeUntil); err != nil {
		return Report{}, false, err
	}
	topic, err := s.readTopic(ctx, work.Topic)
	if err != nil {
		return total, false, err
	}
	total.hasRetention = topic.Config.Retention != (record.Retention{})
	limits := mergeLimits{age: s.Age, span: maxSpan(topic.Config.Retention), until: state.mergeUntil}
	overdueAge, err := s.overdueAge(ctx, topic)
	if err != nil {
		return total, false, err
	}
	if overdueAge > 0 {
		if topic.State == record.TopicDeleting { // its removal drops all pages
			return total, true, nil
		}
		if overdue, err := s.postponeMerge(ctx, work, overdueAge); err != nil || !overdue {
			return total, err == nil, err
		}
		dropped, err := s.dropBeforeMerge(ctx, topic.ID, state)
		total.add(dropped)
		if err != nil {
			return total, false, err
		}
		limits.age = overdueAge
		if s.PaidCalls {
			limits.span = overdueAge / spanShare
		}
	}
	if postponed, err := s.postponeForMove(ctx, work, topic); err != nil || postponed {
		total.hasRetention = true
		return total, err == nil, err
	}
	if s.Disk.Short() { // a merge needs room for a second copy of its batches, and frees none
		total.hasTTL = true // only a merge finds out whether the segment has TTLs
		return total, true, s.postponeWork(ctx, work, s.Clock.Millis())
	}
	held, err := s.lockSegment(ctx, work.Segment)
	switch {
	case queue.Is(err, queue.KindConflict):
		return total, false, nil
	case queue.Is(err, queue.KindNotFound):
		return total, true, nil // the segment was removed, and only its work record is left
	}
	if err != nil {
		return total, false, err
	}
	merged, done, err := s.merge(ctx, held, work.Segment, &topic.Config, limits)
	total.add(merged)
	return total, done, errors.Join(err, ignoreFenced(held.Release(ctx)))
}

// mergeLimits bound the merge of a segment.
type mergeLimits struct {
	// age is the minimum age of a page. span is the longest time that one object may cover, or 0 for no limit.
	age, span time.Duration
	// until is the end of the merge's turn.
	until queue.Millis
}

// postponeInterval is how often a postponed merge checks whether it can begin.
const postponeInterval = 10 * fullMinute

// postponeWork schedules a segment for soon after a time. The due time is rounded so that the work records of the segment coalesce.
func (s *Service) postponeWork(ctx context.Context, work *record.Work, after queue.Millis) error {
	due := (max(s.horizon(after), work.Due)/postponeInterval + 1) * postponeInterval
	return s.putWork(ctx, due, work.Segment, work.Topic)
}

// postponeForMove schedules a segment for later while its topic's payloads are being moved after a raised age. Those
// payloads may be about to expire, and a merge would take the compactor's time and the segment's lease from the move.
func (s *Service) postponeForMove(ctx context.Context, work *record.Work, topic *record.Topic) (postponed bool, err error) {
	if !s.PaidCalls || topic.AgeRaised == 0 || topic.State == record.TopicDeleting {
		return false, nil
	}
	// AgeRaised alone is not enough: it stays set after the move for as long as the topic has lost messages.
	retained, _, err := meta.Fetch[*record.Retained](ctx, s.Meta, record.RetainedKey(topic.ID))
	if ignoreNotFound(err) != nil || err == nil && retained.Move.Finished(topic) {
		return false, err
	}
	return true, s.postponeWork(ctx, work, s.Clock.Millis())
}

// merge merges small batches into large objects, and then merges the objects that turned out too small. So bytes are
// copied at most twice.
func (s *Service) merge(
	ctx context.Context, held *lease.Held, id queue.SegmentID, config *record.TopicConfig, limits mergeLimits,
) (total Report, done bool, err error) {
	hasUndersized := false
	for held.Valid() && !s.Disk.Short() {
		if err := checkTime(ctx); err != nil {
			return total, false, err
		}
		pr, full, err := s.nextPageRange(ctx, id, queue.Offset(held.Value()), limits)
		if err != nil {
			return total, false, err
		}
		total.hasTTL = total.hasTTL || pr.hasTTL
		if !full {
			held.SetValue(uint64(pr.start()))
			if hasUndersized {
				return s.mergeObjects(ctx, held, id, config, total)
			}
			return total, true, nil
		}
		hasUndersized = hasUndersized || pr.bytes < s.TargetBytes && limits.span == 0
		r, ok, err := s.mergePageRange(ctx, pr, config, pr.bytes >= s.TargetBytes, s.worthMoving)
		total.add(r)
		if err != nil || !ok {
			return total, false, err
		}
		if err := held.KeepAlive(ctx, uint64(pr.next)); err != nil {
			return total, false, ignoreFenced(err)
		}
		if err := s.checkTurn(limits.until); err != nil {
			return total, false, err
		}
	}
	return total, false, nil
}

// nextPageRange collects the next range of pages from an offset, skipping leading pages that have nothing to move. full
// reports whether the range fills an object or has reached the limits of one step.
func (s *Service) nextPageRange(
	ctx context.Context, id queue.SegmentID, from queue.Offset, limits mergeLimits,
) (pr *pageRange, full bool, err error) {
	pr = &pageRange{segment: id, next: from}
	old := s.Clock.Millis().Add(-limits.age)
	for item, err := range meta.Items(ctx, s.Meta, record.PagesFrom(id, from, maxPages)) {
		if err != nil {
			return nil, false, err
		}
		p, ok := item.Record.(*record.RefPage)
		if !ok || p.First != pr.next && len(pr.pages) > 0 {
			return nil, false, &queue.Error{
				Op: "compact", Subject: item.Record.Key().String(), Kind: queue.KindCorrupt,
				Message: fmt.Sprintf("no page starts at offset %d, where the previous page ends", pr.next),
			}
		}
		if p.Rolled > old {
			break
		}
		if len(pr.pages) > 0 && limits.span > 0 && p.Rolled.Sub(pr.pages[0].page.Refs[0].VisibleAt()) > limits.span {
			*pr = pageRange{segment: id, hasTTL: pr.hasTTL} // too little data within the span: leave those pages unmerged
		}
		pr.next = p.Next()
		pr.add(pageItem{p, item.Version, item.Size}, s.worthMoving)
		if pr.refs == 0 {
			pr.pages, pr.recordBytes = pr.pages[:0], 0
			continue
		}
		if pr.bytes >= s.TargetBytes || pr.refs >= s.MaxRefs || pr.recordBytes >= maxPageRangeBytes {
			return pr, true, nil
		}
	}
	return pr, false, nil
}

// largeBytes returns the size from which an object is not merged.
func (s *Service) largeBytes() int64 {
	switch {
	case s.LocalBodies: // a pack already is one large file, and PostgreSQL would split the merged object into rows again
		return min(s.TargetBytes/2, 64<<10)
	case s.PaidCalls: // a little less than a megabyte, a common size of a batch
		return min(s.TargetBytes/2, 900<<10)
	}
	return s.TargetBytes / 2
}

// worthMoving reports whether a ref's bytes are worth moving: they belong to a batch that is small or that shares its
// object with others. These are never moved:
//   - payload refs (uploaded bodies), and refs that were merged before
//   - a large batch that has its object to itself
//   - a ref without a Total, because its old bytes could not be released
//   - a ref that has expired or is about to be gone, because messages that readers consider expired must not reappear
func (s *Service) worthMoving(r *record.Ref) bool {
	gone := s.Payloads.GoneAt(r)
	switch {
	case gone != 0 && gone <= s.Clock.Millis().Add(queue.GracePeriod), s.expired(r):
		return false
	case r.Kind != record.RefBatch || r.Total == 0 || r.Bytes >= s.TargetBytes || isMerged(r.Object):
		return false
	case r.Count == r.Total && r.Len >= s.largeBytes() && !r.Inline:
		return false
	}
	return true
}

// mergeObjects merges undersized objects a second time, as far as they fill whole objects. It covers those between the
// last full object and the offset in the lease.
func (s *Service) mergeObjects(
	ctx context.Context, held *lease.Held, id queue.SegmentID, config *record.TopicConfig, total Report,
) (Report, bool, error) {
	ranges, err := s.undersizedPageRanges(ctx, id, queue.Offset(held.Value()))
	if err != nil {
		return total, false, err
	}
	for _, pr := range ranges {
		if err := checkTime(ctx); err != nil || !held.Valid() {
			return total, false, err
		}
		r, ok, err := s.mergePageRange(ctx, pr, config, true, mergesAgain)
		total.add(r)
		if err != nil || !ok {
			return total, false, err
		}
		if err := held.KeepAlive(ctx, held.Value()); err != nil {
			return total, false, ignoreFenced(err)
		}
	}
	return total, true, nil
}

// mergesAgain reports whether a ref points into an object that may be merged a second time.
func mergesAgain(r *record.Ref) bool { return isMerged(r.Object) && !isFinal(r.Object) }

// undersizedPageRanges returns ranges of undersized objects below end that are large enough together.
func (s *Service) undersizedPageRanges(ctx context.Context, id queue.SegmentID, end queue.Offset) (ranges []*pageRange, err error) {
	pages := record.PagesFrom(id, 0, listLimit)
	pages.To, pages.Reverse = record.PageKey(id, end).SK, true
	type object struct {
		name  string
		pages []pageItem
		bytes int64
	}
	var found []*object // newest first, as are the pages of each
	for item, err := range meta.Items(ctx, s.Meta, pages) {
		if err != nil {
			return nil, err
		}
		p, ok := item.Record.(*record.RefPage)
		if !ok {
			continue
		}
		name, bytes := "", int64(0)
		for i := range p.Refs {
			if r := &p.Refs[i]; isMerged(r.Object) {
				name, bytes = r.Object, bytes+bytesOf(r)
			}
		}
		if isFinal(name) {
			break
		}
		if len(found) == 0 || name != "" && found[len(found)-1].name != name {
			found = append(found, &object{name: name})
		}
		o := found[len(found)-1]
		o.pages, o.bytes = append(o.pages, pageItem{p, item.Version, item.Size}), o.bytes+bytes
		if o.bytes >= s.TargetBytes { // a full object without the final suffix
			found = found[:len(found)-1]
			break
		}
	}
	pr := &pageRange{segment: id}
	for _, o := range slices.Backward(found) {
		for _, item := range slices.Backward(o.pages) {
			pr.add(item, mergesAgain)
		}
		if pr.bytes >= s.TargetBytes {
			ranges = append(ranges, pr)
			pr = &pageRange{segment: id}
		}
	}
	return ranges, nil
}

// expiredPlaceholder returns the ref that replaces an expired one. It keeps the size of the bodies, because the head
// counts them until the segment's start passes the ref.
func expiredPlaceholder(r *record.Ref) record.Ref {
	placeholder := record.DroppedRef(r.Count, r.VisibleAt())
	placeholder.Bytes = r.Bytes
	return placeholder
}

// mergePageRange moves the bytes of a range's refs into one new object. It drops expired refs, unless the cleaner needs
// their keys.
func (s *Service) mergePageRange(
	ctx context.Context, pr *pageRange, config *record.TopicConfig, final bool, moves func(*record.Ref) bool,
) (Report, bool, error) {
	rw := s.newRewrite(pr.segment, pr.pages, final)
	var refs []*record.Ref
	for _, page := range rw.refs {
		for i := range page {
			if r := &page[i]; s.expired(r) && !r.Dropped() && config.Compaction != record.LatestPerKey {
				*r = expiredPlaceholder(r) // dropExpired cannot reach it behind unexpired messages
			} else if moves(r) {
				refs = append(refs, r)
			}
		}
	}
	data, err := s.readBatches(ctx, refs)
	if err != nil {
		return Report{}, false, err
	}
	rw.reserve(data)
	for i, r := range refs {
		if data[i] == nil {
			continue // unreadable, so it stays where it is
		}
		if err := s.addBatch(rw, r, data[i]); err != nil {
			return Report{}, false, err
		}
		data[i] = nil
	}
	report, done, err := s.commitRewrite(ctx, rw)
	if done {
		s.Totals.Merged.Add(rw.copied)
	}
	return report, done, err
}
