package scale

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// topicLoad is the load of a topic's open segments: the samples of the previous run, brought up to date.
type topicLoad struct {
	topic        queue.TopicID
	now          queue.Millis
	measurements []Measurement
	// stored holds the versions of the sample records as they were read, by record number.
	stored []meta.Version
}

// measure reads the samples and heads of a topic. It costs one query, and one store call per hundred open segments.
func (s *Service) measure(ctx context.Context, m *catalog.Map) (*topicLoad, error) {
	l, last, err := s.samples(ctx, m.ID())
	if err != nil {
		return nil, err
	}
	heads, err := s.Catalog.Heads(ctx, m, m.Open)
	if err != nil {
		return nil, err
	}
	l.now = s.Clock.Millis()
	l.measurements = make([]Measurement, len(m.Open))
	for i, seg := range m.Open {
		found := last[seg.ID]
		l.measurements[i] = measure(seg, heads[i], found.sample, found.at, l.now)
	}
	return l, nil
}

// lastSample is the most recent sample of a segment's load and the time it was taken. It is zero if there is none.
type lastSample struct {
	sample *record.SegmentLoad
	at     queue.Millis
}

// samples reads the last sample of each of a topic's segments.
func (s *Service) samples(ctx context.Context, id queue.TopicID) (*topicLoad, map[queue.SegmentID]lastSample, error) {
	l := &topicLoad{topic: id}
	last := make(map[queue.SegmentID]lastSample)
	for item, err := range meta.Items(ctx, s.Meta, meta.Range{PK: record.LoadSamplePK(id)}) {
		if err != nil {
			return nil, nil, err
		}
		r, ok := item.Record.(*record.LoadSample)
		if !ok || r.Number != len(l.stored) {
			return nil, nil, &queue.Error{
				Op: "read load samples", Subject: item.Record.Key().String(), Kind: queue.KindCorrupt,
				Message: "unexpected record kind or sample number",
			}
		}
		l.stored = append(l.stored, item.Version)
		for i := range r.Segments {
			last[r.Segments[i].ID] = lastSample{&r.Segments[i], r.At}
		}
	}
	return l, last, nil
}

// replace updates the load after a change: the children inherit their parents' load.
func (l *topicLoad) replace(parents []Measurement, children []*record.Segment) {
	l.measurements = slices.DeleteFunc(l.measurements, func(m Measurement) bool {
		return slices.ContainsFunc(parents, func(p Measurement) bool { return p.Segment.ID == m.Segment.ID })
	})
	for i, sample := range inherited(parents, children, l.now) {
		l.measurements = append(l.measurements, Measurement{Segment: children[i], Sample: sample})
	}
}

// save writes the samples. Each put is conditional on the version that was read, so that a deposed leader does not
// overwrite its successor's samples.
func (l *leader) save(ctx context.Context, load *topicLoad) error {
	n := 0
	for chunk := range slices.Chunk(load.measurements, record.LoadSampleSegments) {
		r := &record.LoadSample{Topic: load.topic, Number: n, At: load.now}
		for i := range chunk {
			r.Segments = append(r.Segments, chunk[i].Sample)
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

// deleteFrom deletes the sample records from number n on. It deletes the last first, so that the remaining ones have no
// gap.
func (l *leader) deleteFrom(ctx context.Context, load *topicLoad, n int) error {
	for i := len(load.stored) - 1; i >= n; i-- {
		_, err := l.Meta.Apply(ctx, meta.Delete{Key: record.LoadSampleKey(load.topic, i), If: meta.At(load.stored[i]), Kind: meta.KindLoadSample})
		if err != nil && !harmless(err) {
			return err
		}
	}
	return nil
}

// harmless reports whether the failed write of a sample can be ignored, because the next run measures again.
func harmless(err error) bool {
	_, failed := meta.AsConditionFailed(err)
	return failed || queue.Is(err, queue.KindOutcomeUnknown)
}
