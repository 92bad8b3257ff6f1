package claimplan

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A fair subscription looks ahead in the log and defers the messages of keys that flood it. Deferred messages become retries that
// were never delivered. The keys in view then take turns (admission/turns.go). Both decide only what comes first; no guarantee depends on them.
//
// A flood is a busy key with a long backlog. No stored state says which keys flood, so a claim counts the keys ahead of the
// cursor. An index by key would find quiet keys without that scan, but every commit would pay for it, whether or not a fair
// subscription exists.

const (
	// A claim reads beyond the first keyProbeLen messages only if one of them has a key, and beyond the first
	// floodSampleLen only if one key has about a tenth of those.
	keyProbeLen    = 10
	floodSampleLen = 100
	// Keys are classified floodWindow messages at a time. A key floods if it has a twentieth of the window, and either
	// cursors.MinFlood messages or a deferred backlog.
	floodWindow = 1000
	// certainFlood is how many messages in a window put a key behind another key's backlog, if both have to share one
	// queue of deferred messages.
	certainFlood = floodWindow / 4
	// minSharedResponse is half of an SQS receive, which is what leaves let the first record have.
	minSharedResponse = 5
	// maxLookahead limits the messages of a segment that a request examines, and maxDeferredRanges the entries that
	// deferring adds to a cursor.
	maxLookahead      = 128 * floodWindow
	maxDeferredRanges = 2000
	// lookaheadTime is how long a request may keep reading beyond cursors.MaxScanRefs refs. A fast store thus gets through a
	// flood of small batches in one claim.
	lookaheadTime = 500 * time.Millisecond
)

// Horizon limits the total lookahead of all plans that one request makes for a segment.
type Horizon struct {
	end      queue.Offset
	refsRead int
}

// lookahead finds the messages that a plan defers.
type lookahead struct {
	*plan
	admission.Deferral
	reader *cursors.Scanner
	// flooding holds the keys that were classified as floods.
	flooding map[logview.KeyHash]bool
	// backlogKeys counts the keys at the front of what earlier claims deferred; nil if they deferred nothing. It is
	// valid once backlogRead is set.
	backlogKeys map[logview.KeyHash]int
	backlogRead bool
}

// deferFloods sets p.floods to the new messages of flooding keys, if the subscription is fair. It reads only as far as
// it takes to find enough other messages to fill the response.
func (p *plan) deferFloods(ctx context.Context) error {
	v, from := p.view, p.cur.Next
	if !p.hasNew || !p.sub.Fair || from < v.Start || cursors.FirstUnreached(p.cur) < from {
		return nil // deferring new messages would make all unreached ones before them count as blocked
	}
	if count := MaxNewMessages(v, p.cur); count < 2 || p.allNewMessagesFit(ctx) {
		p.seenTo = from + queue.Offset(min(count, floodSampleLen))
		return nil
	}
	l := lookahead{plan: p, reader: cursors.NewScanner(v, p.now, p.Budget)}
	likely, err := l.floodLikely(ctx)
	if err == nil && likely {
		err = l.search(ctx, p.src.Horizon)
	}
	p.floods, p.seenTo = l.Deferred, l.SeenTo
	if logview.IsUnreadable(err) {
		return nil // the scan handles the damage when it gets there
	}
	return err
}

// FindFloods returns the new messages below end that a fair claim would defer. It needs neither in.Pass nor more of in.Source than its View.
func FindFloods(ctx context.Context, in Input, end queue.Offset) ([]record.OffsetRange, error) {
	l := lookahead{plan: newPlan(&in), reader: cursors.NewScanner(in.Source.View, in.Now, in.Budget)}
	if err := l.search(ctx, &Horizon{end: end}); err != nil && !logview.IsUnreadable(err) {
		return nil, err
	}
	return l.Deferred, nil
}

