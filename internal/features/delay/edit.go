package delay

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Edit describes a change to a delayed message. Nil fields leave the message's values unchanged.
type Edit struct {
	// Body is the new body, up to the topic's max_message_bytes.
	Body *[]byte
	// Headers replace all headers.
	Headers *map[string]string
	// Delay counts from the message's creation, and may be up to the topic's max_delay. 0 means now, and any other delay
	// must not have passed.
	Delay *time.Duration
	// DeliverAt, unless 0, is the new visible time instead, at most max_delay from now. A time in the past means now.
	DeliverAt queue.Millis
	// IfVersion, unless empty, must be the message's current Message.Version.
	IfVersion string
}

// Edit changes a message that has not been promoted, and returns the changed message. Its id, key, slot and expiry stay
// the same, and so does its place in the order unless its visible time changes. The first edit moves the message to an
// entry of its own. New bytes are stored beforehand, or in the same transaction if they are small.
//
// Errors:
//   - Conflict with CodeAlreadyPromoted; NotFound with CodeDelayedNotFound or CodeTopicNotFound.
//   - Invalid, TooLarge: the edit is not acceptable (fields "body", "headers", "delay", "deliver_at"), or the message would
//     expire before its new visible time.
//   - Conflict with CodePreconditionFailed: the message does not have the version IfVersion.
//   - Conflict: other requests keep changing the entry.
//   - OutcomeUnknown: the edit may have taken effect, but the message has been promoted since or the store has failed.
func (s *Service) Edit(ctx context.Context, topic string, id queue.DelayedID, e Edit) (Message, error) {
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return Message{}, err
	}
	if err := e.validate(m.Topic.Config, s.Clock.Millis()); err != nil {
		return Message{}, err
	}
	var edited *record.Delayed
	err = s.changeMessage(ctx, m, id, func(loc Location) (err error) {
		edited, err = s.applyEdit(ctx, m, id, loc, e)
		return err
	})
	if err != nil {
		return Message{}, err
	}
	return s.readMessage(ctx, edited, 0, nil, false, nil), nil
}

// changeMessage locates a message and calls write with its position, until write succeeds or fails permanently. It
// cannot use meta.Update, because the message may move to another record between two attempts.
//
// write is also repeated after an unknown outcome, so it must be idempotent. A late copy of an earlier write cannot
// undo a later one, because it expects a version that is gone.
func (s *Service) changeMessage(ctx context.Context, m *catalog.Map, id queue.DelayedID, write func(Location) error) error {
	var unknown error
	err := meta.Retry(ctx, s.IDs, id.String(), maxAttempts, func() error {
		loc, err := s.Locate(ctx, m, id)
		if err != nil {
			return err
		}
		switch err := write(loc); {
		case queue.Is(err, queue.KindOutcomeUnknown):
			unknown = err
		case !isTransient(err):
			return err
		}
		return meta.ErrStale
	})
	return FinalError(err, unknown)
}

func (e Edit) validate(c record.TopicConfig, now queue.Millis) error {
	if e.Body == nil && e.Headers == nil && e.Delay == nil && e.DeliverAt == 0 {
		return queue.Invalid("body", nil, "nothing to change: set body, headers, delay or deliver_at")
	}
	if e.Body != nil && int64(len(*e.Body)) > c.MaxMessageBytes {
		return queue.TooLarge("body", c.MaxMessageBytes, int64(len(*e.Body)))
	}
	if e.Headers != nil {
		if err := queue.ValidateHeaders("headers", *e.Headers); err != nil {
			return err
		}
	}
	if e.Delay != nil && (*e.Delay < 0 || *e.Delay > c.MaxDelay) {
		return queue.Invalid("delay", c.MaxDelay.Seconds(), "must be 0 to the topic's max_delay of %s seconds; %s",
			queue.Plain(c.MaxDelay.Seconds()), catalog.RaiseMaxDelay)
	}
	if e.DeliverAt > now.Add(c.MaxDelay) {
		return catalog.ErrBeyondMaxDelay(c.MaxDelay)
	}
	return queue.ValidateDeliverAt(e.DeliverAt)
}

