package delay

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Message describes a delayed message.
type Message struct {
	// ID is the id that the producer received. It stays the same after edits.
	ID queue.DelayedID
	// Version changes whenever an edit changes the message. It is empty if the entry is damaged.
	Version string
	Slot    queue.Slot
	Key     []byte
	Headers map[string]string
	DedupID string
	// Size is the body's length in bytes.
	Size int64
	// Body is set if it was requested and Size is at most queue.MaxInlineMessageBytes. With ListOptions.BodyBytes it is
	// the beginning of a body of any size.
	Body []byte
	// Created is the commit time, Visible is when the message becomes claimable, and Expires is when it expires (0 for
	// never).
	Created, Visible, Expires queue.Millis
	// Err is set if the message's bytes could not be read. Key and Headers may then be unset. The other messages of a
	// listing are not affected.
	Err error
}

// ListOptions select a page of a listing.
type ListOptions struct {
	// Cursor is the cursor that the previous page returned. If it is empty, the page starts with the message that
	// becomes visible first.
	Cursor string
	// Limit is the maximum number of messages, from 1 to queue.MaxPageSize.
	Limit int
	// Bodies includes the bodies. The page then ends once they total queue.DefaultClaimBytes.
	Bodies bool
	// BodyBytes, unless nil, is how many bytes to include of each body. It needs Bodies.
	BodyBytes *int
	// Unexpired leaves out messages that have expired.
	Unexpired bool
	// Size, if set, returns how much a message counts towards that total, instead of the length of its body.
	Size func(*Message) int64
	// MaxBytes, unless 0, also ends the page before a message that would take the total beyond it, except the first.
	MaxBytes int64
}

// List returns a page of waiting messages in the order of their promotion, and the cursor of the next page, or "" after the
// last. It includes messages that are due but not yet promoted. A topic that was never delayed costs no store call.
//
// Errors: NotFound with CodeTopicNotFound; Invalid for the options; those of the store.
func (s *Service) List(ctx context.Context, topic string, opts ListOptions) ([]Message, string, error) {
	if opts.Limit < 1 || opts.Limit > queue.MaxPageSize {
		return nil, "", queue.Invalid("limit", queue.MaxPageSize, "must be 1 to %d", queue.MaxPageSize)
	}
	var after queue.DelayedID
	if opts.Cursor != "" {
		var err error
		if after, err = queue.ParseDelayedID(opts.Cursor); err != nil {
			return nil, "", queue.Invalid("cursor", nil, "was not returned by a listing")
		}
	}
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil || !m.Topic.EverDelayed() {
		return nil, "", err
	}
	q := meta.Range{To: record.DelayedEnd, Limit: min(opts.Limit, scanSize)}
	var unlisted string // the first key of an annex that the previous page may not have reached
	if opts.Cursor != "" {
		q.From, unlisted = record.DelayedSK(after.Visible, after.Entry), record.DelayedSK(after.Visible, annexPrefix(after))
	}
	page := pageBuilder{service: s, ListOptions: opts, after: after}
	for {
		items, err := record.QueryDelayed(ctx, s.Meta, m.ID(), m.Topic.DelayShards, q)
		if err != nil {
			return nil, "", err
		}
		for _, item := range items.Items {
			q.From = max(meta.After(item.Record.Key().SK), unlisted)
			if !page.add(ctx, m, item.Record) {
				return page.out, page.last.String(), nil
			}
		}
		switch {
		case items.More:
		case page.finishHome(ctx):
			return page.out, "", nil
		default:
			return page.out, page.last.String(), nil
		}
	}
}

// pageBuilder collects one page of a listing.
type pageBuilder struct {
	ListOptions
	service *Service
	// after is where the previous page ended, and last is where this one ends. They are positions in the index, which
	// differ from the id of a message whose time was edited.
	after, last queue.DelayedID
	out         []Message
	bytes       int64
	// home, unless nil, is an entry that annexes may follow, and whose remaining messages wait for them.
	home *listedEntry
}

// listedEntry is an entry whose messages before next have been listed. idx is its batch's index, once that has been read.
type listedEntry struct {
	*record.Delayed
	next int
	idx  *batch.Index
}