// allNewMessagesFit reports whether the response has room for all new messages. It estimates their bytes from the first ref,
// which has been read already.
func (p *plan) allNewMessagesFit(ctx context.Context) bool {
	count := MaxNewMessages(p.view, p.cur)
	if count > p.MessagesLeft || !p.LimitsBytes {
		return count <= p.MessagesLeft
	}
	loc, ok, _ := p.view.RefAt(ctx, p.cur.Next) // the scan reports an error
	return !ok || int64(count)*loc.Ref.Bytes <= p.BytesLeft*int64(loc.Ref.Count)
}

// floodLikely samples the next messages and reports whether they may begin a flood. If messages have no keys, it reads
// only what the response is about to need anyway.
func (l *lookahead) floodLikely(ctx context.Context) (bool, error) {
	rest := record.OffsetRange{Lo: l.cur.Next, Hi: queue.MaxOffset}
	if loc, ok, _, err := l.view.Locate(ctx, rest.Lo); err != nil || !ok || l.view.Unavailable(loc.Ref, l.now) {
		return false, err
	}
	keys, err := l.reader.FirstKeys(ctx, rest, min(max(l.MessagesLeft, 1), keyProbeLen))
	l.SeenTo = rest.Lo + queue.Offset(len(keys))
	if err != nil || !slices.ContainsFunc(keys, func(key logview.KeyHash) bool { return key != logview.NoKey }) {
		return false, err
	}
	if _, largest := admission.CountKeys(keys); largest == 1 && len(keys) == keyProbeLen && l.skipsLookahead() {
		return false, nil
	}
	keys, err = l.reader.FirstKeys(ctx, rest, floodSampleLen)
	counts, largest := admission.CountKeys(keys)
	l.SeenTo, l.manyKeys = rest.Lo+queue.Offset(len(keys)), len(counts) >= floodSampleLen/4
	return largest >= min(floodSampleLen/10, 3+len(keys)/8), err
}

// search defers flooding keys window by window, until it has found enough other messages or reached the horizon.
func (l *lookahead) search(ctx context.Context, h *Horizon) error {
	if err := l.view.LoadHead(ctx); err != nil {
		return err
	}
	if h.end == 0 {
		h.end = min(l.cur.Next+maxLookahead, l.view.Head.Next)
	}
	l.flooding, l.Wanted, l.Chains = make(map[logview.KeyHash]bool), max(l.MessagesLeft, 1), l.sub.TracksKeys()
	if n := len(l.cur.Retries); n > 0 && !l.Chains && l.cur.Retries[n-1].Hi == l.cur.Next {
		if keys, _ := l.reader.FirstKeys(ctx, record.OffsetRange{Lo: l.cur.Next - 1, Hi: l.cur.Next}, 1); len(keys) > 0 { // only a hint
			l.LastKey = keys[0]
		}
	}
	for at := l.cur.Next; at < h.end && !l.FoundEnough(); {
		refsLeft := l.reader.RefsLeft
		keys, err := l.reader.FirstKeys(ctx, record.OffsetRange{Lo: at, Hi: h.end}, floodWindow)
		if err != nil || len(keys) == 0 {
			return err
		}
		noisy, err := l.classify(ctx, keys)
		if err != nil {
			return err
		}
		l.DeferNoisy(at, keys, noisy)
		at += queue.Offset(len(keys))
		if sample := keys[:min(len(keys), floodSampleLen)]; len(l.Deferred) == 0 && slices.Min(sample) == slices.Max(sample) {
			l.SeenTo = at // the sample shows no other key
		}
		read := refsLeft - l.reader.RefsLeft
		h.refsRead += read
		outOfTime := read > 0 && h.refsRead >= cursors.MaxScanRefs && l.in.Cursors.Clock.Millis().Sub(l.now) >= lookaheadTime
		if outOfTime || l.Entries >= maxDeferredRanges {
			h.end = at
		}
	}
	return nil
}

