package result

import (
	"cmp"
	"context"
	"hash/crc32"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file looks for the results of jobs that have ended, and compares them with those of an ack. It reads no bodies.

const (
	// searchRefs limits the commits that one search examines. The segments share them, but each gets at least minSearchRefs.
	searchRefs, minSearchRefs = 512, 16
	// searchMargin is how much older than an earlier commit of its segment a commit can seem.
	searchMargin = queue.CommitTimeout + queue.ClockSlack
)

// storedResult describes a message of the result topic.
type storedResult struct {
	headers batch.Headers
	size    int64
	crc     uint32
	hasCRC  bool
	// object is empty unless the body was uploaded.
	object  string
	created queue.Millis
}

// compare notes a stored result of the job, and returns sameResult if it has the entry's body and headers.
func (j *endedJob) compare(r *storedResult) verdict {
	if j.result == nil || j.result.created < r.created {
		j.result = r
	}
	e := j.entry
	var same bool
	if e.Object == "" {
		same = r.size == int64(len(e.Body)) && r.hasCRC && r.crc == crc32.Checksum(e.Body, crc32.MakeTable(crc32.Castagnoli))
	} else {
		same = r.object == e.Object || e.Expected.HasCRC32C && r.hasCRC && r.size == e.Expected.Size && r.crc == e.Expected.CRC32C
	}
	for name, want := range e.message.Headers {
		// A rename or a purge between two acks changes these.
		if name != queue.HeaderResultSourceTopic && name != queue.HeaderHops {
			got, ok := r.headers.Get(name)
			same = same && ok && got == want
		}
	}
	if same {
		return sameResult
	}
	return otherResult
}

// resultsAt describes the messages of a ref. It returns none if they can no longer be read.
func (a *ack) resultsAt(ctx context.Context, loc segment.Located) ([]storedResult, error) {
	switch ref := loc.Ref; {
	case loc.Lost() || ref.Dropped():
		return nil, nil
	case ref.Kind == record.RefPayload:
		return []storedResult{{headers: ref.Headers, size: ref.Len, crc: ref.CRC, hasCRC: ref.HasCRC, object: ref.Object, created: ref.Created}}, nil
	}
	index, loc, _, err := a.Consume.Views.ReadIndex(ctx, loc)
	if index == nil || err != nil {
		return nil, err
	}
	results := make([]storedResult, 0, loc.Ref.Count)
	for _, e := range index.EntriesOf(int(loc.Ref.First), int(loc.Ref.Count)) {
		results = append(results, storedResult{headers: e.Headers, size: e.BodyLen, crc: e.BodyCRC, hasCRC: true, created: loc.Ref.Created})
	}
	return results, nil
}

// jobOf returns the ID of a result's job, or "" if it is not a result of this subscription. A fork has the same IDs, and only the
// topic's name tells it apart, which proves nothing after a rename.
func (a *ack) jobOf(r *storedResult) string {
	topic, _ := r.headers.Get(queue.HeaderResultSourceTopic)
	subscription, _ := r.headers.Get(queue.HeaderResultSubscription)
	if subscription != a.sub.Name || topic != a.source.Name && a.source.Topic.Name == "" {
		return ""
	}
	id, _ := r.headers.Get(queue.HeaderResultSourceID)
	return id
}

// readIndex returns what the index of result_lookup says about a job.
func (a *ack) readIndex(ctx context.Context, target *catalog.Map, j *endedJob) (verdict, error) {
	if a.sub.ResultLookup == 0 {
		return unknown, nil
	}
	id := j.JobID()
	items, err := a.Consume.Meta.GetAll(ctx, record.ResultIndexID(a.sub, id.Segment).Keys(uint64(id.Offset)))
	if err != nil {
		return unknown, err
	}
	for _, item := range items {
		index, ok := item.Record.(*record.JobIndex)
		if !ok || index.Round != a.sub.ID {
			continue
		}
		switch indexed, found := index.Find(uint64(id.Offset)); {
		case !found:
		case index.Outcome == record.JobsDeadLettered:
			return deadLetter, nil
		case index.Outcome != record.JobsAppended:
			return noResult, nil
		default:
			return a.compareIndexed(ctx, target, j, index, indexed)
		}
	}
	// A result would have a record, if the setting is older than the job and the record would still be kept.
	alwaysIndexed := a.sub.Modified == a.sub.Created || a.sub.Modified.Add(searchMargin) < j.created
	if alwaysIndexed && a.Consume.Clock.Millis().Sub(j.created)+queue.ClockSlack < a.sub.ResultLookup {
		return noResult, nil
	}
	return unknown, nil
}

func (a *ack) compareIndexed(
	ctx context.Context, target *catalog.Map, j *endedJob, index *record.JobIndex, indexed record.IndexedJob,
) (verdict, error) {
	offset, found, err := a.Consume.Log.OffsetOf(ctx, index, indexed)
	if err != nil || !found {
		return unknown, err
	}
	run, err := a.Consume.Views.NewLocator(target).Find(ctx, queue.MessageID{Segment: indexed.Ref.Segment, Offset: offset})
	if err != nil || run == nil {
		return unknown, err
	}
	results, err := a.resultsAt(ctx, run.Loc)
	if i := int(offset - run.Loc.Offset); i < len(results) && a.jobOf(&results[i]) == j.JobID().String() {
		return j.compare(&results[i]), nil
	}
	return unknown, err
}

// searchResults looks for the jobs' results among the latest commits of the result topic, and raises their verdicts.
func (a *ack) searchResults(ctx context.Context, target *catalog.Map, jobs []*endedJob) error {
	if len(jobs) == 0 {
		return nil
	}
	created := jobs[0].created
	for _, j := range jobs {
		created = min(created, j.created)
	}
	after := created.Add(-searchMargin)
	segments := slices.DeleteFunc(slices.Clone(target.Segments), func(seg *record.Segment) bool {
		return seg.Sealed != 0 && seg.Sealed <= after || !slices.ContainsFunc(jobs, func(j *endedJob) bool {
			return len(j.Job.Key) == 0 || seg.Range.Contains(queue.SlotOf(j.Job.Key))
		})
	})
	searches, err := parallel.Map(segments, func(seg *record.Segment) (*segmentSearch, error) {
		q := &segmentSearch{ack: a, after: after, refsLeft: max(minSearchRefs, searchRefs/len(segments)), found: make(map[string]*storedResult)}
		for _, j := range jobs {
			q.found[j.JobID().String()] = nil
		}
		q.missing = len(q.found)
		err := q.run(ctx, target, seg)
		return q, err
	})
	if err != nil {
		return err
	}
	// The result may also have gone to an earlier result topic, or have been replaced by a later one with its key.
	sameTopic := target.Topic.Created <= created && (a.sub.Modified == a.sub.Created || a.sub.Modified.Add(catalog.CacheTTL) < created)
	complete := sameTopic && target.Topic.Config.Compaction == "" && !slices.ContainsFunc(searches, func(q *segmentSearch) bool { return q.partial })
	for _, j := range jobs {
		if complete {
			j.verdict = max(j.verdict, noResult)
		}
		for _, q := range searches {
			if r := q.found[j.JobID().String()]; r != nil {
				j.verdict = max(j.verdict, j.compare(r))
			}
		}
	}
	return nil
}

// segmentSearch examines one segment, from its end back to a time.
type segmentSearch struct {
	*ack
	after    queue.Millis
	refsLeft int

	// found has the latest result of each job, or nil. missing counts those that are nil.
	found   map[string]*storedResult
	missing int
	// reachedOlder is set once the search has seen a commit from before the jobs.
	reachedOlder bool
	// partial is set if the segment may have had a result that was not found.
	partial bool
}

func (q *segmentSearch) run(ctx context.Context, target *catalog.Map, seg *record.Segment) error {
	var visitErr error
	v := q.Consume.Views.NewView(target, seg, q.Consume.Clock.Millis())
	stopped, err := backlog.WalkRefsBackwards(ctx, q.Consume.Log, v, q.refsLeft, func(v *logview.View, refs []segment.Located) (more bool) {
		for _, loc := range slices.Backward(refs) {
			more, visitErr = q.visit(ctx, v, loc)
			if !more {
				return false
			}
		}
		return true
	})
	if err != nil || visitErr != nil {
		return cmp.Or(err, visitErr)
	}
	missesSuccessors := v.Head.Sealed && seg.Sealed == 0 && !logview.IsSealed(target)
	truncated := v.Start > 0 && v.Head.LastAppend > q.after
	lostPredecessor := seg.Created > q.after && slices.ContainsFunc(seg.Predecessors, func(id queue.SegmentID) bool { return target.Segment(id) == nil })
	q.partial = q.partial || stopped || missesSuccessors || !q.reachedOlder && (truncated || lostPredecessor)
	return nil
}

// visit examines a ref, and reports whether to continue with the one before.
func (q *segmentSearch) visit(ctx context.Context, v *logview.View, loc segment.Located) (more bool, _ error) {
	if loc.End() <= v.Start {
		return false, nil
	}
	if q.refsLeft == 0 {
		q.partial = true
		return false, nil
	}
	q.refsLeft--
	results, err := q.resultsAt(ctx, loc)
	if err != nil {
		return false, err
	}
	if len(results) == 0 || loc.Ref.PartlyExpired(v.Now) { // the compactor erases expired messages
		q.partial = true
		if len(results) == 0 {
			return true, nil
		}
	}
	for i := range slices.Backward(results) {
		id := q.jobOf(&results[i])
		if earlier, wanted := q.found[id]; wanted && earlier == nil {
			q.found[id] = &results[i]
			q.missing--
		}
	}
	q.reachedOlder = loc.Ref.Created <= q.after
	return !q.reachedOlder && q.missing > 0, nil
}
