package cursors

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// MaxScanRefs limits the refs that one scan reads or finds expired. The next scan continues from there.
	MaxScanRefs = 1024
	// MaxScanSkips limits the messages that one scan skips because a rule holds them back. The cursor then moves past
	// them. See also MaxBacklogSkips.
	MaxScanSkips = 10_000

	// maxSkipped limits the messages that one pass skips because the filter does not match them. Each message costs 1.
	// A ref with such messages costs skipCostPerRef more, because it is a read, and a range of them costs
	// skipCostPerRange more, because it is an entry in the cursor.
	maxSkipped       = MaxScanRefs * skipCostPerRef
	skipCostPerRef   = 128
	skipCostPerRange = 256
	// maxFilteredAtOnce limits the index entries that are decoded at once for the filter. A small claim needs only a
	// few entries of a large batch.
	maxFilteredAtOnce = 1024
)

// Selection is what a scan selects from one source: a due entry of the cursor or, if Due is nil, the new messages.
type Selection struct {
	Due *DueEntry
	// Limit is how many more messages may be selected.
	Limit int
	// Runs are the messages to deliver, and Count is their number.
	Runs  []logview.Run
	Count int
	// Discarded are messages that are done without a delivery: expired, truncated, cancelled, or not matched by the filter.
	Discarded []record.OffsetRange
	// Next is the cursor's new Next, if that lies beyond everything that was selected.
	Next queue.Offset
}

// Attempts returns how often the selection's messages have been delivered before.
func (sel *Selection) Attempts() uint32 {
	if sel.Due == nil {
		return 0
	}
	return sel.Due.Attempts
}

// Consumed returns the offsets that the selection delivers or discards.
func (sel *Selection) Consumed() []record.OffsetRange {
	out := slices.Clone(sel.Discarded)
	for i := range sel.Runs {
		out = append(out, sel.Runs[i].OffsetRange)
	}
	return rangeset.Union(out)
}

// AddTo adds a selection to a cursor update. The update removes the selection's source, marks discarded messages as
// done, and turns messages that were left behind into retries. The caller must add the messages that are delivered.
func (sel *Selection) AddTo(u *record.ClaimUpdate) {
	consumed := sel.Consumed()
	u.Done = append(u.Done, sel.Discarded...)
	if sel.Due != nil {
		sel.Due.RemoveIn(u)
		u.AddRetries = append(u.AddRetries, sel.Due.remainder(rangeset.Subtract(sel.Due.Ranges, consumed))...)
		return
	}
	// The cursor has one Next for all new messages, so it can skip some only by recording them as retries.
	u.To = sel.Next
	if len(consumed) > 0 {
		u.To = max(u.To, consumed[len(consumed)-1].Hi)
	}
	for _, r := range rangeset.Subtract([]record.OffsetRange{{Lo: u.From, Hi: u.To}}, consumed) {
		u.AddRetries = append(u.AddRetries, record.Retry{OffsetRange: r})
	}
}

