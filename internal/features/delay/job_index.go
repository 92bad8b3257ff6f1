package delay

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// If a subscription of the topic has lookups of results, the transaction that takes messages out of the delayed index also
// records where they went, because their senders know only the delayed IDs (docs/internals/results.md#delayed-jobs).

// Due returns when the message becomes visible.
func (l Location) Due() queue.Millis { return l.entry.Visible }

// KeyOf returns the key of a message. It is empty if the index of the message's batch is permanently unreadable.
func (s *Service) KeyOf(ctx context.Context, loc Location) (string, error) {
	ref := loc.ref()
	if ref.Kind == record.RefPayload {
		return string(ref.Key), nil
	}
	index, _, err := s.Log.IndexAlone(ctx, &ref)
	if logview.IsUnreadable(err) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	entry, _ := index.Entry(int(ref.First))
	return string(entry.Key), nil
}

// WaitingKey is KeyOf for a message that may have left the index.
func (s *Service) WaitingKey(ctx context.Context, m *catalog.Map, id queue.DelayedID) (key string, waiting bool, _ error) {
	loc, err := s.Locate(ctx, m, id)
	if IsGone(err) {
		return "", false, nil
	}
	if err != nil {
		return "", false, err
	}
	key, err = s.KeyOf(ctx, loc)
	return key, true, err
}

// indexLifetime returns how long the records of a topic's promotions are needed, or 0 if it has no lookups.
func indexLifetime(m *catalog.Map) (lifetime time.Duration) {
	for _, sub := range m.Subscriptions {
		lifetime = max(lifetime, sub.ForwardingLifetime(m.Topic))
	}
	return lifetime
}

// indexRuns returns the ops that record the promotion of runs of an entry, or another outcome. There is at most one
// op for each range of adjacent runs.
func (p *promotion) indexRuns(e *record.Delayed, runs []run, lifetime time.Duration, outcome record.JobOutcome) []meta.Op {
	if lifetime == 0 {
		return nil
	}
	first := queue.DelayedID{Visible: e.Visible, Entry: e.ID}
	if e.Home != nil {
		first = *e.Home
	}
	var jobs []record.IndexedJob
	for _, r := range runs {
		var appended record.IndexedRef
		if outcome == record.JobsAppended {
			ref := refOf(e, r.first, r.count)
			appended = ref.In(r.segment.ID)
		}
		for i := range r.count {
			jobs = append(jobs, record.IndexedJob{Position: uint64(first.Index) + uint64(r.first+i), Ref: appended, Index: uint32(i)})
		}
	}
	now := p.service.Clock.Millis()
	index := &record.JobIndex{
		JobIndexID: record.PromotionIndexID(e.Topic, first), Outcome: outcome, Written: now, Expires: now.Add(lifetime), Committed: p.now,
	}
	return index.Puts(jobs, p.service.IDs)
}

// recordCancels returns the ops that tell lookups and totals about the removal of waiting messages.
func (s *Service) recordCancels(ctx context.Context, m *catalog.Map, messages []Location) (ops []meta.Op, err error) {
	var longest, jobQueue *record.Subscription
	for _, name := range slices.Sorted(maps.Keys(m.Subscriptions)) {
		sub := m.Subscriptions[name]
		if sub.ResultLookup > 0 && (longest == nil || sub.ResultLookup > longest.ResultLookup) {
			longest = sub
		}
		if sub.JobQueue {
			jobQueue = sub
		}
	}
	now, cancelled := s.Clock.Millis(), uint64(0)
	for _, loc := range messages {
		var details record.JobDetails
		if jobQueue != nil {
			if details.Key, err = s.KeyOf(ctx, loc); err != nil {
				return nil, err
			}
		}
		if !loc.Expired(now) {
			cancelled++
		}
		switch id := *cmp.Or(loc.entry.Home, &queue.DelayedID{Visible: loc.entry.Visible, Entry: loc.entry.ID, Index: loc.index}); {
		case longest == nil:
		case loc.Expired(now): // lookups have been saying so
			index := &record.JobIndex{
				JobIndexID: record.PromotionIndexID(m.ID(), id), Outcome: record.JobsDropped, Written: now, Expires: now.Add(longest.ResultLookup),
			}
			ops = append(ops, index.Puts([]record.IndexedJob{{Position: uint64(id.Index)}}, s.IDs)...)
		default:
			ops = append(ops, record.PutCancelledDelayedJob(longest, id, details, now, s.IDs))
		}
	}
	if jobQueue != nil && cancelled > 0 {
		ops = append(ops, jobQueue.CountJobs(messages[0].entry.Key(), record.JobCounts{DelayedCancelled: cancelled})...)
	}
	return ops, nil
}