// add adds the messages of the index's next record. Like the other methods, it returns false if the page is full before
// all are added.
func (l *pageBuilder) add(ctx context.Context, m *catalog.Map, r meta.Record) bool {
	visible, id, ok := record.SplitTimedSK(r.Key().SK)
	if !ok {
		return true
	}
	if l.home != nil {
		index, isAnnex := annexIndex(l.home.Delayed, visible, queue.EntryID(id))
		if isAnnex && !l.addUpTo(ctx, l.home, index) || !isAnnex && !l.finishHome(ctx) {
			return false
		}
	}
	switch r := r.(type) {
	case *meta.Damaged:
		at, _ := placeOf(visible, queue.EntryID(id))
		return l.addDamaged(r, at)
	case *record.Delayed:
		if m.Topic.Purged(r) || l.Unexpired && r.Ref.Expired(l.service.Clock.Millis()) { // all messages of an entry expire together
			return true
		}
		if len(r.Removed) == 0 {
			return l.addUpTo(ctx, &listedEntry{Delayed: r}, len(r.Slots))
		}
		if hasWaiting(r, 0, len(r.Slots)) {
			l.home = &listedEntry{Delayed: r}
			return l.addUpTo(ctx, l.home, int(r.Removed[0]))
		}
	}
	return true
}

// finishHome adds the messages that have waited for annexes.
func (l *pageBuilder) finishHome(ctx context.Context) bool {
	home := l.home
	l.home = nil
	return home == nil || l.addUpTo(ctx, home, len(home.Slots))
}

// isListed reports whether an earlier page has reached a position.
func (l *pageBuilder) isListed(at queue.DelayedID) bool {
	return l.after.Entry == at.Entry && l.after.Visible == at.Visible && at.Index <= l.after.Index
}

// addUpTo adds an entry's next messages, up to the index end.
func (l *pageBuilder) addUpTo(ctx context.Context, e *listedEntry, end int) bool {
	d := e.Delayed
	place, _ := placeOf(d.Visible, d.ID)
	for ; e.next < end; e.next++ {
		i, at := uint32(e.next), place
		at.Index += i
		if isRemoved(d, i) || l.isListed(at) {
			continue
		}
		if len(l.out) >= l.Limit || l.bytes >= queue.DefaultClaimBytes {
			return false
		}
		if e.idx == nil && d.Ref.Kind == record.RefBatch {
			// Read the index once for the whole entry. If that fails, each message reports the error.
			e.idx, _ = l.service.readIndex(ctx, &d.Ref, l.BodyBytes)
		}
		msg := l.service.readMessage(ctx, d, i, e.idx, l.Bodies, l.BodyBytes)
		size := int64(len(msg.Body))
		if l.Size != nil {
			size = l.Size(&msg)
		}
		if l.BodyBytes != nil {
			size = max(size, min(msg.Size, segment.MinPrefixCost))
		}
		if l.MaxBytes > 0 && len(l.out) > 0 && l.bytes+size > l.MaxBytes {
			return false
		}
		l.out, l.bytes, l.last = append(l.out, msg), l.bytes+size, at
	}
	return true
}

// addDamaged adds an entry that cannot be decoded as one unreadable message.
func (l *pageBuilder) addDamaged(d *meta.Damaged, at queue.DelayedID) bool {
	if l.isListed(at) {
		return true
	}
	if len(l.out) >= l.Limit {
		return false
	}
	l.out, l.last = append(l.out, Message{ID: at, Visible: at.Visible, Err: d.Corrupt()}), at
	return true
}

// Get returns one message with its body.
//
// Errors: Conflict with CodeAlreadyPromoted; NotFound with CodeDelayedNotFound or CodeTopicNotFound; those of the store
// if the bytes cannot be read.
func (s *Service) Get(ctx context.Context, topic string, id queue.DelayedID) (Message, error) {
	return s.GetPrefix(ctx, topic, id, nil)
}