// visibleTime returns when the message of ref becomes visible after the edit.
func (e Edit) visibleTime(ref *record.Ref, now queue.Millis) (queue.Millis, error) {
	field, due := "deliver_at", e.DeliverAt
	switch {
	case e.Delay != nil:
		field, due = "delay", ref.Created.Add(*e.Delay)
	case due == 0:
		return ref.Visible, nil
	}
	switch {
	case due == ref.Visible: // even if that has passed, as it may have for a retry
		return due, nil
	case due < now && e.Delay != nil && *e.Delay > 0:
		return 0, queue.Invalid(field, nil, "counts from the message's creation at %s, and has already passed; use deliver_at to "+
			"choose a time, or a delay of 0 to deliver it now", ref.Created)
	}
	due = max(due, now)
	if ref.Expired(due) {
		return 0, queue.Invalid(field, nil, "the message would expire at %s, before it is due at %s; an edit does not extend its "+
			"time to live, so send or replace it with a longer ttl", ref.MaxExpires, due)
	}
	return due, nil
}

// isTransient reports whether a write that changed nothing may succeed after the message has been located again.
func isTransient(err error) bool {
	if _, failed := meta.AsConditionFailed(err); failed {
		return true
	}
	switch queue.KindOf(err) {
	case queue.KindThrottled, queue.KindUnavailable, queue.KindConflict:
		return queue.CodeOf(err) != queue.CodePreconditionFailed
	default:
		return false
	}
}

