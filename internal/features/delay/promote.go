package delay

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// throttledPause is the wait after a throttled chunk. It is shorter than the second for which a partition saves unused units.
	throttledPause = 600 * time.Millisecond
	// manyShards is the number of partitions of a new table.
	manyShards = 4
)

// Promote moves the messages of a topic that are due at now into its segments, in order of visible time.
// Expired messages are removed instead. It stops after want messages or a few more, and leaves the
// rest to the background or, if the process has none, to later calls. It promotes nothing while another process holds
// the lease of a backlog (lease.go), or while Deps.Held applies to the topic.
//
// next is when to promote again: the visible time of the first waiting message, or 0 if there is none. It is not after
// now if more may be due. promoted counts messages. After lost responses or with concurrent promotions it may be too
// low or too high, and coalesced callers all get the same count.
//
// A topic that has not delayed messages recently costs no store call. If nothing is due, Promote costs one query of a
// few records. Due messages cost further queries, and one transaction for each chunk.
//
// Errors:
//   - Throttled, Unavailable, Conflict: due messages may still be waiting, and the next call continues with them.
//   - NotFound: the topic was deleted.
//   - Corrupt: an entry cannot be promoted and was skipped.
func (s *Service) Promote(ctx context.Context, m *catalog.Map, now queue.Millis, want int) (promoted int, next queue.Millis, err error) {
	if !m.Topic.NeedsPromotion(now) {
		return 0, 0, nil
	}
	promoted, next, err = s.promoteCoalesced(ctx, m, now, quota{messages: want})
	if errors.Is(err, lease.ErrAdvisoryHeld) {
		return promoted, now, nil
	}
	if err == nil && next == 0 {
		err = s.closeIfDone(ctx, m)
	}
	if isDue(next, now) {
		s.continueInBackground(ctx, m)
	}
	return promoted, next, err
}

// quota is the number of messages after which a promotion stops. The promotion stops earlier if nothing more is due.
type quota struct {
	messages int
	// skipProbe says that an earlier promotion has left due messages, so the first read should be a full one.
	skipProbe bool
}

// isDue reports whether next, as returned by a promotion at now, says that more may be due.
func isDue(next, now queue.Millis) bool { return next != 0 && next <= now }

// promotion is one pass over a topic's index.
type promotion struct {
	service *Service
	topic   *catalog.Map
	quota   quota
	// usesLease is false on a server, and for the removal of purged entries.
	usesLease bool
	lease     *lease.HeldAdvisory // nil until the promotion has acquired it
	promotionResult
	// skipped has the errors of the damaged entries that were skipped.
	skipped []error
}

// errReread says that the index must be read again.
var errReread = errors.New("read the index again")

func (p *promotion) run(ctx context.Context) error {
	defer func() { p.lease.Release(ctx) }()
	from, scans, rereads := "", 0, 0
	for {
		if p.topic.Topic.Closed() { // any remaining entries came after the seal and were never acknowledged
			return nil
		}
		if p.now < p.topic.Topic.PurgingUntil {
			p.next = p.now.Add(purgeRetryDelay)
			return nil
		}
		found, err := p.scan(ctx, from, from == "" && !p.quota.skipProbe)
		if err != nil {
			return err
		}
		if held := p.service.Held; len(found.due) > 0 && held != nil && held(p.topic) {
			p.next = p.service.Clock.Millis().Add(heldRetryDelay)
			return nil
		}
		parts, unfinished := p.inOrder(found.due, found.cutOff)
		if unfinished != nil {
			found.end = unfinished.entry.Key().SK
		}
		p.recordExpired(ctx, found.due)
		before := p.promoted
		switch err := p.promoteParts(ctx, parts); {
		case errors.Is(err, errReread):
			// Read from the same position. The entries that were promoted are no longer there.
			rereads++
			if p.promoted > before {
				rereads = 0
			}
			if rereads > maxAttempts {
				return errContention("promote", p.topic.Name, err)
			}
			if backoff.Contention.Wait(ctx, rereads, p.service.IDs.Jitter) != nil {
				return errWaitCanceled(ctx)
			}
			continue
		case err != nil:
			return errors.Join(append(p.skipped, err)...)
		}
		if len(found.due) > 0 { // otherwise all entries read were damaged, and they stay
			scans++
		}
		if !isDue(found.next, p.now) || scans > 0 && p.promoted >= p.quota.messages || scans == maxScans || p.leaseExpiresWithin(leaseTTL/2) {
			p.next = found.next
			return errors.Join(p.skipped...)
		}
		from = found.end
	}
}