// GetPrefix is like Get. bodyBytes has the same meaning as in ListOptions.
func (s *Service) GetPrefix(ctx context.Context, topic string, id queue.DelayedID, bodyBytes *int) (Message, error) {
	msg, _, err := s.GetWithRef(ctx, topic, id, bodyBytes)
	return msg, err
}

// GetWithRef is GetPrefix, and also returns the ref of the message's bytes.
func (s *Service) GetWithRef(ctx context.Context, topic string, id queue.DelayedID, bodyBytes *int) (Message, *record.Ref, error) {
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return Message{}, nil, err
	}
	loc, err := s.Locate(ctx, m, id)
	if err != nil {
		return Message{}, nil, err
	}
	if loc.entry.Ref.Expired(s.Clock.Millis()) {
		return Message{}, nil, errUnknownID(id)
	}
	var idx *batch.Index
	if ref := &loc.entry.Ref; ref.Kind == record.RefBatch {
		if idx, err = s.readIndex(ctx, ref, bodyBytes); err != nil {
			return Message{}, nil, err
		}
	}
	msg := s.readMessage(ctx, loc.entry, loc.index, idx, true, bodyBytes)
	return msg, new(loc.ref()), msg.Err
}

// readIndex reads the index of a batch. If only the beginnings of bodies are needed, it avoids reading the whole batch.
func (s *Service) readIndex(ctx context.Context, ref *record.Ref, bodyBytes *int) (idx *batch.Index, err error) {
	if bodyBytes != nil {
		idx, _, err = s.Log.IndexAlone(ctx, ref)
	} else {
		idx, _, err = s.Log.Index(ctx, ref)
	}
	return idx, err
}

// readMessage reads one message of an entry. idx is the batch's index, or nil to read it.
func (s *Service) readMessage(ctx context.Context, d *record.Delayed, index uint32, idx *batch.Index, body bool, bodyBytes *int) Message {
	ref := refOf(d, int(index), 1)
	msg := Message{
		ID: queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: index}, Slot: d.Slots[index], Size: ref.Bytes,
		Created: ref.Created, Visible: d.Visible, Expires: ref.MinExpires,
	}
	if d.Home != nil {
		msg.ID = *d.Home
	}
	msg.Version = versionOf(msg.ID, d)
	rec, err := s.readRecord(ctx, &ref, idx, body && bodyBytes == nil && ref.Bytes <= queue.MaxInlineMessageBytes)
	if rec != nil {
		msg.Key, msg.Headers, msg.Body = rec.Key, rec.Headers.Map(), rec.Body
		msg.DedupID = string(rec.DedupID)
		if ref.Kind == record.RefBatch {
			msg.Created = ref.Created.Add(rec.CreatedDelta)
			msg.Expires = segment.ExpiryOf(&ref, rec)
		}
	}
	if err == nil && bodyBytes != nil {
		var prefixes []segment.BodyPrefix
		if prefixes, err = s.Log.BodyPrefixes(ctx, &ref, int(ref.First), 1, *bodyBytes); err == nil {
			msg.Body, msg.Size = prefixes[0].Data, prefixes[0].Size
		}
	}
	msg.Err = err
	return msg
}

// LastVisible returns the latest time in [from, to) at which a waiting message becomes visible, or 0 if there is none.
// It costs one query for each shard of the index, and more only to skip purged or emptied entries.
func (s *Service) LastVisible(ctx context.Context, m *catalog.Map, from, to queue.Millis) (last queue.Millis, _ error) {
	for shard := range max(1, m.Topic.DelayShards) {
		q := meta.Range{
			PK: record.DelayedPK(m.ID(), shard), From: record.DelayedSK(from, ""), To: record.DelayedSK(to, ""), Limit: 1, Reverse: true,
			IncludeDamaged: true,
		}
		for more := from < to; more; q.Limit = scanSize {
			page, err := s.Meta.Query(ctx, q)
			if err != nil {
				return 0, err
			}
			more = page.More
			for _, item := range page.Items {
				q.To = item.Record.Key().SK
				if d, ok := item.Record.(*record.Delayed); ok && !m.Topic.Purged(d) && len(d.Removed) < len(d.Slots) {
					last, more = max(last, d.Visible), false
				}
			}
		}
	}
	return last, nil
}