// classify returns the keys that flood one window. With chains, keys take turns, so a wrong guess costs a key nothing.
// Without chains all deferred messages wait in one queue, and a mere burst must not end up behind another key's
// backlog.
func (l *lookahead) classify(ctx context.Context, keys []logview.KeyHash) (map[logview.KeyHash]bool, error) {
	if s := l.in.Selector; s.isProbe() && len(s.ExceptKeys) > 0 {
		return s.excludedKeys(), nil
	}
	counts, largest := admission.CountKeys(keys)
	if !l.sub.TracksKeys() && admission.IsEvenLoad(counts, largest, len(keys)) {
		return nil, nil
	}
	noisy := make(map[logview.KeyHash]bool)
	for key, n := range counts {
		switch {
		case n < len(keys)/20, n < cursors.MinFlood && !l.flooding[key] && (l.sub.TracksKeys() || n < max(2, largest)):
		case l.flooding[key], n >= certainFlood, l.sub.TracksKeys():
			noisy[key] = true
		default:
			if err := l.readBacklogKeys(ctx); err != nil {
				return nil, err
			}
			if l.backlogKeys[key] > 0 || l.backlogKeys == nil && len(l.flooding) == 0 && n >= max(cursors.MinFlood, (largest+1)/2) {
				noisy[key] = true
			}
		}
	}
	maps.Copy(l.flooding, noisy)
	return noisy, nil
}

// readBacklogKeys finds out, once, which keys the cursor's deferred backlog belongs to, by sampling its first messages.
func (l *lookahead) readBacklogKeys(ctx context.Context) error {
	if l.backlogRead {
		return nil
	}
	l.backlogRead = true
	front, err := l.in.Cursors.FirstDeferred(ctx, l.cur)
	if err != nil || front.Len() == 0 {
		return err
	}
	keys, err := l.reader.FirstKeys(ctx, front, cursors.MinFlood)
	l.backlogKeys, _ = admission.CountKeys(keys)
	return err
}

// scanInTurns selects the messages of the keys whose turn it is. It keeps the usual order if that selects more, and sometimes for the sake of
// the messages that were passed over, which a stream of idle keys would starve.
func (p *plan) scanInTurns(ctx context.Context) (*cursors.Scanner, error) {
	turns, err := p.findTurns(ctx)
	if err != nil && !logview.IsUnreadable(err) {
		return nil, err
	}
	if turns == nil || turns.HasRivals && p.in.Pass.Reorders("turns", p.seg.ID) {
		return p.scanForFreeSlots(ctx)
	}
	inTurns := *p
	inTurns.turns = turns
	sc, err := inTurns.scanForFreeSlots(ctx)
	if err == nil && sc != nil && !sc.Filled {
		if usual, err := p.scanForFreeSlots(ctx); err != nil || usual == nil || usual.MessagesLeft < sc.MessagesLeft || len(sc.Selections) == 0 {
			return usual, err
		}
	}
	*p = inTurns
	return sc, err
}

func (p *plan) findTurns(ctx context.Context) (*admission.Turns, error) {
	if !p.sub.Fair || p.in.Distributes || p.hasNew && p.seenTo == 0 || len(cursors.UnreachedRetries(p.cur)) > 0 {
		return nil, nil
	}
	// If the quiet keys have a long backlog of their own, floods keep their share of a large response. Turns would move every message of a
	// flood to a leaf, which costs a third of the rate.
	if p.manyKeys && !p.sub.TracksKeys() && p.MessagesLeft >= minSharedResponse && MaxNewMessages(p.view, p.cur) >= floodWindow {
		return nil, nil
	}
	turns, err := admission.TakeTurns(ctx, cursors.NewScanner(p.view, p.now, p.Budget), admission.TurnState{
		Subscription: p.sub, Record: p.cur, New: record.OffsetRange{Lo: p.cur.Next, Hi: max(p.cur.Next, p.seenTo)}, Floods: p.floods,
		Places: min(p.MessagesLeft, p.placesInFlight()),
	})
	if turns != nil && len(turns.Passed) > 0 && !p.sub.TracksKeys() {
		if full, err := p.in.Cursors.HasQueueBeforeFloods(ctx, p.cur, p.now); full || err != nil {
			return nil, err
		}
	}
	return turns, err
}
