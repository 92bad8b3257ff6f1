package claimplan

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file adds the rules of a subscription's optional features, and of a request's options, to a plan. For a plain request they
// hold nothing back.

// admissionState is what the rules of all scans for one plan have in common.
type admissionState struct {
	// floods are new messages of flooding keys, which the plan defers.
	floods []record.OffsetRange
	// seenTo, unless 0, is the end of the new messages that may take turns. turns, unless nil, has the result.
	seenTo queue.Offset
	turns  *admission.Turns
	// manyKeys is set if the next new messages have many different keys.
	manyKeys bool
	// probeFrom is the first offset that a probe may take.
	probeFrom queue.Offset
	// startsAtOnce excludes messages that would wait in the worker for an earlier one of their key.
	startsAtOnce bool
}

// prepareAdmission looks for floods, unless the request has already decided which messages it wants.
func (p *plan) prepareAdmission(ctx context.Context) error {
	decided := p.in.Selector.Span() != nil
	if p.in.FIFO {
		decided = p.MessagesLeft <= 0 || p.src.Continuation != nil
	}
	if decided {
		return nil
	}
	return p.deferFloods(ctx)
}

// selectMessages completes the plan in the order that the request prefers. Every order consists of calls of scan, and is
// therefore subject to the same rules.
func (p *plan) selectMessages(ctx context.Context) (err error) {
	var sc *cursors.Scanner
	switch {
	case p.in.FIFO:
		sc, err = p.scanFIFO(ctx)
	case p.in.Selector != nil:
		sc, err = p.scanWithSelector(ctx)
	default:
		sc, err = p.scanInTurns(ctx)
		if sc != nil && p.yieldsToActiveConsumers(sc) {
			return err
		}
	}
	if err == nil && sc != nil {
		p.adopt(sc)
	}
	return err
}

// addRules adds the rules that decide whether a message may be delivered now.
func (p *plan) addRules(ctx context.Context, sc *cursors.Scanner, o scanOptions) error {
	sc.Filter = p.sub.Filter.Headers
	if p.turns != nil {
		p.turns.AddTo(sc)
	} else if len(p.floods) > 0 {
		admission.DeferFloods(sc, p.floods)
	}
	if p.in.Selector != nil {
		p.applySelector(sc)
	}
	if !p.sub.TracksKeys() || p.takesAnyKey() {
		return nil
	}
	sc.OnlyKey = p.keyOfChain()
	state, err := p.keyState(ctx, o)
	if err != nil {
		return err
	}
	keys, err := admission.LimitKeys(ctx, sc, state)
	if err != nil {
		return err
	}
	if p.in.Distributes {
		sc.SkipsLeft = p.src.MaxSkips
		return nil
	}
	sc.SkipsBacklog = o.quota == nil && p.in.Selector == nil && p.MessagesLeft > 0 && cursors.MayHoldBacklog(p.cur)
	if sc.SkipsBacklog && p.in.JumpsBacklog {
		keys.JumpBacklog()
	}
	if o.quota != nil {
		admission.LimitMessageGroups(sc, o.quota)
	}
	if p.src.Allowance.LimitsKeys() {
		admission.LimitRate(sc, keys, p.src.Allowance, p.in.Lookahead)
	}
	sc.Filled = p.src.Allowance != nil && p.MessagesLeft <= 0 // without tokens, the scan would skip everything
	return nil
}

// takesAnyKey reports whether the plan needs no keys, because its record is a shared leaf whose messages are still admitted. A process
// may have filled the leaf with outdated settings for as long as it caches those.
func (p *plan) takesAnyKey() bool {
	sub := p.sub
	changed := sub.Modified != sub.Created && p.cur.Leaves.Distribution.At.Sub(sub.Modified) < 2*catalog.CacheTTL+time.Second
	return cursors.IsShared(sub, p.cur) && (sub.OrderedByKey() || !changed) && p.src.Allowance == nil && !sub.Policy().Dispatched && sub.Kept == nil
}

func (p *plan) keyState(ctx context.Context, o scanOptions) (admission.KeyState, error) {
	state := admission.KeyState{
		Subscription: p.sub, Record: p.cur,
		Ahead: p.src.Ahead, InAncestors: p.src.Ancestors.Keys, FIFO: p.in.FIFO,
		FirstOfKey: (p.in.Distributes || p.startsAtOnce) && p.sub.OrderedByKey(),
	}
	if p.sub.Kept != nil {
		kept, until, err := p.in.Pass.KeptKeys(ctx, p.seg, p.cur)
		if err != nil {
			return state, err
		}
		state.Kept, p.NextDue = kept, queue.Earlier(p.NextDue, until)
	}
	if o.quota != nil {
		return state, nil // the groups of a quota are known to have nothing in leaves that blocks them
	}
	state.MaxActiveRuns = p.maxActiveRuns()
	a, withLeaves := p.src, p.src.Ancestors.WithLeaves
	first := cmp.Or(a.First, p.cur)
	if first.Leaf == "" && first.Leaves.End != 0 {
		if err := a.Shared.Read(ctx, p.in.Cursors, p.sub, p.view, first); err != nil {
			return state, err
		}
		withLeaves, state.Shared, state.SharedAt = append([]queue.SegmentID{p.seg.ID}, withLeaves...), a.Shared.Keys, a.Shared.LastAdmitted()
	}
	if free := p.in.FreeSlots; free != nil {
		state.FreeSlots = new(*free)
	}
	state.MayStall = a.MaySort
	if a.MaySort && first.Leaves.Distributed() && !p.sub.Policy().Dispatched {
		if len(a.Shared.Leaves) > cursors.MaxScannedLeaves {
			return state, ErrDistribute
		}
		state.Stuck = a.Shared.StuckChains(p.now)
	}
	for _, seg := range withLeaves {
		finder := p.src.finders.For(p.in.Cursors, p.sub, p.cur, seg, len(state.Shared) > 0)
		finder.Remembers = seg == p.seg.ID && p.in.JumpsBacklog && p.in.Cursors.HasLongBacklog(p.cur)
		state.WithLeaves = append(state.WithLeaves, finder)
	}
	return state, nil
}

