package produce

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxEntriesPerWrite leaves room in a transaction for the attempt record of a guarded call.
const maxEntriesPerWrite = meta.MaxTransactOps - 1

// expectDelayed prepares the topic for the entries of parts.
func (c *call) expectDelayed(ctx context.Context, parts []part) error {
	if c.Clock.Millis() > c.deadline {
		// We have stalled since the object was put; it may have been swept.
		return tookTooLong(c.topic.Name)
	}
	last := queue.Millis(0)
	for _, p := range parts {
		last = max(last, p.records()[0].visible)
	}
	if err := c.Topics.ExpectDelayed(ctx, c.topic, last); err != nil {
		if !queue.Is(err, queue.KindConflict) || c.reroute(ctx) != nil || c.barred() == nil {
			return err
		}
	}
	if err := c.stillOpen(ctx); err != nil && (c.guard == nil || c.barred() == nil) {
		return err
	}
	return nil
}

// putDelayed puts parts in the delayed index: one entry for each run of messages with one visible
// and one expiry time.
func (c *call) putDelayed(ctx context.Context, parts []part) error {
	if err := c.expectDelayed(ctx, parts); err != nil {
		return err
	}
	if c.guard != nil {
		return c.guard.putEntries(ctx, c, parts)
	}
	for i := 0; i < len(parts); i += maxEntriesPerWrite {
		var entries []meta.Op
		err := c.spread(ctx, func() error {
			entries = c.entries(parts, i, min(i+maxEntriesPerWrite, len(parts)))
			return c.putEntries(ctx, entries)
		})
		if err == nil {
			err = c.confirm(ctx, entries, i == 0)
		}
		if err != nil {
			return err
		}
		c.report(parts[i : i+len(entries)])
	}
	return nil
}

// spread calls put, and once more over twice the shards of the index if the store refuses it for being asked too much.
func (c *call) spread(ctx context.Context, put func() error) error {
	err := put()
	if !queue.Is(err, queue.KindThrottled) {
		return err
	}
	if more, werr := c.Topics.AddDelayShards(ctx, c.topic); werr != nil || !more || c.reroute(ctx) != nil || c.barred() != nil {
		return err
	}
	return put()
}

// entries makes the entries of parts [from, to) and notes their messages' ids.
func (c *call) entries(parts []part, from, to int) []meta.Op {
	out := make([]meta.Op, 0, to-from)
	for n := from; n < to; n++ {
		recs := parts[n].records()
		d := &record.Delayed{
			Topic: c.topic.ID(), Visible: recs[0].visible, ID: c.entryID(n), Ref: parts[n].ref(),
			Slots: make([]queue.Slot, len(recs)), Sizes: make([]uint32, len(recs)), Purges: c.topic.Topic.Purges,
		}
		d.Shard = record.DelayShard(d.ID, c.topic.Topic.DelayShards)
		d.Ref.Visible = d.Visible
		for i, rec := range recs {
			d.Slots[i] = rec.slot
			d.Sizes[i] = uint32(min(rec.size, int64(^uint32(0))))
			c.results[rec.pos].delayed = &queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: uint32(i)}
		}
		out = append(out, meta.Put{Record: d, If: meta.Absent(), Version: meta.NewVersion(c.IDs)})
	}
	return out
}

// entryID is random, or, for a guarded call, the same in each try; with dedup ids, throughout a round.
func (c *call) entryID(n int) queue.EntryID {
	if c.guard == nil && !c.dedups {
		return c.IDs.Entry()
	}
	return queue.EntryIDOf(c.unitID(n))
}

// putEntries puts entries that are not guarded. An unknown outcome is read back; if the entry is not
// there, it cannot be told whether it never was or has been promoted already, and the caller hears
// so.
func (c *call) putEntries(ctx context.Context, entries []meta.Op) error {
	var err error
	if len(entries) == 1 {
		_, err = c.Meta.Apply(ctx, entries[0])
	} else {
		_, err = c.Meta.Transact(ctx, entries)
	}
	if meta.IsConditionFailed(err, meta.ReasonExists) {
		return nil // ids are random: the store's client sent our own put twice
	}
	if !queue.Is(err, queue.KindOutcomeUnknown) {
		return err
	}
	if _, rerr := c.Meta.Get(ctx, entries[0].Target()); rerr == nil {
		return nil
	}
	return err
}