// Scanner selects the messages of one segment that can be delivered now, within a budget.
type Scanner struct {
	Budget
	View *logview.View
	Now  queue.Millis

	// Filter is the subscription's. lastSkippedRef is the last ref that had a message which did not match.
	Filter         queue.HeaderFilter
	lastSkippedRef *record.Ref
	// The scan passes over the offsets below From without reading them, and ends at Until.
	From, Until queue.Offset
	// AddRule sets rules and Detail.
	rules  rules
	Detail Detail

	// ReservedMessages and ReservedBytes are what redeliveries must still leave to other messages.
	ReservedMessages int
	ReservedBytes    int64
	// Capacity is how many more messages may be in flight. Messages of an expired claim can take the place of any
	// expired messages, so TakeoverCapacity is Capacity plus all of those. The difference matters when more messages
	// are in flight than the limit allows, because the limit was lowered or several claims found capacity at the same
	// time. No selection exceeds TakeoverCapacity.
	Capacity, TakeoverCapacity int
	// RefsLeft and SkipsLeft count down from MaxScanRefs and MaxScanSkips.
	RefsLeft, SkipsLeft int
	// SkipsBacklog lets SkipsLeft become negative, until the scan has skipped MaxBacklogSkips messages.
	SkipsBacklog bool
	jumps        backlogJumps
	// Deadline ends a scan that keeps reading the stores. reads counts its rounds of reads.
	Deadline Deadline
	reads    int
	// MaxCharge, unless 0, is the most that one body counts towards the byte budget, because only its beginning is read.
	MaxCharge int64
	// ChargesRefHeaders makes the headers of refs count towards the byte budget, which the last run may then exceed.
	ChargesRefHeaders bool
	// Upcoming, unless nil, has the ranges that will be scanned, sorted and disjoint, so that their keys can be read together.
	Upcoming []record.OffsetRange
	// OnlyKey, unless NoKey, is the key of all messages that will be scanned.
	OnlyKey logview.KeyHash
	// Urgent reads more pages and keys at once, because other processes are waiting for the scan.
	Urgent bool
	// readAhead is how many refs to read at once for their keys.
	readAhead int
	// indexesAhead is the current read-ahead of readUpcomingIndexes, in batches.
	indexesAhead int
	// chargedRef is the last ref that a sequential scan has charged in full. Its waiting messages lie in many ranges.
	chargedRef *record.Ref
	// indexWave has the offsets of the refs that KeysWithIndex read last.
	indexWave record.OffsetRange

	// Filled is set once nothing more fits into the response.
	Filled bool
	// AtActiveKeys is set if the scan has ended to wait for the acks of active keys.
	AtActiveKeys bool
	// Stalled is set if the scan has ended because its messages are mostly blocked, and should move to chains.
	Stalled bool
	// TimedOut is set if Deadline has ended the scan.
	TimedOut bool
	// CachedNewKeys is set if the scan has read keys that the next one will find in the cache.
	CachedNewKeys bool
	// HitReserve and AtInFlightLimit are set if the reserve or the capacity held messages back.
	HitReserve, AtInFlightLimit bool
	// AdmitsAt, unless 0, is the earliest time at which a rule will admit a message that it has held back.
	AdmitsAt queue.Millis
	// NextDrop, unless 0, is the earliest time at which a message that was passed outside of any selection may be dropped.
	// passedDropped are those that are dropped already; see FinishPassed.
	NextDrop      queue.Millis
	passedDropped []record.OffsetRange
	// SkippedTo, unless 0, is the offset up to which unreached messages count as reached even if none was selected.
	SkippedTo queue.Offset
	// Selections are those that are not empty, in the order of their first message.
	Selections []*Selection
}

// NewScanner returns a scanner without a filter and without rules.
func NewScanner(v *logview.View, now queue.Millis, b Budget) *Scanner {
	return &Scanner{
		Budget: b, View: v, Now: now, Capacity: b.MessagesLeft, TakeoverCapacity: b.MessagesLeft,
		RefsLeft: MaxScanRefs, SkipsLeft: MaxScanSkips, readAhead: 1, Until: queue.MaxOffset,
	}
}

// ReachedTo returns the offset after the last message that the scan has selected, discarded or moved the cursor past.
func (sc *Scanner) ReachedTo() queue.Offset {
	end := sc.SkippedTo
	for _, sel := range sc.Selections {
		if consumed := sel.Consumed(); len(consumed) > 0 {
			end = max(end, consumed[len(consumed)-1].Hi)
		}
		end = max(end, sel.Next)
	}
	return end
}

// ScanRange adds messages of r to sel. If sel is nil it selects none, and only shows them to the rules of a sequential
// scan. It returns where it stopped: at the end of r or of the segment, or at a limit.
func (sc *Scanner) ScanRange(ctx context.Context, sel *Selection, r record.OffsetRange) (next queue.Offset, err error) {
	for {
		held := sc.rules.withheld(r)
		if held.Len() == 0 {
			return sc.scanRefs(ctx, sel, r)
		}
		if next, err = sc.scanRefs(ctx, sel, record.OffsetRange{Lo: r.Lo, Hi: held.Lo}); err != nil || next < held.Lo {
			return next, err
		}
		if err := sc.passWithheld(ctx, sel, held); err != nil {
			return next, err
		}
		r.Lo = held.Hi
	}
}

