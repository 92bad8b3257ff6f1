package logview

import (
	"context"
	"log/slog"
	"slices"
	"sort"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// HeadMaxAge limits how long messages in pages are claimed without reading their segment's head, and so how long a
// truncation by another process goes unnoticed.
const HeadMaxAge = 2 * time.Second

// View finds the refs of one segment for one request. It normally reads the head at most once, and not at all if
// only pages are needed and this process read the head a moment ago. It is not safe for concurrent use.
type View struct {
	s   *Reader
	Map *catalog.Map
	ID  queue.SegmentID
	Now queue.Millis
	// Retention is the topic's. Its age limit applies by the clock, however far behind the compactor is.
	Retention record.Retention
	// Aged are the messages that scans have discarded because of the retention age.
	Aged []record.OffsetRange
	// Expired are those that they have discarded because of their time to live.
	Expired []ExpiredRange
	// If hasReader is set, messages that were redriven to a subscription other than reader are left out.
	reader    string
	hasReader bool
	// marksOwner is set if the reader is a job queue, and owns its cancel marks.
	marksOwner string
	// marksRead is set if that queue has a rate limit. It has the blocks that LoadCancels has read, and marksFound says whether any had marks.
	marksRead  map[queue.Offset]bool
	marksFound bool

	// Head is the segment's head as this topic sees it; nil until LoadHead has run.
	Head *record.Head
	// cursorLimit is Map.CursorLimit of the head that LoadHead read.
	cursorLimit queue.Offset
	// NeedsHead is set if nothing can be read without the head, because the segment is inherited or entirely truncated.
	NeedsHead bool
	// refs are the refs of the tail or page that was used last.
	refs []segment.Located
	// Start is the first offset that is not known to be truncated, or purged from the view's subscription. stored disregards the latter.
	Start, stored queue.Offset
	// inherited is set if the segment belongs to another topic, of which this one is a fork.
	inherited bool
	// assumed is set if Head includes an append that has not been committed.
	assumed bool
}

// NewView returns a view of a segment of m at the given time. It reads nothing yet.
func (s *Reader) NewView(m *catalog.Map, seg *record.Segment, now queue.Millis) *View {
	v := &View{s: s, Map: m, ID: seg.ID, Now: now, Retention: m.Topic.Config.Retention}
	start := m.Topic.Start.At(seg.ID, seg.Epoch).Offset
	v.inherited = m.Inherits(seg.Epoch)
	v.NeedsHead = start == queue.MaxOffset || v.inherited
	if !v.NeedsHead {
		v.Start = max(start, s.head(seg.ID).start)
		v.stored = v.Start
	}
	return v
}

// RunAt returns the run of the one message at off, which the ref at loc has.
func (v *View) RunAt(loc segment.Located, off queue.Offset) Run {
	return Run{Segment: v.ID, Loc: loc, OffsetRange: record.OffsetRange{Lo: off, Hi: off + 1}, Inherited: v.inherited}
}

// ForReader restricts the view to what a subscription may see, or to what a log reader may see if subscription is
// empty. It returns v.
func (v *View) ForReader(subscription string) *View {
	v.reader, v.hasReader = subscription, true
	return v
}

// ForSubscription is ForReader for the subscription's cursor. The messages before its position then count as truncated, because a
// purge can move that position past messages that the cursor still has.
func (v *View) ForSubscription(sub *record.Subscription) *View {
	v.Start = max(v.Start, sub.Cut[v.ID])
	if sub.Policy().Cancellable {
		v.marksOwner = record.ResultIndexOwner(sub)
		if sub.HasRateLimit() {
			v.marksRead = make(map[queue.Offset]bool)
		}
	}
	return v.ForReader(sub.Name)
}

// Unavailable reports whether none of a ref's messages can be delivered: they have expired, or are meant for another
// reader.
func (v *View) Unavailable(ref *record.Ref, now queue.Millis) bool {
	return v.s.Payloads.Unreadable(ref, now) || v.Retention.Expired(ref, now) || v.forOtherReader(ref)
}

// forOtherReader reports whether a ref was redriven to a subscription other than the view's reader.
func (v *View) forOtherReader(ref *record.Ref) bool {
	if !v.hasReader || len(ref.Headers) == 0 {
		return false
	}
	target := segment.TargetSubscription(ref)
	return target != "" && target != v.reader
}

// LoadHead reads the head unless the view has it.
func (v *View) LoadHead(ctx context.Context) error {
	if v.Head != nil {
		return nil
	}
	h, err := v.s.Log.Head(ctx, v.ID)
	if err != nil {
		return err
	}
	v.SetHead(h)
	return nil
}

// UseRecentHead uses a cached head instead of reading one, if it includes the offset last. The caller must not ask for later offsets.
func (v *View) UseRecentHead(last queue.Offset) {
	if v.Head != nil || v.s.RecentHead == nil {
		return
	}
	if h := v.s.RecentHead(v.ID); h != nil && last < h.Next {
		v.SetHead(h)
	}
}

// SetHead gives the view a head that has just been read.
func (v *View) SetHead(h *record.Head) {
	v.s.noteHead(h, v.Now)
	v.Head = v.Map.VisibleHead(h)
	v.cursorLimit = v.Map.CursorLimit(h)
	v.Start = max(v.Start, v.Head.Start)
	v.stored = max(v.stored, v.Head.Start)
}

// AssumeAppend gives the view the head that would result from appending refs to head. Other messages may get those offsets
// instead, so the view caches no keys.
func (v *View) AssumeAppend(head *record.Head, refs []record.Ref) {
	next := *head
	next.Tail, next.Next = slices.Concat(head.Tail, refs), head.Next+queue.Offset(record.CountOf(refs))
	v.Head, v.assumed = &next, true
}

// IsBeyondHead reports whether a cursor's Next is beyond the head that LoadHead read, if it has run. That is normal for a
// cursor that was read after the head.
func (v *View) IsBeyondHead(next queue.Offset) bool { return v.Head != nil && next > v.cursorLimit }

// Reset forgets the head and the refs.
func (v *View) Reset() { v.Head, v.refs = nil, nil }

// RefAt returns the ref that has the message at off, which must not be below v.Start. ok is false at or past the end of
// the segment.
func (v *View) RefAt(ctx context.Context, off queue.Offset) (loc segment.Located, ok bool, err error) {
	if v.Head == nil {
		recent := v.Now.Sub(v.s.head(v.ID).readAt) < HeadMaxAge
		if !recent || v.NeedsHead || off >= v.s.Log.TailFirst(v.ID) {
			if err := v.LoadHead(ctx); err != nil {
				return segment.Located{}, false, err
			}
		}
	}
	if v.Head != nil && (off >= v.Head.Next || v.NeedsHead && off < v.Start) {
		return segment.Located{}, false, nil
	}
	if loc, ok = v.LoadedRefAt(off); ok {
		return loc, true, nil
	}
	if v.Head != nil && off >= v.Head.TailFirst {
		v.refs = segment.TailOf(v.Head)
	} else if v.refs, err = v.s.Log.PageRefs(ctx, v.ID, off); err != nil {
		return segment.Located{}, false, err
	}
	loc, ok = v.LoadedRefAt(off)
	return loc, ok, nil
}

// Locate is like RefAt, but for an offset that may have been truncated. If its page is missing or damaged, the ref is a
// placeholder whose messages are unreadable, so that scans can continue with the next page.
func (v *View) Locate(ctx context.Context, off queue.Offset) (loc segment.Located, ok, truncated bool, err error) {
	if off >= v.Start {
		if loc, ok, err = v.RefAt(ctx, off); queue.Is(err, queue.KindCorrupt) {
			// A truncation may have deleted the page after the head was read. Only a new read of the head can show
			// that.
			old := v.Head
			v.Head = nil
			if v.LoadHead(ctx) != nil {
				v.Head = old
			} else if off >= v.Start && off < v.Head.TailFirst && !writtenByNewerVersion(err) {
				loc, err = v.s.Log.LostRef(ctx, v.Head, off)
				if ok = err == nil; ok {
					v.refs = []segment.Located{loc}
				}
			}
		}
	}
	if off < v.Start { // reading the head may just have raised start
		return segment.Located{}, false, true, nil
	}
	return loc, ok, false, err
}

// LocateStored is like Locate, but also finds a message that only the view's subscription has purged. next is off, unless the message
// is truncated. It is then the first offset that may not be.
func (v *View) LocateStored(ctx context.Context, off queue.Offset) (loc segment.Located, ok bool, next queue.Offset, err error) {
	if purged := v.Start; v.hasReader && off < purged {
		v.Start = v.stored
		defer func() { v.Start = max(v.Start, purged) }()
	}
	loc, ok, _, err = v.Locate(ctx, off)
	return loc, ok, max(off, v.Start), err
}

// writtenByNewerVersion reports whether err is about an intact record that this version cannot decode. Another process
// can, so its messages must not be passed over.
func writtenByNewerVersion(err error) bool {
	d, ok := meta.AsDamaged(err)
	return ok && d.Cause == meta.CauseFormat
}

// ReadableRefAt is like RefAt, but starts no lower than v.Start, and logs an unreadable page and treats it as absent.
func (v *View) ReadableRefAt(ctx context.Context, off queue.Offset) (segment.Located, bool, error) {
	loc, ok, err := v.RefAt(ctx, max(off, v.Start))
	if IsUnreadable(err) {
		v.s.Logger.LogAttrs(ctx, slog.LevelWarn, "a page of refs cannot be read", slog.Any("error", err))
		return segment.Located{}, false, nil
	}
	return loc, ok, err
}

// LoadedRefAt returns the ref that has the message at off, if it is in the tail or page that was used last.
func (v *View) LoadedRefAt(off queue.Offset) (segment.Located, bool) {
	refs := v.LoadedRefsFrom(off)
	if len(refs) == 0 || refs[0].Offset > off {
		return segment.Located{}, false
	}
	return refs[0], true
}

// LoadedRefsFrom returns the refs from off on in the tail or page that was used last.
func (v *View) LoadedRefsFrom(off queue.Offset) []segment.Located {
	return v.refs[sort.Search(len(v.refs), func(i int) bool { return v.refs[i].End() > off }):]
}

// RefsAhead returns some of the refs from off on, for reading ahead. off must be the end of a ref that is loaded, or that RefsAhead
// has returned. The result may be empty although the segment continues.
func (v *View) RefsAhead(ctx context.Context, off queue.Offset) []segment.Located {
	if refs := v.LoadedRefsFrom(off); len(refs) > 0 || v.NeedsHead {
		return refs
	}
	return v.s.Log.PageRefsAhead(ctx, v.ID, off)
}

// CachePages prepares for a scan of some sorted ranges.
func (v *View) CachePages(ctx context.Context, ranges []record.OffsetRange) {
	if !v.NeedsHead {
		v.s.Log.CachePagesOf(ctx, v.ID, ranges)
	}
}

// CountFrom returns how many messages there are from off on, as far as the view has read. It is never negative.
func (v *View) CountFrom(off queue.Offset) int {
	end := off
	switch {
	case v.Head != nil:
		end = v.Head.Next
	case len(v.refs) > 0:
		end = v.refs[len(v.refs)-1].End()
	}
	return int(max(end, off) - off)
}

// IndexEntry is what a batch's index says about one message.
type IndexEntry struct {
	Bytes      int64
	Expires    queue.Millis
	Slot       queue.Slot
	HasDedupID bool
	Key        KeyHash
	RawKey     []byte
	Headers    batch.Headers
}

// IndexEntries returns the index entries of the messages in r, which must lie within the ref at loc. It returns nil if
// the index is permanently unreadable.
func (v *View) IndexEntries(ctx context.Context, loc segment.Located, r record.OffsetRange) ([]IndexEntry, error) {
	entries, moved, err := v.s.readIndexEntries(ctx, loc, r)
	if moved {
		v.refs = nil
	}
	return entries, err
}

// readIndexEntries is like View.IndexEntries, but safe for concurrent use. moved reports that a compactor has
// moved the ref's bytes since its page was read.
func (s *Reader) readIndexEntries(
	ctx context.Context, loc segment.Located, r record.OffsetRange,
) (entries []IndexEntry, moved bool, err error) {
	if ref := loc.Ref; ref.Kind == record.RefPayload {
		return []IndexEntry{{Bytes: ref.Bytes, Expires: ref.MinExpires, Slot: ref.Slot, Key: HashKey(ref.Key), RawKey: ref.Key}}, false, nil
	}
	index, loc, moved, err := s.ReadIndex(ctx, loc)
	if index == nil {
		return nil, moved, err
	}
	messages := Run{Loc: loc, OffsetRange: r}
	entries = make([]IndexEntry, 0, r.Len())
	for _, e := range index.EntriesOf(int(messages.firstBatchRecord()), r.Len()) {
		entries = append(entries, IndexEntry{
			Bytes: e.BodyLen, Expires: segment.ExpiryOf(loc.Ref, &e.Record), Slot: e.Slot, Key: HashKey(e.Key), Headers: e.Headers,
			HasDedupID: len(e.DedupID) > 0, RawKey: e.Key,
		})
	}
	if len(entries) != r.Len() {
		return nil, moved, nil // the ref points outside its batch
	}
	return entries, moved, nil
}

// ReadIndex reads the index of a batch ref, following the batch if a compactor has moved it. The index is nil if it is
// permanently unreadable.
func (s *Reader) ReadIndex(ctx context.Context, loc segment.Located) (_ *batch.Index, current segment.Located, moved bool, _ error) {
	index, _, err := s.Log.Index(ctx, loc.Ref)
	if queue.Is(err, queue.KindNotFound) {
		var relocateErr error
		if loc, moved, relocateErr = s.Log.Relocate(ctx, loc); relocateErr != nil {
			err = relocateErr // the batch may only have moved, and its keys must not count as missing
		}
		if moved {
			index, _, err = s.Log.Index(ctx, loc.Ref)
		}
	}
	if IsUnreadable(err) {
		return nil, loc, moved, nil
	}
	return index, loc, moved, err
}

// CachedKeys appends the keys of the messages in r to dst, and stops at the first one that is not cached.
func (v *View) CachedKeys(dst []KeyHash, r record.OffsetRange) []KeyHash {
	return v.s.keys.get(dst, v.ID, r)
}

// CacheKeys adds the keys of consecutive messages, which another process has read, to the cache.
func (v *View) CacheKeys(first queue.Offset, keys []KeyHash) { v.s.keys.put(v.ID, first, keys) }

// BatchIndex returns the index of a batch ref, or nil if it is permanently unreadable, and the ref's current location.
func (v *View) BatchIndex(ctx context.Context, loc segment.Located) (*batch.Index, segment.Located, error) {
	index, loc, moved, err := v.s.ReadIndex(ctx, loc)
	if moved {
		v.refs = nil
	}
	return index, loc, err
}

// WithRefs returns a copy of the view that has the given refs loaded, for use by another goroutine.
func (v *View) WithRefs(refs []segment.Located) *View {
	clone := *v
	clone.refs = refs
	return &clone
}

// ReadKeys returns and caches the keys of a ref's messages. It reads the batch's index unless the ref itself has the keys.
// Calls for one view may run concurrently.
func (v *View) ReadKeys(ctx context.Context, loc segment.Located) (keys []KeyHash, err error) {
	keys = slices.Clone(loc.Ref.Keys()) // callers append to the result, and refs are shared
	if keys == nil {
		if keys, err = v.readKeysFromIndex(ctx, loc); err != nil {
			return nil, err
		}
	}
	if !loc.Lost() && !v.assumed { // a lost page may be restored
		v.s.keys.put(v.ID, loc.Offset, keys)
	}
	return keys, nil
}

// readKeysFromIndex returns the keys in the index of a batch ref. If the index is permanently unreadable, the messages count as
// having no key and so block no others. Delivering them will fail, and the claim handles that.
func (v *View) readKeysFromIndex(ctx context.Context, loc segment.Located) ([]KeyHash, error) {
	entries, _, err := v.s.readIndexEntries(ctx, loc, record.OffsetRange{Lo: loc.Offset, Hi: loc.End()})
	if err != nil {
		return nil, err
	}
	if entries == nil && v.assumed {
		return nil, &queue.Error{Op: "read keys", Subject: string(v.ID), Kind: queue.KindUnavailable, Message: "the batch is not stored yet"}
	}
	keys := make([]KeyHash, loc.Ref.Count)
	for i := range entries {
		keys[i] = entries[i].Key
	}
	return keys, nil
}

// HasIndex reports whether the index of a batch ref is cached.
func (v *View) HasIndex(ref *record.Ref) bool { return v.s.Log.HasIndex(ref) }

// CacheIndex reads the index of a batch ref into the cache. Calls for one view may run concurrently.
func (v *View) CacheIndex(ctx context.Context, loc segment.Located) error {
	_, _, _, err := v.s.ReadIndex(ctx, loc)
	return err
}

// Matches reports whether a filter matches a message of ref. The ref's headers override the message's own.
func Matches(f queue.HeaderFilter, ref *record.Ref, entry *IndexEntry) bool {
	return len(f) == 0 || f.Match(func(name string) (string, bool) {
		if value, ok := batch.Headers(ref.Headers).Get(name); ok {
			return value, true
		}
		return entry.Headers.Get(name)
	})
}
