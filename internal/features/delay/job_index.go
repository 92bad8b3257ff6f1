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
// records where they went, because their senders know only the delayed IDs (see package lookup).

// Due returns when the message becomes visible.
func (l Location) Due() queue.Millis { return l.entry.Visible }

// Submitted returns when the message was sent.
func (l Location) Submitted() queue.Millis { return l.entry.Ref.Created }

// Expires returns when the message's time to live ends, or 0 if it has none.
func (l Location) Expires() queue.Millis { return l.entry.Ref.MaxExpires }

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
func (p *promotion) indexRuns(e *record.Delayed, runs []run, lifetime time.Duration, how record.JobEnd) []meta.Op {
	if lifetime == 0 {
		return nil
	}
	first := e.IDOf(0)
	var jobs []record.IndexedJob
	for _, r := range runs {
		var appended record.IndexedRef
		if how == record.EndPromoted {
			ref := refOf(e, r.first, r.count)
			appended = ref.In(r.segment.ID)
		}
		for i := range r.count {
			jobs = append(jobs, record.IndexedJob{Position: uint64(first.Index) + uint64(r.first+i), Ref: appended, Index: uint32(i), Submitted: e.Ref.Created})
		}
	}
	ending := record.Ending{How: how, Topic: e.Topic, Entry: first, Jobs: jobs, Keep: lifetime, Committed: p.now}
	return record.EndJobs(nil, e.Key(), p.service.Clock.Millis(), p.service.IDs, ending)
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
	if longest == nil || len(messages) == 0 {
		return nil, nil
	}
	now, endings := s.Clock.Millis(), make([]record.Ending, len(messages))
	for i, loc := range messages {
		id := loc.entry.IDOf(loc.index)
		job := record.IndexedJob{Position: uint64(id.Index), Submitted: loc.Submitted()}
		endings[i] = record.Ending{How: record.EndCancelled, Topic: m.ID(), Entry: id, Keep: longest.ResultLookup}
		if jobQueue != nil {
			if job.Key, err = s.KeyOf(ctx, loc); err != nil {
				return nil, err
			}
			endings[i].Count = 1
		}
		if loc.Expired(now) { // lookups have been saying so
			endings[i].How = record.EndDropped
		}
		endings[i].Jobs = []record.IndexedJob{job}
	}
	return record.EndJobs(cmp.Or(jobQueue, longest), messages[0].entry.Key(), now, s.IDs, endings...), nil
}
