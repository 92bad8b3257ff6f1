package produce

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"math"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxEntriesPerWrite leaves one op of a transaction for an attempt record or a dedup outcome.
const maxEntriesPerWrite = meta.MaxTransactOps - 1

// delayedWriter puts the delayed parts of a plan in the delayed index, as one entry each.
type delayedWriter struct {
	*attempt
	plan *plan
}

// put writes the entries and records the messages' ids in the plan's results.
func (w delayedWriter) put(ctx context.Context, idem idempotency) error {
	if err := w.announce(ctx); err != nil {
		return err
	}
	return idem.putDelayed(ctx, w.plan)
}

// announce records in the topic until when entries may be waiting, so that claims check for them. It fails if the topic
// no longer admits the request, unless that may be a retry whose entries are written already.
func (w delayedWriter) announce(ctx context.Context) error {
	if w.Clock.Millis() > w.deadline {
		// The process has stalled since the object was stored, so the orphan sweep may have deleted it.
		return errTookTooLong(w.topic.Name)
	}
	if w.Repeatable {
		time.Sleep(time.Millisecond) // the IDs of the next request's entries must have a later time
	}
	var last queue.Millis
	for _, p := range w.plan.delayed {
		last = max(last, p.messages()[0].visible)
	}
	if err := w.Catalog.ExpectDelayed(ctx, w.topic, last); err != nil {
		// A conflict may be due to a seal or fence, which the next check reports.
		if !queue.Is(err, queue.KindConflict) || w.refreshTopic(ctx) != nil || w.admissionErr() == nil {
			return err
		}
	}
	// The purge may have committed and made the room that admitted this request. Entries with the old count of purges
	// would then be dropped.
	if w.Clock.Millis() < w.topic.Topic.PurgingUntil {
		if err := w.refreshTopic(ctx); err != nil {
			return err
		}
	}
	// An idempotent request continues after a refusal, so that putTracked can report the entries of earlier attempts.
	if err := w.recheckAdmission(ctx); err != nil && (!w.plan.idempotent || w.admissionErr() == nil) {
		return err
	}
	return nil
}

// putUntracked writes the entries of a request that is not idempotent.
func (w delayedWriter) putUntracked(ctx context.Context) error {
	parts := w.plan.delayed
	for from := 0; from < len(parts); from += maxEntriesPerWrite {
		to := min(from+maxEntriesPerWrite, len(parts))
		entries := w.newEntries(from, to)
		err := w.writeOnce(ctx, entries)
		if err != nil && from > 0 {
			return errPartlyStored(w.topic.Name, "a retry stores them again", err)
		}
		if err != nil {
			return err
		}
		if from > 0 {
			entries = nil // withdrawing them would not undo the whole request
		}
		if err := w.confirm(ctx, entries); err != nil {
			return err
		}
		w.countProduced(parts[from:to])
	}
	return nil
}

// writeOnce writes entries without ever resending them. If the outcome is unknown and the first entry is not there, it
// may have been promoted already, so the outcome stays unknown.
func (w delayedWriter) writeOnce(ctx context.Context, entries []meta.Op) (err error) {
	if len(entries) == 1 {
		_, err = w.Meta.Apply(ctx, entries[0])
	} else {
		_, err = w.Meta.Transact(ctx, entries)
	}
	// The entry's key is unique to this request, and the entry may have been edited or partly promoted since.
	return meta.ResolveCreate(ctx, w.Meta, entries[0].Target(), err)
}