// scanRefs scans the refs that hold the messages of r, and returns where it stopped.
func (sc *Scanner) scanRefs(ctx context.Context, sel *Selection, r record.OffsetRange) (next queue.Offset, err error) {
	r.Lo, r.Hi = max(r.Lo, sc.From), min(r.Hi, sc.Until)
	for start := r.Lo; r.Lo < r.Hi && !sc.Finished() && (sc.Detail == Sequential || sc.allowed(sel) > 0); {
		if sc.Urgent && r.Lo > start {
			sc.View.RefsAhead(ctx, r.Lo) // caches the next pages
		}
		loc, ok, truncated, err := sc.View.Locate(ctx, r.Lo)
		if ok && sc.View.NeedsHead {
			r.Hi = min(r.Hi, sc.View.Head.Next) // a fork may end within a ref
		}
		switch {
		case truncated:
			r.Lo = sc.discard(sel, record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, sc.View.Start)})
		case err != nil || !ok:
			return r.Lo, err
		case DroppedOf(sc.View, loc.Ref, sc.Now) == AllDropped:
			sc.RefsLeft--
			r.Lo = sc.discardRef(sel, loc.Ref, record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, loc.End())})
		default:
			if sel == nil {
				sc.NextDrop = queue.Earlier(sc.NextDrop, nextDrop(sc.View, loc.Ref, sc.Now))
			}
			from := r.Lo
			// No progress means that the next message is too large for the selection's share.
			if r.Lo, err = sc.scanRef(ctx, sel, loc, r); err != nil || r.Lo == from {
				return r.Lo, err
			}
		}
	}
	return r.Lo, nil
}

// scanRef scans the messages of r that are in the ref at loc, and returns where it stopped.
func (sc *Scanner) scanRef(ctx context.Context, sel *Selection, loc segment.Located, r record.OffsetRange) (next queue.Offset, err error) {
	inRef := record.OffsetRange{Lo: r.Lo, Hi: min(r.Hi, loc.End())}
	// Redeliveries are matched again, because their index may have been unreadable the first time.
	filtering := sel != nil && len(sc.Filter) > 0
	if filtering {
		inRef.Hi = min(inRef.Hi, inRef.Lo+maxFilteredAtOnce)
	}
	// A filter does not need keys, but asking for them reads the following indexes in parallel.
	var keys []logview.KeyHash
	if sc.Detail == Offsets && !filtering {
		sc.RefsLeft--
	} else if keys, err = sc.keysOf(ctx, loc, inRef, r.Hi, filtering); err != nil {
		return r.Lo, err
	}
	// The index is needed only if the ref's messages may have to be handled differently from each other.
	var entries []logview.IndexEntry
	bytes := loc.Ref.Bytes // unless perMessage, charged once for everything selected from the ref
	if sc.chargedRef == loc.Ref {
		bytes = 0
	}
	perMessage := filtering || loc.Ref.Count > 1 && (loc.Ref.PartlyExpired(sc.Now) || sc.LimitsBytes && bytes > sc.bytesFor(sel))
	if perMessage {
		sc.readUpcomingIndexes(ctx, loc)
		if entries, err = sc.View.IndexEntries(ctx, loc, inRef); err != nil {
			return r.Lo, err
		}
	}

	if err := sc.View.LoadCancels(ctx, inRef); err != nil {
		return r.Lo, err
	}

	off, cancelled := inRef.Lo, sc.View.CancelledIn(inRef)
	for off < inRef.Hi && !sc.Finished() {
		if len(cancelled) > 0 && cancelled[0].Lo <= off {
			off, cancelled = sc.discardCancelled(sel, off, cancelled[0].Hi), cancelled[1:]
			continue
		}
		i, picked := off-inRef.Lo, sc.View.RunAt(loc, off)
		if entries != nil {
			if expired := sc.discardIfExpired(sel, loc.Ref, off, entries[i].Expires); expired {
				off++
				continue
			}
			if filtering && !logview.Matches(sc.Filter, loc.Ref, &entries[i]) {
				off = sc.discardUnmatched(sel, &picked)
				continue
			}
			bytes = entries[i].Bytes
		} else if perMessage { // the index is unreadable, and so are the messages; deliver handles that
			bytes, picked.Unfiltered = loc.Ref.Bytes/int64(loc.Ref.Count), filtering
		}
		bytes = sc.Charge(bytes, inRef.Len(), perMessage)
		picked.Bytes = bytes

		if sc.Detail == Offsets {
			n := sc.Fitting(sel, bytes)
			if n == 0 {
				return off, nil
			}
			if !perMessage {
				picked.Hi = min(inRef.Hi, off+queue.Offset(n))
			}
			if len(cancelled) > 0 {
				picked.Hi = min(picked.Hi, cancelled[0].Lo)
			}
			sc.Add(sel, picked)
			bytes = 0
		} else if selected, passed, err := sc.offer(ctx, sel, picked, keys[i:]); !passed {
			return off, err
		} else if selected {
			if bytes == loc.Ref.Bytes && sc.Detail == Sequential {
				sc.chargedRef = loc.Ref
			}
			bytes = 0
		} else {
			picked.Hi = sc.afterSkip(sel, off, r.Hi)
		}
		off = picked.Hi
	}
	if perMessage && sel != nil && sel.Due == nil { // the cursor moves past new messages, so the next scan need not read this index
		sc.noteRead()
	}
	return off, nil
}

