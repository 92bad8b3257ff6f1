package delay

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Message is a delayed message as an auditor sees it.
type Message struct {
	// ID is the home id, also after edits.
	ID      queue.DelayedID
	Slot    queue.Slot
	Key     []byte
	Headers map[string]string
	DedupID string
	// Size is the body's length in bytes.
	Size int64
	// Body is set if it was asked for and Size is at most queue.MaxInlineMessageBytes.
	Body []byte
	// Created is the commit time, Visible when the message becomes claimable, Expires when it
	// expires (0: never).
	Created, Visible, Expires queue.Millis
	// Err is set if the message's bytes could not be read; then Key and Headers may be unset. It
	// does not keep the others of a listing from being seen.
	Err error
}

// ListOptions says what part of an index is listed.
type ListOptions struct {
	// Cursor is what the page before answered; "" starts at the message that is visible first.
	Cursor string
	// Limit is how many messages to answer at most, 1 to queue.MaxPageSize.
	Limit int
	// Bodies asks for bodies. The page ends when they are over queue.DefaultClaimBytes together.
	Bodies bool
	// Unexpired leaves out the messages whose time to live is over.
	Unexpired bool
	// Size, if set, is what a message counts towards that bound, in place of the length of its body.
	Size func(*Message) int64
}

// List gives the messages that wait, in order of visible time, moved ones under their home id. A
// further page starts with the cursor that it answers; "" means that there is none. Messages that are
// due and not yet promoted are among them. A topic that was never delayed costs no store call.
//
// Errors: NotFound with CodeTopicNotFound; Invalid for the listing; the store's.
func (s *Service) List(ctx context.Context, topic string, l ListOptions) ([]Message, string, error) {
	if l.Limit < 1 || l.Limit > queue.MaxPageSize {
		return nil, "", queue.Invalid("limit", queue.MaxPageSize, "must be 1 to %d", queue.MaxPageSize)
	}
	var after queue.DelayedID
	if l.Cursor != "" {
		var err error
		if after, err = queue.ParseDelayedID(l.Cursor); err != nil {
			return nil, "", queue.Invalid("cursor", nil, "is not one that a listing gave")
		}
	}
	m, err := s.Topics.Open(ctx, topic)
	if err != nil || !m.Topic.EverDelayed() {
		return nil, "", err
	}
	q := meta.Range{To: record.DelayedEnd, Limit: min(l.Limit, fullLook)}
	if l.Cursor != "" {
		q.From = record.DelayedSK(after.Visible, after.Entry)
	}
	page := listing{service: s, ListOptions: l, after: after}
	for {
		items, err := record.QueryDelayed(ctx, s.Meta, m.ID(), m.Topic.DelayShards, q)
		if err != nil {
			return nil, "", err
		}
		for _, item := range items.Items {
			q.From = meta.After(item.Record.Key().SK)
			if d, ok := item.Record.(*record.Delayed); ok && !m.Topic.Purged(d) && !page.add(ctx, d) {
				return page.out, page.last.String(), nil
			}
		}
		if !items.More {
			return page.out, "", nil
		}
	}
}

// listing is a page in the making.
type listing struct {
	ListOptions
	service *Service
	// after is where the page before ended, last where this one does: places in the index, which
	// for a moved message is not its id.
	after, last queue.DelayedID
	out         []Message
	bytes       int64
}

// add lists the messages of an entry; false if there are more than the page has room for.
func (l *listing) add(ctx context.Context, d *record.Delayed) bool {
	if l.Unexpired && d.Ref.Expired(l.service.Clock.Millis()) { // all messages of an entry expire together
		return true
	}
	var idx *batch.Index
	for i := range d.Slots {
		at := queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: uint32(i)}
		if isGone(d, at.Index) || l.after.Entry == at.Entry && l.after.Visible == at.Visible && at.Index <= l.after.Index {
			continue
		}
		if len(l.out) >= l.Limit || l.bytes >= queue.DefaultClaimBytes {
			return false
		}
		if idx == nil && d.Ref.Kind == record.RefBatch {
			// Once for all messages of the entry. An error shows again with each of them.
			idx, _, _ = l.service.Log.Index(ctx, &d.Ref)
		}
		msg := l.service.message(ctx, d, at.Index, idx, l.Bodies)
		size := int64(len(msg.Body))
		if l.Size != nil {
			size = l.Size(&msg)
		}
		l.out, l.bytes, l.last = append(l.out, msg), l.bytes+size, at
	}
	return true
}

// Get gives one message, with its body. Errors: Conflict with CodeAlreadyPromoted, NotFound with
// CodeDelayedNotFound or CodeTopicNotFound; the store's, where the bytes cannot be read.
func (s *Service) Get(ctx context.Context, topic string, id queue.DelayedID) (Message, error) {
	m, err := s.Topics.Open(ctx, topic)
	if err != nil {
		return Message{}, err
	}
	p, err := s.find(ctx, m, id)
	if err != nil {
		return Message{}, err
	}
	if p.entry.Ref.Expired(s.Clock.Millis()) {
		return Message{}, unknownID(id)
	}
	msg := s.message(ctx, p.entry, p.index, nil, true)
	return msg, msg.Err
}

// message reads one message of an entry; idx is its batch's index if the caller has it.
func (s *Service) message(ctx context.Context, d *record.Delayed, index uint32, idx *batch.Index, body bool) Message {
	ref := refOf(d, int(index), 1)
	msg := Message{
		ID: queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: index}, Slot: d.Slots[index], Size: ref.Bytes,
		Created: ref.Created, Visible: d.Visible, Expires: ref.MinExpires,
	}
	if d.Home != nil {
		msg.ID = *d.Home
	}
	rec, err := s.record(ctx, &ref, idx, body && ref.Bytes <= queue.MaxInlineMessageBytes)
	if rec != nil {
		msg.Key, msg.Headers, msg.Body = rec.Key, rec.Headers.Map(), rec.Body
		msg.DedupID = string(rec.DedupID)
		if ref.Kind == record.RefBatch {
			msg.Created = ref.Created.Add(rec.CreatedDelta)
			msg.Expires = segment.ExpiryOf(&ref, rec)
		}
	}
	msg.Err = err
	return msg
}

// LastVisible is the latest time in [from, to) at which a waiting message becomes visible; 0 if there is none. It costs a query
// for each shard of the index, and more only behind entries that were purged or emptied.
func (s *Service) LastVisible(ctx context.Context, m *topics.Map, from, to queue.Millis) (last queue.Millis, _ error) {
	for shard := range max(1, m.Topic.DelayShards) {
		q := meta.Range{PK: record.DelayedPK(m.ID(), shard), From: record.DelayedSK(from, ""), To: record.DelayedSK(to, ""), Limit: 1, Reverse: true}
		for more := from < to; more; q.Limit = fullLook {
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