// putTracked writes the entries of an idempotent request. Each transaction also records the progress in the attempt
// record, and sets its expiry. The entries cannot show the progress: one that is absent may have been promoted.
//
// If the entries need several transactions, a retry continues where the last attempt stopped. The first messages can
// become visible in between. A request is no more atomic here than it is across segments.
func (w delayedWriter) putTracked(ctx context.Context, tracker *attemptRecord, expires queue.Millis) error {
	parts := w.plan.delayed
	progress := delayedProgress{Of: len(parts), Digest: delayedDigest(w.plan), Ordered: len(parts) > 1}
	if last := tracker.current; last != nil && len(last.Delayed) > 0 && !progress.resume(last.Delayed, parts) {
		w.plan.fail(parts, w.preferAdmissionErr(errSequenceReused(w.topic.Name)))
		return nil
	}
	w.plan.unorderedEntries = !progress.Ordered
	if progress.Put > 0 {
		w.foundStored.Store(true)
	}
	if w.admissionErr() != nil {
		return w.replay(ctx, progress.Put)
	}
	w.newEntries(0, progress.Put) // records the ids of the messages that earlier attempts have written
	for progress.Put < progress.Of {
		from := progress.Put
		progress.Put = min(from+maxEntriesPerWrite, progress.Of)
		note, err := json.Marshal(progress)
		if err != nil {
			return &queue.Error{Op: "produce", Subject: w.topic.Name, Kind: queue.KindInternal, Err: err}
		}
		next := *tracker.current
		next.Delayed, next.Expires = note, expires
		err = tracker.write(ctx, w.attempt, &next, w.newEntries(from, progress.Put)...)
		if err == nil {
			// Nothing is withdrawn, because another attempt may have reported these entries. A retry reports whether
			// they will be promoted.
			err = w.confirm(ctx, nil)
		}
		if failed, ok := meta.AsConditionFailed(err); ok {
			err = errLostRace(w.topic.Name, &next, failed)
		}
		if err != nil && from > 0 {
			return errPartlyStored(w.topic.Name, "a retry with the same sequence or Idempotency-Key stores the rest", err)
		}
		if err != nil {
			return err
		}
		w.countProduced(parts[from:progress.Put])
	}
	return nil
}

// newEntries returns the puts for the delayed parts [from, to), and records the ids of their messages in the results.
func (w delayedWriter) newEntries(from, to int) []meta.Op {
	puts := make([]meta.Op, 0, to-from)
	for n := from; n < to; n++ {
		p := w.plan.delayed[n]
		messages := p.messages()
		entry := &record.Delayed{
			Topic: w.topic.ID(), Visible: messages[0].visible, ID: w.entryID(n), Ref: p.ref(),
			Slots: make([]queue.Slot, len(messages)), Sizes: make([]uint32, len(messages)), Purges: w.topic.Topic.Purges,
		}
		entry.Shard = record.DelayShard(entry.ID, w.topic.Topic.DelayShards)
		entry.Ref.Visible = entry.Visible
		if hash := w.uploadedDedupHash(p); hash != "" {
			entry.Advisory, _ = entry.Advisory.With(record.TagDedupHash, hash) // a hash always fits
		}
		for i, m := range messages {
			entry.Slots[i], entry.Sizes[i] = m.slot, uint32(min(m.size, math.MaxUint32))
			w.plan.results[m.pos].delayed = &queue.DelayedID{Visible: entry.Visible, Entry: entry.ID, Index: uint32(i)}
		}
		puts = append(puts, meta.Put{Record: entry, If: meta.Absent(), Version: meta.NewVersion(w.IDs)})
	}
	return puts
}

// confirm returns nil if the entries that were just written came before any seal, fence or deletion of the topic.
//
// If they came too late, confirm attempts to withdraw the given entries, so that it can reject the request outright.
// Their bodies are later swept as orphans. Entries that stay may be promoted, so the outcome is then unknown.
func (w delayedWriter) confirm(ctx context.Context, withdrawable []meta.Op) error {
	cause := w.recheckAdmission(ctx)
	if cause == nil {
		return nil
	}
	if len(withdrawable) > 0 && (w.admissionErr() != nil || topicEnded(cause)) && w.withdraw(ctx, withdrawable) == nil {
		return cause
	}
	return errPossiblyLate(w.topic.Name, cause)
}

// withdraw marks all messages of the entries as removed, provided that the entries are unchanged.
func (w delayedWriter) withdraw(ctx context.Context, entries []meta.Op) error {
	ops := make([]meta.Op, len(entries))
	for i, op := range entries {
		put, _ := op.(meta.Put)
		entry, _ := put.Record.(*record.Delayed)
		emptied := *entry
		for n := range entry.Ref.Count {
			emptied.Removed = append(emptied.Removed, n)
		}
		ops[i] = meta.Put{Record: &emptied, If: meta.At(put.Version), Version: meta.NewVersion(w.IDs)}
	}
	_, err := w.Meta.Transact(ctx, ops)
	return err
}

