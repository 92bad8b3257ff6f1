package compact

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A topic that has messages under a "consumed" or size limit is due in every run. Unless requests are paid, a run reads the
// records of these topics in batches, and skips each pass that would see the same records as the last one.

// maxWatchedRecords bounds the records that are read to save one pass.
const maxWatchedRecords = 32

// quietPasses has the last pass of each topic that is due in every run, if that pass had nothing to do.
type quietPasses map[queue.TopicID]*quietPass

type quietPass struct {
	// due identifies the topic's work record. The pass began at from, and time alone changes its result no earlier than until.
	due, from, until queue.Millis
	// keys are the records that the result depends on.
	keys []meta.Key
	// before was read before the pass, so that a change during the pass shows as a difference. current was read at the
	// start of this run. Either is nil if it is unknown.
	before, current []recordState
}

// recordState is what retention depends on in a record. Heads and cursors can change without a new version.
type recordState struct {
	version     meta.Version
	start, next queue.Offset
	done        int
}

// retainUnlessQuiet processes a retention work record.
func (s *Service) retainUnlessQuiet(ctx context.Context, work *record.RetentionWork, state *runState) (Report, error) {
	last, now := state.quiet[work.Topic], s.Clock.Millis()
	if last != nil && last.due == work.Due && last.from <= now && now < last.until && last.current != nil && slices.Equal(last.before, last.current) {
		return Report{}, nil
	}
	delete(state.quiet, work.Topic)
	s.pace(ctx, &state.pacer)
	rp := s.newRetentionPass()
	report, err := rp.execute(ctx, work.Topic, work)
	if err == nil && rp.quiet != nil {
		if last != nil && slices.Equal(last.keys, rp.quiet.keys) {
			rp.quiet.before = last.current
		}
		rp.quiet.due = rp.retained.Due
		rp.quiet.until = min(rp.quiet.until, rp.retained.Due.Add(activeInterval)) // finish must then move the record
		state.quiet[work.Topic] = rp.quiet
	}
	return report, err
}

// describeIfQuiet returns what a complete pass depended on, or nil if the next one must not be skipped. It must be called
// before nextDue, which adds the periodic pass to nextPass.
func (rp *retentionPass) describeIfQuiet(segments []*segmentCut) *quietPass {
	if rp.SaveCalls || !rp.hasLimits() || !rp.hasMessages || rp.changed || rp.busy || rp.report.yielded {
		return nil
	}
	limits := rp.topic.Config.Retention
	dueInEveryRun := (limits.Consumed > 0 || limits.Bytes > 0) && ConsumedPassInterval(limits.Consumed) == minInterval
	readsOtherRecords := rp.hasArchive || len(rp.topic.Forks) > 0 || rp.topic.AgeRaised != 0
	if !dueInEveryRun || readsOtherRecords || (1+len(segments))*(1+len(rp.subs)) > maxWatchedRecords {
		return nil
	}
	latest := rp.now.Add(activeInterval + minInterval)
	q := &quietPass{from: rp.now, until: min(cmp.Or(rp.nextPass, latest), cmp.Or(rp.firstExpiry, latest)), keys: []meta.Key{rp.topic.Key()}}
	for _, sub := range rp.subs {
		q.keys = append(q.keys, sub.Key())
	}
	for _, sc := range segments {
		q.keys = append(q.keys, record.HeadKey(sc.ID))
		for _, sub := range rp.subs {
			q.keys = append(q.keys, record.CursorKey(sub.ID, sc.ID))
		}
		if sc.ref.Ref != nil && sc.ref.VisibleAt().Add(limits.Consumed) > rp.now {
			q.until = min(q.until, sc.ref.VisibleAt().Add(limits.Consumed))
		}
	}
	return q
}

// takeQuietPasses returns the quiet passes of the previous run with the current state of their records. A concurrent run
// gets none, and so skips nothing.
func (s *Service) takeQuietPasses(ctx context.Context) quietPasses {
	all, now := *cmp.Or(s.quiet.Swap(nil), &quietPasses{}), s.Clock.Millis()
	maps.DeleteFunc(all, func(_ queue.TopicID, q *quietPass) bool { return now > q.until.Add(activeInterval) }) // deleted topics
	for ids := range slices.Chunk(slices.Sorted(maps.Keys(all)), meta.MaxGetKeys) {
		var keys []meta.Key
		for _, id := range ids {
			all[id].current = nil
			keys = append(keys, all[id].keys...)
		}
		items, err := meta.GetEach(ctx, s.Meta, keys, func(key meta.Key) meta.Key { return key })
		if err != nil {
			continue // these topics get their passes, which report the error
		}
		for _, id := range ids {
			q := all[id]
			q.current = statesOf(items[:len(q.keys)])
			items = items[len(q.keys):]
		}
	}
	return all
}

// statesOf returns nil if a cursor has leaves, because acks change those without changing the root.
func statesOf(items []meta.Item) []recordState {
	states := make([]recordState, len(items))
	for i, item := range items {
		state := &states[i]
		state.version = item.Version
		switch r := item.Record.(type) {
		case *record.Head:
			state.start, state.next = r.Start, r.Next
		case *record.Cursor:
			if r.Leaves.End != 0 {
				return nil
			}
			state.start, state.next = r.Committed, r.Next
			for _, done := range r.Done {
				state.done += done.Len()
			}
		}
	}
	return states
}
