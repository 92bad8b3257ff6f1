package claimplan

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file lets an ordered claim on DynamoDB wait for active keys instead of moving them to chains; see cursors/active_keys.go.

// claimCycleTime is how long after a claim its consumer can be expected to claim again.
const claimCycleTime = 300 * time.Millisecond

// maxBriefRetries limits the retries that stay in a first record, to about 8 KB.
const maxBriefRetries = 150

// HasActiveConsumers reports whether consumers are claiming from the first record right now.
func HasActiveConsumers(cur *record.Cursor, now queue.Millis) bool {
	return now.Sub(cur.LastClaim).Abs() < claimCycleTime
}

// maxActiveRuns returns admission.KeyState.MaxActiveRuns. A request with acks, whose consumer is already active, may scan further.
func (p *plan) maxActiveRuns() int {
	switch {
	case !p.in.Cursors.WaitsForActiveKeys(p.sub), p.in.Selector.Span() != nil, p.in.Distributes:
		return 0
	case !p.in.HasAcks:
		return cursors.MaxActiveRuns / 2
	}
	return cursors.MaxActiveRuns
}

// yieldsToActiveConsumers reports whether the plan discards a scan that active keys have stopped. Its few messages would block
// their keys for the active consumers, and so make their claims smaller too.
func (p *plan) yieldsToActiveConsumers(sc *cursors.Scanner) bool {
	return sc.AtActiveKeys && !p.in.HasAcks && HasActiveConsumers(p.cur, sc.Now)
}

// noteActiveKeys makes the record due again when a scan will get further even without an ack.
func (p *plan) noteActiveKeys(sc *cursors.Scanner) {
	if sc.AtActiveKeys {
		p.NextDue = queue.Earlier(p.NextDue, sc.Now.Add(cursors.MaxActiveTime))
	}
}

// waitForBriefFailures keeps new messages out of a first record that is full of retries. Those usually finish or move to chains within
// seconds. A few plans still take new messages, because a handler can postpone the same retries for ever.
func (p *plan) waitForBriefFailures() {
	const oneIn = 32
	if p.hasNew && p.maxActiveRuns() > 0 && !p.sub.Policy().Dispatched && cursors.CountBriefFailures(p.cur, p.now) > maxBriefRetries {
		p.hasNew, p.notes.FullOfRetries = p.in.Pass.Random(oneIn) == 0, true
	}
}