// progress is what the attempt record of a guarded call notes of its entries: how many of them are put, in the order of
// the parts. The entries themselves need no note, as their ids and times follow from the call's nonce and time. Digest
// tells the call's parts from those of another call under the same sequence.
type progress struct {
	Put    int    `json:"put"`
	Of     int    `json:"of"`
	Digest string `json:"digest"`
}

// putEntries puts the entries of a guarded call, and in the same transaction the note that they are: an entry may be
// promoted and gone by the time of a retry, so its absence says nothing. More entries than a transaction takes go in
// several, and the next try goes on from where the last one came to. Between two of them the first messages can be visible
// already: a call is not atomic in what others see of it, on delayed topics as little as over segments.
func (g *guarded) putEntries(ctx context.Context, c *call, parts []part) error {
	p := progress{Of: len(parts), Digest: c.digest(parts)}
	if note := g.attempt.Delayed; len(note) > 0 && !p.goOn(note, parts) {
		c.refuse(parts, c.orBarred(usedBefore(c.topic.Name)))
		return nil
	}
	if c.barred() != nil {
		return c.recallEntries(ctx, parts, p.Put)
	}
	c.entries(parts, 0, p.Put) // for the ids
	for p.Put < p.Of {
		from := p.Put
		p.Put = min(from+maxEntriesPerWrite, p.Of)
		note, err := json.Marshal(p)
		if err != nil {
			return &queue.Error{Op: "produce", Subject: c.topic.Name, Kind: queue.KindInternal, Err: err}
		}
		next := *g.attempt
		next.Delayed = note
		if g.producer != "" {
			next.Expires = c.created.Add(queue.ProducerWindow)
		}
		var entries []meta.Op
		err = c.spread(ctx, func() error {
			entries = c.entries(parts, from, p.Put)
			return g.write(ctx, c, &next, entries)
		})
		if err == nil {
			err = c.confirm(ctx, entries, from == 0)
		}
		if r, refused := meta.AsConditionFailed(err); refused {
			err = underWay(c.topic.Name, r)
		}
		if from > 0 && queue.Retryable(err) {
			// Nobody may be told that nothing was changed.
			err = &queue.Error{
				Op: "produce", Subject: c.topic.Name, Kind: queue.KindOutcomeUnknown, Err: err,
				Message: "a part of the messages is in; a retry under the same guard puts the rest",
			}
		}
		if err != nil {
			return err
		}
		c.report(parts[from:p.Put])
	}
	return nil
}

// goOn takes over how far an earlier try came; false if its note is of other messages.
func (p *progress) goOn(note []byte, parts []part) bool {
	if note[0] == '[' {
		return p.goOnList(note, parts)
	}
	var last progress
	err := json.Unmarshal(note, &last)
	if err != nil || last.Of != p.Of || last.Digest != p.Digest || last.Put > p.Of {
		return false
	}
	p.Put = last.Put
	return true
}

// goOnList is goOn for a note of the first versions of Spillway: the list of the messages' ids, all of which are put.
func (p *progress) goOnList(note []byte, parts []part) bool {
	noted, err := decodeAnswer(note)
	at := make(map[int]bool)
	for _, run := range noted.Runs {
		for i := range run.Count {
			at[run.First+i] = true
		}
	}
	n := 0
	for _, part := range parts {
		for _, rec := range part.records() {
			if n++; !at[rec.pos] {
				return false
			}
		}
	}
	p.Put = p.Of
	return err == nil && n == len(at)
}

// digest sums up which messages the parts hold, and their times within the call.
func (c *call) digest(parts []part) string {
	h := sha256.New()
	var b []byte
	for _, p := range parts {
		for _, rec := range p.records() {
			b = binary.AppendUvarint(b[:0], uint64(rec.pos))
			b = binary.AppendUvarint(b, uint64(rec.slot))
			b = binary.AppendVarint(b, rec.size)
			b = binary.AppendVarint(b, int64(rec.visible-c.created))
			b = binary.AppendVarint(b, int64(max(rec.expires, c.created)-c.created))
			h.Write(b)
		}
	}
	return hex.EncodeToString(h.Sum(nil))
}
