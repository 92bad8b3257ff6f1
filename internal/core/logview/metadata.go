package logview

import (
	"context"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Metadata is the key and the headers of a message. Both are empty if the message has been dropped or is permanently unreadable.
type Metadata struct {
	Key     []byte
	Headers batch.Headers
	// JobID is the result of the function JobID, and Created the time of the send.
	JobID   string
	Created queue.Millis
	// Err is the error of a store.
	Err error
}

// Job describes the message for the job index.
func (m *Metadata) Job(offset queue.Offset, attempts uint32) record.IndexedJob {
	return record.IndexedJob{Position: uint64(offset), JobDetails: record.JobDetails{Key: string(m.Key), Attempts: attempts}, Submitted: m.Created}
}

// ReadMetadata returns the Metadata of each message, and avoids reading large bodies. Unlike Find, it may use cached heads and pages.
// It reads the index of each batch once, and those of different batches concurrently.
func (l *Locator) ReadMetadata(ctx context.Context, ids []queue.MessageID) []Metadata {
	out, runs := make([]Metadata, len(ids)), make([]Run, len(ids))
	var byRef [][]int
	groupOf := make(map[queue.MessageID]int) // by the ref's first message
	last := make(map[queue.SegmentID]queue.Offset)
	for _, id := range ids {
		last[id.Segment] = max(last[id.Segment], id.Offset)
	}
	var outage error
	for i, id := range ids {
		found, err := false, outage
		if err == nil {
			runs[i], found, err = l.locate(ctx, id, last[id.Segment])
		}
		if queue.Retryable(err) {
			outage = err // each further read would add to the wait
		}
		switch loc := runs[i].Loc; {
		case !found:
			out[i].Err = err
		case loc.Ref.Kind == record.RefPayload:
			out[i] = Metadata{Key: loc.Ref.Key, Headers: loc.Ref.Headers, JobID: JobID(l.m.Topic, loc, id.Offset, nil), Created: loc.Ref.Created}
		default:
			first := queue.MessageID{Segment: id.Segment, Offset: loc.Offset}
			if _, ok := groupOf[first]; !ok {
				groupOf[first], byRef = len(byRef), append(byRef, nil)
			}
			byRef[groupOf[first]] = append(byRef[groupOf[first]], i)
		}
	}
	parallel.For(len(byRef), func(n int) {
		loc := runs[byRef[n][0]].Loc
		index, _, err := l.s.Log.IndexAlone(ctx, loc.Ref)
		if IsUnreadable(err) { // a compactor may have moved the batch
			index, loc, _, err = l.s.ReadIndex(ctx, loc)
		}
		for _, i := range byRef[n] {
			out[i].Err = err
			if err == nil && index != nil {
				out[i] = l.metadataIn(index, &Run{Loc: loc, OffsetRange: runs[i].OffsetRange})
			}
		}
	})
	return out
}

// locate returns the run of one message, unless it is gone. last is the highest offset of its segment that will be located.
func (l *Locator) locate(ctx context.Context, id queue.MessageID, last queue.Offset) (_ Run, found bool, _ error) {
	v, err := l.viewWithoutHead(ctx, id.Segment)
	if v == nil {
		return Run{}, false, err
	}
	v.UseRecentHead(last)
	loc, ok, _, err := v.Locate(ctx, id.Offset)
	if err != nil || !ok || loc.Lost() || loc.Ref.Dropped() {
		return Run{}, false, err
	}
	return v.RunAt(loc, id.Offset), true, nil
}

// metadataIn returns the Metadata of the first message of a run in a batch.
func (l *Locator) metadataIn(index *batch.Index, run *Run) (m Metadata) {
	for _, e := range index.EntriesOf(int(run.firstBatchRecord()), 1) {
		m = Metadata{Key: e.Key, Headers: e.Headers}
	}
	m.JobID, m.Created = JobID(l.m.Topic, run.Loc, run.Lo, m.Headers), run.Loc.Ref.Created
	if overrides := batch.Headers(run.Loc.Ref.Headers); len(overrides) > 0 {
		m.Headers = m.Headers.Merge(overrides.Map())
	}
	return m
}