// replay sets the results of a request that is not admitted. written is the number of entries that earlier attempts
// wrote. Those entries may have come too late for a seal, and their attempt may have stopped before it noticed.
func (w delayedWriter) replay(ctx context.Context, written int) error {
	parts := w.plan.delayed
	w.plan.fail(parts[written:], w.admissionErr())
	if written == 0 {
		return nil
	}
	w.newEntries(0, written) // records the ids of the messages
	if draining, err := w.Catalog.KeepDraining(ctx, w.topic); draining || err != nil {
		return err
	}
	// The topic is closed, so an entry that is still in the index will never be promoted.
	for n, p := range parts[:written] {
		waiting, err := isWaiting(ctx, w.attempt, p.messages()[0].visible, w.entryID(n))
		if err != nil {
			return err
		}
		if waiting {
			w.plan.fail(parts[n:n+1], w.admissionErr())
		}
	}
	return nil
}

// isWaiting reports whether an entry is in the delayed index and still has messages.
func isWaiting(ctx context.Context, a *attempt, visible queue.Millis, id queue.EntryID) (bool, error) {
	entry, _, err := record.FetchDelayed(ctx, a.Meta, a.topic.ID(), visible, id)
	if queue.Is(err, queue.KindNotFound) {
		return false, nil
	}
	return err == nil && len(entry.Removed) < len(entry.Slots), err
}

// errPartlyStored reports a failure after earlier transactions of the request have committed. Its kind is
// OutcomeUnknown, because any other kind would imply that nothing was stored.
func errPartlyStored(topic, retryEffect string, cause error) error {
	return &queue.Error{
		Op: "produce", Subject: topic, Kind: queue.KindOutcomeUnknown, Err: cause,
		Message: "some of the messages are stored; " + retryEffect,
	}
}

func errPossiblyLate(topic string, cause error) error {
	return &queue.Error{
		Op: "produce", Subject: topic, Kind: queue.KindOutcomeUnknown, Err: cause,
		Message: "the delayed messages were stored, but perhaps after the topic was sealed, fenced or deleted",
	}
}

// delayedProgress is stored in an attempt record. It says how many of the request's entries are written, in the order
// of the plan. The entries' ids and times need not be stored, because they follow from the plan's parameters.
type delayedProgress struct {
	Put int `json:"put"`
	Of  int `json:"of"`
	// Digest distinguishes the request from another one with the same sequence.
	Digest string `json:"digest"`
	// Ordered says that the entries have ascending IDs. Older records lack it, and their retries must derive the same IDs.
	Ordered bool `json:"ordered,omitempty"`
}

// resume adopts the progress that an earlier attempt has stored. It returns false if that progress belongs to different
// messages.
func (p *delayedProgress) resume(stored []byte, parts []part) bool {
	if stored[0] == '[' {
		return p.resumeLegacy(stored, parts)
	}
	var last delayedProgress
	if json.Unmarshal(stored, &last) != nil || last.Of != p.Of || last.Digest != p.Digest || last.Put > p.Of {
		return false
	}
	p.Put = last.Put
	p.Ordered = last.Ordered
	return true
}

// resumeLegacy is resume for the format of the first versions of Spillway: a list of the results of all delayed
// messages, which were written together.
func (p *delayedProgress) resumeLegacy(stored []byte, parts []part) bool {
	result, err := decodeResult(stored)
	listed := make(map[int]bool)
	for _, run := range result.Runs {
		for i := range run.Count {
			listed[run.First+i] = true
		}
	}
	for _, pt := range parts {
		for _, m := range pt.messages() {
			if !listed[m.pos] {
				return false
			}
		}
	}
	p.Put = p.Of
	p.Ordered = false
	return err == nil && countMessages(parts) == len(listed)
}

// delayedDigest hashes the positions, slots, sizes and relative times of the plan's delayed messages.
func delayedDigest(p *plan) string {
	h := sha256.New()
	var b []byte
	for _, pt := range p.delayed {
		for _, m := range pt.messages() {
			b = binary.AppendUvarint(b[:0], uint64(m.pos))
			b = binary.AppendUvarint(b, uint64(m.slot))
			b = binary.AppendVarint(b, m.size)
			b = binary.AppendVarint(b, int64(m.visible-p.created))
			b = binary.AppendVarint(b, int64(max(m.expires, p.created)-p.created))
			h.Write(b)
		}
	}
	return hex.EncodeToString(h.Sum(nil))
}