// scanResult has the due entries that a scan found before the sort key end. next has the same meaning as in Promote.
type scanResult struct {
	due  []*dueEntry
	end  string
	next queue.Millis
	// cutOff says that the last due entry is the last that was read, and that more may follow.
	cutOff bool
}

// scan reads due entries. With probe it reads only a few at first, because usually none is due. If all of those are due
// it reads more, so that one transaction promotes them all.
func (p *promotion) scan(ctx context.Context, from string, probe bool) (scanResult, error) {
	if !probe && p.needsLease(minBacklog) {
		if err := p.acquireLease(ctx); err != nil {
			return scanResult{}, err
		}
	}
	found := scanResult{end: from}
	for {
		page, err := p.readPage(ctx, found.end, probe)
		if err != nil {
			return found, err
		}
		due, next := p.selectDue(page.Items)
		found.due = append(found.due, due...)
		if next != 0 || !page.More {
			found.next = next
			if p.needsLease(len(found.due)) {
				err = p.acquireLease(ctx)
			}
			return found, err
		}
		if p.needsLease(len(found.due)) {
			// Start over under the lease. Its last holder may have promoted these entries, which would cancel a large transaction.
			return p.scan(ctx, from, false)
		}
		last := page.Items[len(page.Items)-1].Record.Key()
		found.end = meta.After(last.SK)
		if !probe {
			found.next, found.cutOff = p.now, len(due) > 0 && due[len(due)-1].entry.Key() == last
			return found, nil
		}
		probe = false
	}
}

// readPage reads the first entries from a sort key on: a few with probe, and otherwise up to scanSize.
func (p *promotion) readPage(ctx context.Context, from string, probe bool) (meta.Page, error) {
	shards := max(1, p.topic.Topic.DelayShards)
	query := func(limit int) (meta.Page, error) {
		return record.QueryDelayed(ctx, p.service.Meta, p.topic.ID(), shards, meta.Range{From: from, To: record.DelayedEnd, Limit: limit})
	}
	if probe {
		return query(probeSize)
	}
	// The merged page ends where the first shard's page ends, so each shard must supply more than its share.
	limit := min(scanSize, 2*scanSize/shards)
	page, err := query(limit)
	if n := len(page.Items); err == nil && page.More && limit < scanSize && n <= scanSize/2 {
		// The entries are in only a few shards, as are all that were written before shards were added.
		page, err = query(min(scanSize, limit*scanSize/max(1, n)))
	}
	if len(page.Items) > scanSize {
		page.Items, page.More = page.Items[:scanSize], true
	}
	return page, err
}

// selectDue returns the entries that are due or purged, and the visible time of the first that is waiting. items must
// be sorted by visible time.
func (p *promotion) selectDue(items []meta.Item) (due []*dueEntry, next queue.Millis) {
	for _, item := range items {
		if _, damaged := item.Record.(*meta.Damaged); damaged {
			continue // it stays until fsck discards it, and package damage reports it
		}
		d, ok := item.Record.(*record.Delayed)
		if !ok {
			p.skipped = append(p.skipped, corrupt(item.Record.Key(), "a record of another kind is in the index"))
			continue
		}
		if d.Visible > p.now && !p.topic.Topic.Purged(d) {
			if len(d.Removed) >= len(d.Slots) {
				continue // the entry has no messages left
			}
			return due, d.Visible
		}
		if len(d.Slots) != int(d.Ref.Count) {
			p.skipped = append(p.skipped, corrupt(d.Key(), "the entry does not have one slot for each message"))
			continue
		}
		due = append(due, &dueEntry{entry: d, version: item.Version})
	}
	return due, 0
}

func corrupt(key meta.Key, message string) error {
	return &queue.Error{Op: "promote", Subject: key.String(), Kind: queue.KindCorrupt, Message: message}
}

// recordExpired notes in the topic how many of the due messages have expired, so that the diagnosis reports their loss. It
// runs before they are dropped, so that a crash cannot hide it. An error must not hold back the other messages.
func (p *promotion) recordExpired(ctx context.Context, due []*dueEntry) {
	expired := 0
	for _, d := range due {
		if d.entry.Ref.Expired(p.now) && !p.topic.Topic.Purged(d.entry) {
			expired += len(d.entry.Slots) - len(d.entry.Removed)
		}
	}
	if expired > 0 {
		_ = p.service.Topics.NoteExpiredDelayed(ctx, p.topic, uint64(expired))
	}
}

