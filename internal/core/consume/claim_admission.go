package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file adds the rules of a subscription's optional features, and of a request's options, to a plan. For a plain request they
// hold nothing back.

// admissionState is what the rules of all scans for one plan have in common.
type admissionState struct {
	// floods are new messages of flooding keys, which the plan defers.
	floods []record.OffsetRange
	// probeFrom is the first offset that a probe may take.
	probeFrom queue.Offset
	// startsAtOnce excludes messages that would wait in the worker for an earlier one of their key.
	startsAtOnce bool
}

// prepareAdmission looks for floods, unless the request has already decided which messages it wants.
func (p *plan) prepareAdmission(ctx context.Context) error {
	decided := p.pass.req.selector.span() != nil
	if p.pass.req.isFIFO(p.sub) {
		decided = p.MessagesLeft <= 0 || p.attempt.continuation != nil
	}
	if decided || p.pass.skipsAll {
		return nil
	}
	return p.deferFloods(ctx)
}

// selectMessages completes the plan in the order that the request prefers. Every order consists of calls of scan, and is
// therefore subject to the same rules.
func (p *plan) selectMessages(ctx context.Context) error {
	switch req := &p.pass.req; {
	case req.isFIFO(p.sub):
		return p.selectMessageGroups(ctx)
	case req.selector != nil:
		return p.selectForTrigger(ctx)
	}
	return p.selectOldest(ctx)
}

// addRules adds the rules that decide whether a message may be delivered now.
func (p *plan) addRules(ctx context.Context, sc *cursors.Scanner, o scanOptions) error {
	sc.Filter = p.sub.Filter.Headers
	if len(p.floods) > 0 {
		admission.DeferFloods(sc, p.floods)
	}
	if p.pass.req.selector != nil {
		p.applySelector(sc)
	}
	if p.pass.skipsAll {
		admission.HoldAll(sc)
		sc.SkipsLeft = p.pass.maxSkips
		return nil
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
	if p.pass.distributes {
		sc.SkipsLeft = maxDistributionSkips
		return nil
	}
	sc.SkipsBacklog = o.quota == nil && p.pass.req.selector == nil && p.MessagesLeft > 0 && cursors.MayHoldBacklog(p.cur)
	if sc.SkipsBacklog && p.pass.req.jumpsBacklog(p.sub) {
		keys.JumpBacklog()
	}
	if o.quota != nil {
		admission.LimitMessageGroups(sc, o.quota)
	}
	if p.attempt.allowance.LimitsKeys() {
		admission.LimitRate(sc, keys, p.attempt.allowance, p.pass.lookahead)
	}
	sc.Filled = p.attempt.allowance != nil && p.MessagesLeft <= 0 // without tokens, the scan would skip everything
	return nil
}

// takesAnyKey reports whether the plan needs no keys, because its record has only the first unfinished message of each.
func (p *plan) takesAnyKey() bool {
	return p.sub.OrderedByKey() && p.cur.Leaf != "" && p.cur.Chain() == "" && p.attempt.allowance == nil && !p.sub.Policy().Dispatched
}

func (p *plan) keyState(ctx context.Context, o scanOptions) (admission.KeyState, error) {
	state := admission.KeyState{
		Subscription: p.sub, Record: p.cur,
		Ahead: p.attempt.ahead, InAncestors: p.attempt.ancestors.keys, FIFO: p.pass.req.isFIFO(p.sub),
		FirstOfKey: p.pass.distributes || p.startsAtOnce && p.sub.OrderedByKey(),
	}
	var err error
	if state.Kept, err = p.keptKeys(ctx); err != nil {
		return state, err
	}
	if o.quota != nil {
		return state, nil // the groups of a quota are known to have nothing in leaves that blocks them
	}
	state.MaxActiveRuns = p.maxActiveRuns()
	withLeaves := p.attempt.ancestors.withLeaves
	if p.cur.Leaf == "" && p.cur.Leaves.End != 0 {
		if err := p.attempt.distributed.read(ctx, p.s, p.sub, p.view, p.cur); err != nil {
			return state, err
		}
		withLeaves, state.Distributed = append([]queue.SegmentID{p.seg.ID}, withLeaves...), p.attempt.distributed.Keys
	}
	state.Stalls = p.stalls()
	state.StallsAtChain = !p.sub.OrderedByKey() && !p.sub.Policy().Dispatched && p.cur.Leaves.End != 0 && cursors.DistributionOf(p.cur, p.pass.now) == 0
	for _, seg := range withLeaves {
		finder := p.attempt.finders.For(p.s.Cursors, p.sub, p.cur, seg, len(state.Distributed) > 0)
		finder.Remembers = seg == p.seg.ID && p.pass.req.jumpsBacklog(p.sub) && p.s.Cursors.HasLongBacklog(p.cur)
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
	return !p.sub.Exhausted(d.Attempts) && (!o.skipFailing || !d.KeepsReturning()) && p.pass.req.selector.admits(d)
}

// arrangeForRules prepares the ranges of the due entries for a sequential scan: it adds the messages that are not due yet,
// because they block their keys too, and sorts everything by offset. A span is scanned in offset order as well.
func (p *plan) arrangeForRules(sc *cursors.Scanner, ranges []cursors.SourceRange) []cursors.SourceRange {
	if sc.Detail == cursors.Sequential {
		for _, r := range cursors.Waiting(p.sub, p.cur, sc.Now) {
			ranges = append(ranges, cursors.SourceRange{OffsetRange: r})
		}
	}
	if sc.Detail == cursors.Sequential || p.pass.req.selector.span() != nil {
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
	tooManyBlocked := (sc.SkipsLeft <= 0 || sc.TimedOut || cursors.BlocksForJobs(p.sub, sc.Skips())) && p.sub.TracksKeys() && !p.pass.distributes
	successorsWait := p.s.Cursors.OpensByKey(p.sub) && p.view.Head != nil && p.view.Head.Sealed
	return o.quota == nil && (tooManyBlocked || successorsWait || p.pass.skipsAll)
}

// revertTimeOfNew returns the NotBefore of new messages whose delivery is undone.
func (p *plan) revertTimeOfNew() queue.Millis {
	if cursors.FairWithoutChains(p.sub) {
		return p.pass.now // without a time, they would count as a deferred flood
	}
	return 0
}