// admitsEntry reports whether the failures of the plan's ith due entry allow its messages to be selected.
func (p *plan) admitsEntry(i int, o scanOptions) bool {
	d := &p.due[i]
	if i >= len(p.due)-o.yielding && d.IsRedelivery() {
		return false
	}
	return !p.sub.Exhausted(d.Attempts) && (!o.skipFailing || !d.KeepsReturning()) && p.in.Selector.admits(d)
}

// arrangeForRules prepares the ranges of the due entries for a sequential scan: it adds the messages that are not due yet,
// because they block their keys too, and sorts everything by offset. A span is scanned in offset order as well.
func (p *plan) arrangeForRules(sc *cursors.Scanner, ranges []cursors.SourceRange) []cursors.SourceRange {
	if sc.Detail == cursors.Sequential {
		for _, r := range cursors.Waiting(p.sub, p.cur, sc.Now) {
			ranges = append(ranges, cursors.SourceRange{OffsetRange: r})
		}
	}
	if sc.Detail == cursors.Sequential || p.in.Selector.Span() != nil {
		slices.SortFunc(ranges, func(a, b cursors.SourceRange) int { return cmp.Compare(a.Lo, b.Lo) })
	}
	if sc.Detail == cursors.Sequential {
		sc.Upcoming = make([]record.OffsetRange, len(ranges))
		for i := range ranges {
			sc.Upcoming[i] = ranges[i].OffsetRange
		}
	}
	return ranges
}

// movesPastBlocked reports whether the cursor must move past the blocked messages at the end of a scan. It must if there
// are too many to skip again in time, or if the segment's successors wait for the cursor to reach the end. A scan with a quota
// never moves it, because it also skips messages that are not blocked.
func (p *plan) movesPastBlocked(sc *cursors.Scanner, o scanOptions) bool {
	tooManyBlocked := (sc.SkipsLeft <= 0 || sc.TimedOut || cursors.BlocksForJobs(p.sub, sc.Skips()) || p.in.Distributes) && p.sub.TracksKeys()
	successorsWait := p.in.Cursors.OpensByKey(p.sub) && p.view.Head != nil && p.view.Head.Sealed
	return o.quota == nil && (tooManyBlocked || successorsWait)
}

// revertTimeOfNew returns the NotBefore of new messages whose delivery is undone.
func (p *plan) revertTimeOfNew() queue.Millis {
	if cursors.FairWithoutChains(p.sub) {
		return p.now // without a time, they would count as a deferred flood
	}
	return 0
}

// keyOfChain returns the key of all messages in the plan's record, or logview.NoKey if the scan has to read them. Those reads would give other
// claims the time to take the same messages.
func (p *plan) keyOfChain() logview.KeyHash {
	chain := p.cur.Chain()
	if !p.src.KnowsKey || chain == "" || chain.Number() == uint64(p.cur.LeafRange().Lo) { // the chain of a message without a key
		return logview.NoKey
	}
	return logview.KeyHash(chain.Number())
}

// reserveTokens reserves the tokens for a scan that the plan adopts, and notes when the keys that it skipped are due.
func (p *plan) reserveTokens(sc *cursors.Scanner) {
	p.NextDue = queue.Earlier(p.NextDue, sc.AdmitsAt)
	if sc.AdmitsAt != 0 && !sc.AtInFlightLimit && !p.in.Budget.NonEmpty && !p.in.FIFO {
		p.notes.RateDue = p.NextDue // only the tokens hold the record's messages back
	}
	for _, sel := range sc.Selections {
		p.src.Allowance.Reserve(ratelimit.Total, sel.Count)
		for i := range sel.Runs {
			for _, key := range sel.Runs[i].Keys {
				if key != logview.NoKey {
					p.src.Allowance.Reserve(uint64(key), 1)
				}
			}
		}
	}
}

// skipsLookahead reports whether a plan whose next messages all have different keys reads no further keys. While the subscription is
// busy and hardly any message waits for its key, only a few plans look ahead. Otherwise every process would read every batch.
func (p *plan) skipsLookahead() bool {
	const minClaims, oneIn = 3, 32
	busy := len(p.cur.Claims) >= minClaims && p.now.Sub(p.cur.LastClaim).Abs() < cursors.MaxActiveTime || len(p.in.Map.Open) >= queue.MaxSplit
	return p.in.Cursors.TuneForDynamoDB && !p.in.Distributes && busy && len(p.cur.Retries) <= max(len(p.cur.Claims), minClaims) && p.in.Pass.Random(oneIn) > 0
}
