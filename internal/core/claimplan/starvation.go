package claimplan

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
)

// This file keeps the redeliveries of one record from starving its other messages. claim_starvation.go in package consume states the guarantee.

// rescanIfStarving returns the scan to use in place of sc, whose redeliveries may have crowded out other messages of the record.
// reserved is set if new messages were to get a share.
func (p *plan) rescanIfStarving(ctx context.Context, sc *cursors.Scanner, o scanOptions, reserved bool) (*cursors.Scanner, error) {
	if p.crowdsOutFirstDeliveries(sc, reserved) && p.in.Pass.Choose("first deliveries", p.seg.ID, 2) == 1 {
		other, err := p.scan(ctx, scanOptions{yielding: len(p.due)})
		if err != nil || other.MessagesLeft < p.MessagesLeft {
			return other, err
		}
	}
	sc, _, err := p.rescanForOverdue(ctx, sc, o)
	return sc, err
}

// isCrowded reports whether a scan has selected redeliveries, and has left out other messages for lack of something that those took.
func (p *plan) isCrowded(sc *cursors.Scanner) bool {
	limited := sc.Filled || sc.HitReserve || sc.AtInFlightLimit || sc.AdmitsAt != 0 || sc.IsolationState != p.IsolationState
	return limited && !p.in.Distributes && slices.ContainsFunc(sc.Selections, selectsRedeliveries)
}

func selectsRedeliveries(sel *cursors.Selection) bool {
	return sel.Count > 0 && sel.Due != nil && sel.Due.IsRedelivery()
}

func selectsFailing(sel *cursors.Selection) bool {
	return sel.Count > 0 && sel.Due != nil && sel.Due.KeepsReturning()
}

// crowdsOutFirstDeliveries reports whether messages that are new or were only skipped may have lost their share to redeliveries.
func (p *plan) crowdsOutFirstDeliveries(sc *cursors.Scanner, reserved bool) bool {
	if !p.isCrowded(sc) {
		return false
	}
	var tookNew, tookSkipped bool
	for _, sel := range sc.Selections {
		if sel.Count > 0 && !selectsRedeliveries(sel) {
			tookNew, tookSkipped = tookNew || sel.Due == nil, tookSkipped || sel.Due != nil
		}
	}
	hasSkipped := slices.ContainsFunc(p.due, func(d cursors.DueEntry) bool { return !d.IsRedelivery() })
	switch {
	case tookSkipped:
		return false
	case hasSkipped && cursors.FairWithoutChains(p.sub): // deferred floods are scanned last, and the reserve is not for them
		return true
	case p.hasNew:
		return !tookNew && reserved // otherwise it was the redeliveries' turn
	}
	return hasSkipped
}

// rescanForOverdue applies the order of cursors.DueEntries to a sequential scan, which selects by offset. If the scan has left out
// redeliveries that precede all of its own in that order, it scans again with only some of those, and returns the options for that.
// Until they have waited long or its own keep failing, the order of the log has precedence.
func (p *plan) rescanForOverdue(ctx context.Context, sc *cursors.Scanner, o scanOptions) (*cursors.Scanner, scanOptions, error) {
	if sc.Detail != cursors.Sequential || !p.isCrowded(sc) {
		return sc, o, nil
	}
	var overdue []int // indexes of p.due
	enough, counted, failing := -1, 0, slices.ContainsFunc(sc.Selections, selectsFailing)
	for i := range p.due {
		d := &p.due[i]
		if !d.IsRedelivery() || !p.admitsEntry(i, o) {
			continue
		}
		selected := slices.ContainsFunc(sc.Selections, func(sel *cursors.Selection) bool { return sel.Due == d && sel.Count > 0 })
		if selected || !failing && !d.HasWaitedLong(sc.Now) {
			break
		}
		overdue = append(overdue, i)
		if counted < p.MessagesLeft {
			enough = i
		}
		if d.Attempts > 0 { // the others were usually returned because an earlier message of their key had failed
			counted += d.Count
		}
	}
	if len(overdue) == 0 {
		return sc, o, nil
	}
	// The first ones that could fill the response usually do. But they may all wait for their keys, so any number gets a chance.
	last := enough
	if i := p.in.Pass.Choose("overdue", p.seg.ID, 2*len(overdue)); i%2 == 1 {
		last = overdue[i/2]
	}
	restricted := o
	restricted.yielding = len(p.due) - 1 - last
	other, err := p.scan(ctx, restricted)
	if err != nil || slices.ContainsFunc(other.Selections, selectsRedeliveries) {
		return other, restricted, err
	}
	return sc, o, nil
}