// applyEdit makes one attempt to edit the message at loc.
func (s *Service) applyEdit(ctx context.Context, m *catalog.Map, id queue.DelayedID, loc Location, e Edit) (*record.Delayed, error) {
	if e.IfVersion != "" && e.IfVersion != versionOf(id, loc.entry) {
		return nil, &queue.Error{
			Op: "edit delayed message", Subject: id.String(), Kind: queue.KindConflict, Code: queue.CodePreconditionFailed, Field: "if_version",
			Message: "the message was changed since it was read; read it again, and apply the edit to the new version",
		}
	}
	next, payload, err := s.editedEntry(ctx, m, id, loc, e)
	if err == nil {
		err = s.Catalog.ExpectDelayed(ctx, m, next.Visible)
	}
	if err != nil {
		return nil, err
	}
	extendName, err := s.extendName(ctx, m, id, loc, next.Visible)
	if err != nil {
		return nil, err
	}
	put := meta.Put{Record: next, If: meta.Absent(), Version: meta.NewVersion(s.IDs)}
	redirect := &record.Redirect{Topic: m.ID(), Home: id, Visible: next.Visible, Entry: next.ID}
	var ops []meta.Op
	switch {
	case loc.entry.Home == nil:
		ops = append(ops, s.markRemoved(loc), put, meta.Put{Record: redirect, If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
	case next.Visible == loc.entry.Visible:
		put.If = meta.At(loc.version)
		ops = append(ops, put)
	default:
		// The redirect needs no condition, because whoever changes it changes the entry in the same transaction.
		ops = append(ops, s.markRemoved(loc), put, meta.Put{Record: redirect, Version: meta.NewVersion(s.IDs)})
	}
	if old := loc.ref(); next.Ref.Object != old.Object {
		ops = append(ops, record.PutGarbage(s.Clock.Millis(), s.IDs, old.Owned()))
		if !next.Ref.Inline {
			// If this process has stalled for hours, the orphan sweep may have deleted the new object.
			ops = append(ops, meta.Check{Key: record.TombstoneKey(next.Ref.Object, false), If: meta.Absent(), Kind: meta.KindTombstone})
		}
	}
	if payload != nil {
		ops = append(ops, meta.Put{Record: payload, If: meta.Absent(), Version: meta.NewVersion(s.IDs)})
	}
	_, err = s.Meta.Transact(ctx, append(ops, extendName...))
	if err := meta.Resolve(ctx, s.Meta, put, err); err != nil {
		return nil, err
	}
	return next, nil
}

// versionOf returns the version of the message id, which is in entry d. Unlike the entry's version, it is not affected by
// the entry's other messages or by the compactor. An edit that rewrites the message gives it another ref ID.
func versionOf(id queue.DelayedID, d *record.Delayed) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %s %x", id, int64(d.Visible), d.Ref.ID, d.Ref.Headers))
	return hex.EncodeToString(sum[:8])
}

// markRemoved returns the op that marks a message as removed from its entry. An emptied entry stays until it is due and
// a promotion deletes it, so an edit needs no permission to delete. An emptied entry loses its Home, so that its
// promotion leaves the redirect alone.
func (s *Service) markRemoved(loc Location) meta.Op {
	rest := *loc.entry
	rest.Removed = withRemoved(rest.Removed, loc.index)
	if len(rest.Removed) >= len(rest.Slots) {
		rest.Home = nil
	}
	return meta.Put{Record: &rest, If: meta.At(loc.version), Version: meta.NewVersion(s.IDs)}
}

// ClockSlack is an upper bound of the difference between the clocks of two processes.
const ClockSlack = 10 * time.Second

func (s *Service) editedEntryID() queue.EntryID {
	if !s.Repeatable {
		return s.IDs.Entry()
	}
	id := record.SequentialEntryID(s.Clock.Millis(), 0, s.IDs.Nonce())
	time.Sleep(time.Millisecond) // the next request's entries must have a later time
	return id
}

// editedEntry returns the entry that an edit moves a message to. It stores large new bytes in the blob store. Small
// ones are returned as a payload, to be written with the entry.
func (s *Service) editedEntry(
	ctx context.Context, m *catalog.Map, id queue.DelayedID, loc Location, e Edit,
) (*record.Delayed, *record.Payload, error) {
	i := int(loc.index)
	next := &record.Delayed{
		Topic: loc.entry.Topic, Shard: loc.entry.Shard, ID: loc.entry.ID,
		Ref: refOf(loc.entry, i, 1), Slots: []queue.Slot{loc.entry.Slots[i]}, Home: &id, Purges: loc.entry.Purges,
		Advisory: loc.entry.Advisory,
	}
	var err error
	if next.Visible, err = e.visibleTime(&next.Ref, s.Clock.Millis()); err != nil {
		return nil, nil, err
	}
	next.Ref.Visible = next.Visible
	switch {
	case next.Visible != loc.entry.Visible:
		next.ID = s.editedEntryID()
		next.Shard = record.DelayShard(next.ID, m.Topic.DelayShards)
	case loc.entry.Home == nil:
		next.ID = annexID(id)
	}
	var payload *record.Payload
	switch {
	case e.Body == nil && e.Headers == nil:
	case e.Body == nil && next.Ref.Kind == record.RefPayload:
		// The headers are in the ref, so the body, which may be very large, need not be read.
		next.Ref.Headers, err = batch.MakeHeaders(*e.Headers)
	default:
		payload, err = s.rewrite(ctx, &next.Ref, next.Slots[0], e)
	}
	if err != nil {
		return nil, nil, err
	}
	if n := next.Ref.Bytes; n <= math.MaxUint32 {
		next.Sizes = []uint32{uint32(n)}
	}
	return next, payload, nil
}

// rewrite encodes an edited message as a batch of its own, and points ref to it.
func (s *Service) rewrite(ctx context.Context, ref *record.Ref, slot queue.Slot, e Edit) (*record.Payload, error) {
	rec, err := s.readRecord(ctx, ref, nil, e.Body == nil)
	if err != nil {
		return nil, err
	}
	rec.Slot = slot
	if e.Body != nil {
		rec.Body = *e.Body
	}
	if e.Headers != nil {
		name, named := rec.Headers.Get(queue.HeaderName)
		if rec.Headers, err = batch.MakeHeaders(*e.Headers); err != nil {
			return nil, err
		}
		if withName := rec.Headers.Merge(map[string]string{queue.HeaderName: name}); named && withName.Validate() == nil {
			rec.Headers = withName
		}
	}
	if e.Delay != nil {
		rec.Delay, rec.HasDelay = e.Delay.Round(time.Millisecond), true
	}
	enc := batch.NewEncoder(batch.Options{})
	if err := enc.Add(rec); err != nil {
		return nil, err
	}
	nonce := s.IDs.Nonce()
	data, err := enc.Finish(nil, nonce)
	if err != nil {
		return nil, err
	}
	h, err := batch.ParseHeader(data)
	if err != nil {
		return nil, err
	}
	*ref = record.Ref{
		Kind: record.RefBatch, ID: nonce, Len: int64(len(data)), Count: 1, Total: 1, Prefix: uint32(h.PrefixLen()),
		CRC: h.CRC, HasCRC: true, Created: ref.Created, Visible: ref.Visible, DefaultTTL: ref.DefaultTTL,
		MinExpires: ref.MinExpires, MaxExpires: ref.MaxExpires, Bytes: int64(len(rec.Body)),
	}
	ref.SetKeyHashes(record.HashKey(rec.Key))
	// The payload record is put in a transaction, and does not expire.
	data = s.Log.Compress(data, []*record.Ref{ref}, segment.Placement{Inline: len(data) <= queue.InlinePayloadBytes, Writes: 3})
	if len(data) <= queue.InlinePayloadBytes {
		ref.Inline, ref.Object = true, record.PayloadID(s.Clock.Millis(), s.IDs.ID())
		return &record.Payload{ID: ref.Object, Data: data}, nil
	}
	ref.Object, err = s.Blob.Create(ctx, blob.PrefixBatches, data)
	return nil, err
}

// readRecord reads the single message of ref, including its body if requested. It fails with TooLarge for an uploaded
// body that is larger than the server handles inline. idx is the batch's index, or nil to read it.
func (s *Service) readRecord(ctx context.Context, ref *record.Ref, idx *batch.Index, body bool) (*batch.Record, error) {
	if body && ref.Bytes > queue.MaxInlineMessageBytes {
		err := queue.TooLarge("headers", queue.MaxInlineMessageBytes, ref.Bytes)
		err.Message = "the message's body was uploaded in a batch and is too large to be rewritten with other headers"
		return nil, err
	}
	if ref.Kind == record.RefPayload {
		rec := &batch.Record{Key: ref.Key, Headers: ref.Headers}
		if ref.MinExpires != 0 {
			rec.TTL = ref.MinExpires.Sub(ref.Created)
		}
		var err error
		if body {
			rec.Body, _, err = s.Log.Data(ctx, ref, 0, 1)
		}
		return rec, err
	}
	var err error
	if idx == nil {
		if idx, _, err = s.Log.Index(ctx, ref); err != nil {
			return nil, err
		}
	}
	entry, ok := idx.Entry(int(ref.First))
	if !ok {
		return nil, errNoSuchRecord(ref)
	}
	rec := entry.Record
	if len(ref.Headers) > 0 {
		rec.Headers = rec.Headers.Merge(batch.Headers(ref.Headers).Map())
	}
	if body {
		rec.Body, err = s.batchBody(ctx, ref)
	}
	return &rec, err
}

// batchBody reads the body of the one record of ref.
func (s *Service) batchBody(ctx context.Context, ref *record.Ref) ([]byte, error) {
	data, base, err := s.Log.Data(ctx, ref, ref.First, 1)
	if err != nil {
		return nil, err
	}
	r, err := batch.Open(data)
	if err != nil {
		return nil, err
	}
	if err := r.Seek(int(base), 1); err != nil {
		return nil, errNoSuchRecord(ref)
	}
	var rec batch.Record
	if !r.Next(&rec) {
		return nil, r.Err()
	}
	return rec.Body, nil
}

func errNoSuchRecord(ref *record.Ref) error {
	return &queue.Error{Op: "read delayed message", Subject: ref.Object, Kind: queue.KindCorrupt, Message: "the batch has no such record"}
}