// MustIsolate reports whether d must go to another response, to keep it apart from other messages that may be poison.
func (sc *Scanner) MustIsolate(d *DueEntry) bool {
	if d.isolated() {
		return sc.hasIsolated || sc.hasExpiredFirst
	}
	return d.Claim != nil && sc.hasIsolated
}

// isRedelivery reports whether sel is subject to the reserve. In a sequential scan, a due entry may also hold
// messages that a rule only held back, and those count as new.
func (sc *Scanner) isRedelivery(sel *Selection) bool {
	return sel != nil && sel.Due != nil && (sel.Due.Attempts > 0 || sc.Detail != Sequential)
}

// bytesFor returns how many more bytes sel may take.
func (sc *Scanner) bytesFor(sel *Selection) int64 {
	if sc.isRedelivery(sel) {
		return sc.BytesLeft - sc.ReservedBytes
	}
	return sc.BytesLeft
}

// allowed returns how many more messages sel may take, whatever their size. It records which limit holds others back.
func (sc *Scanner) allowed(sel *Selection) int {
	if sel == nil {
		return 0
	}
	n, capacity := min(sc.MessagesLeft, sel.Limit), min(sc.Capacity, sc.TakeoverCapacity)
	if sel.Due.CountsAgainstLimit() {
		capacity = sc.TakeoverCapacity
	}
	if sc.isRedelivery(sel) {
		sc.HitReserve = sc.HitReserve || n > 0 && sc.MessagesLeft <= sc.ReservedMessages
		n = min(n, sc.MessagesLeft-sc.ReservedMessages)
	}
	switch {
	case n <= 0:
		return 0
	case capacity <= 0:
		sc.AtInFlightLimit = true
		return 0
	}
	return min(n, capacity)
}

// Fitting is like allowed, but returns 0 if the next message, which has the given size, exceeds the byte budget.
func (sc *Scanner) Fitting(sel *Selection, bytes int64) int {
	n, available := sc.allowed(sel), sc.bytesFor(sel)
	if n == 0 || !sc.LimitsBytes || !sc.NonEmpty || bytes <= available {
		return n
	}
	// If only the reserve stands in the way, the response still has room for new messages.
	sc.Filled = available == sc.BytesLeft
	sc.HitReserve = sc.HitReserve || !sc.Filled
	return 0
}

// Register adds sel to the scan's selections if it is still empty. Call it before adding anything to sel.
func (sc *Scanner) Register(sel *Selection) {
	if len(sel.Runs)+len(sel.Discarded) > 0 {
		return
	}
	sc.Selections = append(sc.Selections, sel)
	if sel.Due.CountsAgainstLimit() {
		sc.Capacity += sel.Due.Count // the update removes the expired claim
	}
}

