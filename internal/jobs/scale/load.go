package scale

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// topicLoad is the load of a topic's open segments: the samples of the last run, brought up to date.
type topicLoad struct {
	topic    queue.TopicID
	now      queue.Millis
	measures []Measurement
	// stale are the measures whose newest rate is not that of now: it is the mean of a long time, or an estimate.
	stale []int
	// stored are the versions of the samples as they were read, by number.
	stored []meta.Version
}

const (
	// freshFor is how old a sample is at most for the rate since then to be that of now.
	freshFor = 15 * time.Second
	// secondLook is how long after the heads were read they are read again.
	secondLook = time.Second
)

// measure reads the samples and heads of a topic: a query, and a call for each hundred open segments.
func (s *Service) measure(ctx context.Context, m *topics.Map) (*topicLoad, error) {
	l, last, err := s.samples(ctx, m.ID())
	if err != nil {
		return nil, err
	}
	heads, err := s.Topics.Heads(ctx, m, m.Open)
	if err != nil {
		return nil, err
	}
	l.now = s.Clock.Millis()
	l.measures = make([]Measurement, len(m.Open))
	for i, seg := range m.Open {
		found := last[seg.ID]
		l.measures[i] = measure(seg, heads[i], found.sample, found.at, l.now)
		if l.now.Sub(found.at) > freshFor {
			l.stale = append(l.stale, i)
		}
	}
	return l, nil
}

// measureAgain reads the heads of stale measures a second time. A burst that has just begun hardly shows in a mean, and
// commits that were refused make a tail seem slow: to split by such rates would take one change after another. If the
// store refuses this read the first one has to do.
func (s *Service) measureAgain(ctx context.Context, m *topics.Map, p topics.Policy, l *topicLoad) {
	if len(l.stale) == 0 || (queue.Backoff{First: secondLook, Last: secondLook}).Wait(ctx, 0, nil) != nil {
		return
	}
	segs := make([]*record.Segment, len(l.stale))
	for i, at := range l.stale {
		segs[i] = l.measures[at].Segment
	}
	heads, err := s.Topics.Heads(ctx, m, segs)
	if err != nil {
		return
	}
	dt := max(s.Clock.Millis().Sub(l.now), secondLook)
	for i, at := range l.stale {
		l.measures[at].again(p, heads[i], dt)
	}
}

// found is the last sample of a segment's load, taken at a time; nil and 0 if there is none.
type found struct {
	sample *record.SegmentLoad
	at     queue.Millis
}

// samples reads the last sample of each of a topic's segments.
func (s *Service) samples(ctx context.Context, id queue.TopicID) (*topicLoad, map[queue.SegmentID]found, error) {
	l := &topicLoad{topic: id}
	last := make(map[queue.SegmentID]found)
	for item, err := range meta.All(ctx, s.Meta, meta.Range{PK: record.LoadSamplePK(id)}) {
		if err != nil {
			return nil, nil, err
		}
		r, ok := item.Record.(*record.LoadSample)
		if !ok || r.Number != len(l.stored) {
			return nil, nil, &queue.Error{Op: "read load samples", Subject: item.Record.Key().String(), Kind: queue.KindCorrupt, Message: "not the record that belongs there"}
		}
		l.stored = append(l.stored, item.Version)
		for i := range r.Segments {
			last[r.Segments[i].ID] = found{&r.Segments[i], r.At}
		}
	}
	return l, last, nil
}

// replace follows a change: the children inherit their parents' load.
func (l *topicLoad) replace(parents []Measurement, children []*record.Segment) {
	l.measures = slices.DeleteFunc(l.measures, func(m Measurement) bool {
		return slices.ContainsFunc(parents, func(p Measurement) bool { return p.Segment.ID == m.Segment.ID })
	})
	for i, g := range inherited(parents, children, l.now) {
		l.measures = append(l.measures, Measurement{Segment: children[i], Sample: g})
	}
}

// save writes the samples, each if it is still as it was read: a leader that another has replaced writes nothing.
func (l *leader) save(ctx context.Context, load *topicLoad) error {
	n := 0
	for some := range slices.Chunk(load.measures, record.LoadSampleSegments) {
		r := &record.LoadSample{Topic: load.topic, Number: n, At: load.now}
		for i := range some {
			r.Segments = append(r.Segments, some[i].Sample)
		}
		put := meta.Put{Record: r, If: meta.Absent(), Version: meta.NewVersion(l.IDs)}
		if n < len(load.stored) {
			put.If = meta.At(load.stored[n])
		}
		if _, err := l.Meta.Apply(ctx, put); err != nil && !harmless(err) {
			return err
		}
		n++
	}
	return l.deleteFrom(ctx, load, n)
}

// deleteFrom deletes the samples from number n on, the last first, so that those that stay have no gap.
func (l *leader) deleteFrom(ctx context.Context, load *topicLoad, n int) error {
	for i := len(load.stored) - 1; i >= n; i-- {
		_, err := l.Meta.Apply(ctx, meta.Delete{Key: record.LoadSampleKey(load.topic, i), If: meta.At(load.stored[i]), Kind: meta.KindLoadSample})
		if err != nil && !harmless(err) {
			return err
		}
	}
	return nil
}

// harmless reports whether a sample was not written, or may not have been, for a reason that does not matter: the
// next run measures again.
func harmless(err error) bool {
	_, refused := meta.AsConditionFailed(err)
	return refused || queue.Is(err, queue.KindOutcomeUnknown)
}