// promoteParts promotes the parts of due entries, one chunk at a time.
func (p *promotion) promoteParts(ctx context.Context, due []duePart) error {
	retry := p.service.newRetry()
	retry.Immediate = 1
	intoPages := true // until a head rejects that
	for len(due) > 0 {
		if len(p.topic.Open) == 0 {
			return &queue.Error{Op: "promote", Subject: p.topic.Name, Kind: queue.KindSealed, Message: "the topic has no open segment"}
		}
		c := p.newChunk(due)
		if intoPages {
			c.rollLongAppends(ctx, p.service.Log)
		}
		results, outcome, err := p.transact(ctx, c.ops)
		intoPages = err == nil || intoPages && queue.Is(err, queue.KindThrottled)
		if err == nil {
			due = p.onCommitted(ctx, c, results, due)
			retry.Reset()
			continue
		}
		if retry.IsLast() {
			return errContention("promote", p.topic.Name, err)
		}
		if err := p.recoverFrom(ctx, c, due[0].dueEntry, outcome, err); err != nil {
			return err
		}
		if !retry.Next(ctx) {
			return errWaitCanceled(ctx)
		}
		if queue.Is(err, queue.KindThrottled) && p.leaseExpiresWithin(attemptTime) {
			// The next holder takes the same entries. The transactions of the two would cancel each other at their full price,
			// and keep the store throttled.
			return lease.ErrAdvisoryHeld
		}
	}
	return nil
}

// transact commits a chunk, and then waits if it has filled a partition. A backlog would otherwise use up each write unit of
// that partition at once, and starve the sends and claims whose keys share it. The partition saves the units up meanwhile.
//
// If a chunk that is spread over many shards is throttled, the whole table is full. Then the sends must give way instead.
func (p *promotion) transact(ctx context.Context, ops []meta.Op) ([]meta.Result, segment.Outcome, error) {
	var hot atomic.Bool
	observed := meta.ObserveThrottling(ctx, func(cause error) {
		if _, ok := meta.AsHotPartition(cause); ok {
			hot.Store(true)
		}
	})
	results, outcome, err := p.service.Log.Transact(observed, ops)
	if hot.Load() && p.topic.Topic.DelayShards < manyShards {
		_ = backoff.Sleep(ctx, throttledPause) // the next step notices that ctx has ended
	}
	return results, outcome, err
}

// onCommitted handles a committed chunk and returns the parts that remain.
func (p *promotion) onCommitted(ctx context.Context, c *chunk, results []meta.Result, due []duePart) []duePart {
	p.promoted += c.messages
	p.service.Log.LocateJobs(ctx, c.ops, results)
	for i := range results {
		if head, ok := results[i].Item.Record.(*record.Head); ok {
			p.service.Catalog.ObserveCommit(ctx, p.topic, head)
		}
	}
	if c.rest != nil {
		*c.shortened = *c.rest // for its remaining parts
	}
	return due[c.parts:]
}

// recoverFrom prepares the next attempt after a chunk that begins with the entry first has failed. It returns nil to
// retry the same entries, errReread, or an error that ends the promotion.
func (p *promotion) recoverFrom(ctx context.Context, c *chunk, first *dueEntry, outcome segment.Outcome, cause error) error {
	failed, conditionFailed := meta.AsConditionFailed(cause)
	switch {
	case outcome == segment.Retry:
		return nil
	case outcome == segment.StaleMap:
		m, err := p.service.Catalog.Refresh(ctx, p.topic)
		if err != nil {
			return err
		}
		p.topic = m
		if m.Topic.Closed() {
			return errReread
		}
		return nil
	case outcome == segment.Conflict:
		// An edit, a cancellation or another promotion was faster.
		if failed.Current == nil {
			p.noteContention()
		}
		return errReread
	case conditionFailed:
		return cause
	}
	switch queue.KindOf(cause) {
	case queue.KindOutcomeUnknown:
		// The transaction is atomic, so the first entry shows whether it took effect. But another process may have
		// removed that entry and left the others, so the index is read again in any case.
		item, err := p.service.Meta.Get(ctx, first.entry.Key())
		switch {
		case queue.Is(err, queue.KindNotFound), err == nil && c.rest != nil && item.Version == c.rest.version:
			p.promoted += c.messages
		case err != nil:
			return err
		}
		return errReread
	case queue.KindThrottled, queue.KindUnavailable, queue.KindConflict:
		if p.needsLease(minBacklog) { // DynamoDB's conflicts between transactions end like this, so retry under the lease
			p.noteContention()
			return errReread
		}
		return nil
	default:
		return cause
	}
}