// Add selects a run for delivery.
func (sc *Scanner) Add(sel *Selection, r logview.Run) {
	sc.Register(sel)
	n := r.Len()
	sc.MessagesLeft -= n
	sc.Capacity -= n
	sc.TakeoverCapacity -= n
	sc.BytesLeft -= r.Bytes
	if sc.ChargesRefHeaders {
		sc.BytesLeft -= int64(n * len(r.Loc.Ref.Headers))
	}
	sel.Limit -= n
	sel.Count += n
	sc.NonEmpty, sc.Filled = true, sc.MessagesLeft <= 0
	sc.readAhead = 1 // it grows only while the scan finds nothing
	if !sc.isRedelivery(sel) {
		sc.ReservedMessages = max(0, sc.ReservedMessages-n)
		sc.ReservedBytes = max(0, sc.ReservedBytes-r.Bytes)
	}
	if d := sel.Due; d != nil {
		sc.hasIsolated = sc.hasIsolated || d.isolated()
		sc.hasExpiredFirst = sc.hasExpiredFirst || d.Claim != nil && !d.isolated()
	}
	if len(sel.Runs) > 0 {
		if last := &sel.Runs[len(sel.Runs)-1]; last.Loc.Ref == r.Loc.Ref && last.Hi == r.Lo && last.Unfiltered == r.Unfiltered {
			last.Hi = r.Hi
			last.Bytes += r.Bytes
			last.Keys = append(last.Keys, r.Keys...)
			return
		}
	}
	sel.Runs = append(sel.Runs, r)
}

// discard marks the messages of r as done without a delivery, and returns r.Hi. No rule sees them. If sel is nil they are left to
// FinishPassed.
func (sc *Scanner) discard(sel *Selection, r record.OffsetRange) queue.Offset {
	if sel == nil {
		sc.passedDropped = rangeset.Append(sc.passedDropped, r)
		return r.Hi
	}
	sc.Register(sel)
	sel.Discarded = rangeset.Append(sel.Discarded, r)
	return r.Hi
}

// discardRef is discard for messages of a ref that is dropped as a whole. It records the reason in the view.
func (sc *Scanner) discardRef(sel *Selection, ref *record.Ref, r record.OffsetRange) queue.Offset {
	sc.View.NoteAged(ref, r)
	if sc.View.ExpiredForReader(ref) {
		sc.noteExpired(sel, ref, r, ref.MaxExpires)
	}
	return sc.discard(sel, r)
}

// discardIfExpired discards the message at off if its own expiry has passed, and reports that.
func (sc *Scanner) discardIfExpired(sel *Selection, ref *record.Ref, off queue.Offset, expires queue.Millis) bool {
	if !HasExpired(expires, sc.Now) {
		if sel == nil {
			sc.NextDrop = queue.Earlier(sc.NextDrop, expires)
		}
		return false
	}
	msg := record.OffsetRange{Lo: off, Hi: off + 1}
	sc.noteExpired(sel, ref, msg, expires)
	sc.discard(sel, msg)
	return true
}

// noteExpired records in the view that the scan discards messages whose time to live ended at the given time. Those outside of any
// selection wait for a retry, and so count as failed.
func (sc *Scanner) noteExpired(sel *Selection, ref *record.Ref, r record.OffsetRange, at queue.Millis) {
	sc.View.NoteExpired(logview.ExpiredRange{OffsetRange: r, Visible: ref.VisibleAt(), At: at, Failed: sel == nil || sel.Attempts() > 0})
}

// discardUnmatched discards a message that the filter does not match, as if it had expired, and charges it to maxSkipped. It
// returns the offset after the message.
func (sc *Scanner) discardUnmatched(sel *Selection, msg *logview.Run) queue.Offset {
	if sc.lastSkippedRef != msg.Loc.Ref {
		sc.lastSkippedRef = msg.Loc.Ref
		sc.Skipped += skipCostPerRef
	}
	ranges := len(sel.Discarded)
	sc.discard(sel, msg.OffsetRange)
	sc.Skipped += 1 + skipCostPerRange*(len(sel.Discarded)-ranges)
	return msg.Hi
}

// discardCancelled discards the cancelled jobs from off to end, unless the scan has jumped past them, and returns where it continues. Their
// range may be an entry in the cursor, and so is charged to maxSkipped.
func (sc *Scanner) discardCancelled(sel *Selection, off, end queue.Offset) queue.Offset {
	if off >= end {
		return off
	}
	if sel == nil || len(sel.Discarded) == 0 || sel.Discarded[len(sel.Discarded)-1].Hi != off {
		sc.Skipped += skipCostPerRange
	}
	return sc.discard(sel, record.OffsetRange{Lo: off, Hi: end})
}

// SourceRange is a range of offsets, with the selection that its messages go to.
type SourceRange struct {
	record.OffsetRange
	Selection *Selection // nil for messages that cannot be selected, and that only the rules must see
}