// MaxCounted is the limit of a Count that a request waits for.
const MaxCounted = 10_000

// Count counts the waiting messages, up to limit, which must be at least 1. more says that it stopped early, so there
// may be more. A topic that was never delayed costs no store call. Errors are as for List.
func (s *Service) Count(ctx context.Context, topic string, limit int) (n int, more bool, err error) {
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return 0, false, err
	}
	return s.count(ctx, m, limit)
}

// Usage is the number of a topic's waiting messages and the size of their bodies.
type Usage struct {
	Messages, Bytes uint64
	// Partial means that counting stopped early, so there may be more.
	Partial bool
}

// Usage is like Count, and makes the same store calls.
func (s *Service) Usage(ctx context.Context, topic string, limit int) (Usage, error) {
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil || !m.Topic.EverDelayed() {
		return Usage{}, err
	}
	t, err := s.tally(ctx, m, meta.Range{To: record.DelayedEnd}, limit)
	return Usage{Messages: uint64(min(t.messages, limit)), Bytes: uint64(t.bytes), Partial: t.more}, err
}

func (s *Service) count(ctx context.Context, m *catalog.Map, limit int) (n int, more bool, err error) {
	if !m.Topic.EverDelayed() {
		return 0, false, nil
	}
	t, err := s.tally(ctx, m, meta.Range{To: record.DelayedEnd}, limit)
	return min(t.messages, limit), t.more, err
}

// tally is the count of a range of the index. first and last are the visible times of its first and last entry. more
// says that counting stopped at the limit.
type tally struct {
	messages    int
	bytes       int64
	first, last queue.Millis
	more        bool
}

func (s *Service) tally(ctx context.Context, m *catalog.Map, q meta.Range, limit int) (t tally, _ error) {
	q.Limit = scanSize
	for purged := 0; ; {
		page, err := record.QueryDelayed(ctx, s.Meta, m.ID(), m.Topic.DelayShards, q)
		if err != nil {
			return tally{}, err
		}
		for _, item := range page.Items {
			q.From = meta.After(item.Record.Key().SK)
			if d, ok := item.Record.(*record.Delayed); ok && m.Topic.Purged(d) {
				purged++
			} else if ok {
				t.messages += len(d.Slots) - len(d.Removed)
				t.bytes += int64(d.WaitingBytes())
				t.first, t.last = cmp.Or(t.first, d.Visible), d.Visible
			}
			t.more = t.messages >= limit || purged > limit
			if t.more {
				return t, nil
			}
		}
		if !page.More {
			return t, nil
		}
	}
}

// samples is the number of intervals into which Estimate divides the time that it does not count.
const samples = 100

// Estimate counts the waiting messages exactly up to limit. Beyond that, it samples the index to estimate the messages
// that become visible no later than until. The samples together hold about limit further messages.
func (s *Service) Estimate(ctx context.Context, m *catalog.Map, limit int, until queue.Millis) (int, error) {
	if !m.Topic.EverDelayed() {
		return 0, nil
	}
	counted, err := s.tally(ctx, m, meta.Range{To: record.DelayedEnd}, limit)
	if !counted.more || counted.messages == 0 {
		return counted.messages, err
	}
	last, err := s.LastVisible(ctx, m, counted.last, until+1)
	n, interval := counted.messages, (last-counted.last)/samples+1
	width := min(interval, (counted.last-counted.first)/samples+1)
	for i, at := queue.Millis(0), counted.last+1; at <= last && err == nil; i, at = i+1, at+interval {
		from := at + (interval-width)*(i*61%samples)/samples // varies the position, since senders may be periodic
		var t tally
		t, err = s.tally(ctx, m, meta.Range{From: record.DelayedSK(from, ""), To: record.DelayedSK(from+width, "")}, 4*limit/samples)
		seen := width
		if t.more && t.messages > 0 {
			seen = t.last + 1 - from
		}
		n += t.messages * int(interval) / int(seen)
	}
	return n, err
}
