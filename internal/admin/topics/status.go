package topics

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Status is a topic with its counts.
type Status struct {
	*catalog.Map
	// Policy is the effective scaling policy.
	Policy catalog.Policy
	// Archived is the number of sealed segments that are not in the map.
	Archived int
	// Messages is the number of messages in segments, including expired ones that have not been removed yet, but not
	// delayed or lost ones.
	Messages uint64
	// Bytes is the total size of their bodies.
	Bytes uint64
	// Retained counts what the topic's retention has dropped. It is nil if nothing can have been dropped.
	Retained *record.Retained
	// Lost are the messages whose payloads expire although the retention age was raised. They are listed until
	// retention has dropped them.
	Lost Loss
	// MovingPayloads means that the compactor has not yet moved all payloads that would expire by a former, shorter
	// age.
	MovingPayloads bool

	heads []*record.Head // the visible heads of Segments
}

// Heads returns the visible heads of Segments, in the same order.
func (st *Status) Heads() []*record.Head { return st.heads }

// Status reads a topic and the heads of the segments in its Map, bypassing the cache. Errors are as for catalog.Service.Open.
func (s *Service) Status(ctx context.Context, name string) (Status, error) {
	m, err := s.catalog.Reload(ctx, name)
	if err != nil {
		return Status{}, err
	}
	return s.StatusOf(ctx, m)
}

// statusAfter returns the status of a topic that the caller has just changed. Its errors are marked as outcome unknown,
// so that they do not suggest that nothing was changed.
func (s *Service) statusAfter(ctx context.Context, name string, id queue.TopicID) (st Status, _ error) {
	m, err := s.catalog.Refresh(ctx, &catalog.Map{Name: name, Topic: &record.Topic{ID: id}})
	if err == nil {
		st, err = s.StatusOf(ctx, m)
	}
	return st, queue.Unsure(err, true)
}

// StatusOf is Status for a topic that has already been read.
func (s *Service) StatusOf(ctx context.Context, m *catalog.Map) (_ Status, err error) {
	var sum record.Archive
	if !m.HasAllSegments() {
		if m, sum, _, err = s.reloadWithTotals(ctx, m); err != nil {
			return Status{}, err
		}
	}
	heads, err := s.catalog.Heads(ctx, m, m.Segments)
	if err != nil {
		return Status{}, err
	}
	st := Status{Map: m, Policy: s.catalog.Policy(m), Archived: sum.Segments + inheritedSegments(m), Messages: sum.Messages, Bytes: sum.Bytes, heads: heads}
	mayHaveDropped := m.Topic.Config.Retention != (Retention{}) || !m.Topic.Start.IsZero() // otherwise the read of Retained is skipped
	raised := m.Topic.AgeRaised != 0
	for _, h := range heads {
		st.Messages += uint64(h.Next - h.Start)
		st.Bytes += h.RetainedBytes()
		mayHaveDropped = mayHaveDropped || h.Start > 0
	}
	if st.Messages, err = s.countAfterCompaction(ctx, m, heads, st.Messages, sum.Messages); err == nil && (mayHaveDropped || raised) {
		st.Retained, err = s.catalog.Retained(ctx, m)
	}
	if err == nil && raised {
		err = s.subtractLost(ctx, &st)
	}
	return st, err
}

// reloadWithTotals returns the Map together with the totals of its archive, such that each segment is in exactly one of
// the two. It reloads the Map if there is an archive. The returned condition holds while the totals are unchanged.
func (s *Service) reloadWithTotals(ctx context.Context, m *catalog.Map) (*catalog.Map, record.Archive, meta.Condition, error) {
	sum, unchanged, err := record.FetchArchive(ctx, s.meta, m.ID())
	if err == nil && unchanged == meta.Absent() {
		return m, sum, unchanged, nil
	}
	for range maxAttempts {
		if err != nil {
			return nil, sum, unchanged, err
		}
		before := sum
		if m, err = s.catalog.Refresh(ctx, m); err != nil {
			return nil, sum, unchanged, err
		}
		if sum, unchanged, err = record.FetchArchive(ctx, s.meta, m.ID()); err == nil && sum == before {
			return m, sum, unchanged, nil
		}
	}
	return nil, sum, unchanged, catalog.ContentionError("read topic", m.Name)
}

// List returns up to limit (1 to queue.MaxPageSize) topics and links whose names start with prefix, ordered by name. It
// also returns the cursor of the next page, or "" after the last page. A topic that is being deleted is listed until
// its name is free. A damaged name is left out.
func (s *Service) List(ctx context.Context, prefix, cursor string, limit int) ([]*record.Name, string, error) {
	if len(prefix) > queue.MaxNameBytes {
		return nil, "", queue.Invalid("prefix", queue.MaxNameBytes, "is longer than %d bytes", queue.MaxNameBytes)
	}
	if strings.ContainsFunc(prefix, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return nil, "", queue.Invalid("prefix", nil, "is not a prefix of a valid topic name")
	}
	if cursor != "" && queue.ValidateTopicName("cursor", cursor) != nil {
		return nil, "", queue.Invalid("cursor", nil, "is not a cursor returned by a list request")
	}
	if err := queue.Whole("limit", limit, 1, queue.MaxPageSize); err != nil {
		return nil, "", err
	}
	q := meta.Range{PK: record.NamespacePK, From: prefix, Limit: limit, IncludeDamaged: true}
	if cursor != "" {
		q.From = max(q.From, meta.After(cursor))
	}
	if prefix != "" {
		q.To = prefix + "~" // sorts after every character of a name
	}
	var out []*record.Name
	for {
		page, err := s.meta.Query(ctx, q)
		if err != nil {
			return nil, "", err
		}
		for _, item := range page.Items {
			if name, ok := item.Record.(*record.Name); ok {
				out = append(out, name)
			}
			q.From = meta.After(item.Record.Key().SK)
		}
		switch {
		case !page.More:
			return out, "", nil
		case len(out) >= limit:
			return out, out[len(out)-1].Name, nil
		}
		q.Limit = limit - len(out)
	}
}

// countAfterCompaction returns the number of messages of a topic with key compaction: those that the compactor's last
// pass kept, plus those appended since. total includes the messages that compaction has dropped. It costs one read.
func (s *Service) countAfterCompaction(ctx context.Context, m *catalog.Map, heads []*record.Head, total, archived uint64) (uint64, error) {
	if m.Topic.Config.Compaction != record.LatestPerKey {
		return total, nil
	}
	checkpoint, _, err := meta.Fetch[*record.CleanerCheckpoint](ctx, s.meta, record.CleanerKey(m.ID()))
	if queue.Is(err, queue.KindNotFound) {
		return total, nil
	}
	if err != nil {
		return 0, err
	}
	n := checkpoint.Kept
	if m.Origin() != nil {
		n += archived // inherited segments are never compacted
	}
	for i, h := range heads {
		n += uint64(h.Next - min(h.Next, max(h.Start, checkpoint.Mark(m.Segments[i]).Clean)))
	}
	return min(n, total), nil
}

// Growth summarizes how much data the unbounded topics hold.
type Growth struct {
	Topics int
	Bytes  uint64
	// Largest is the name of the topic with the most bytes.
	Largest string
	largest uint64
}

// maxGrowthTopics bounds the topics that Growth examines.
const maxGrowthTopics = 1_000

// Growth sums up the non-empty unbounded topics among the first thousand. Each costs about three reads.
func (s *Service) Growth(ctx context.Context) (Growth, error) {
	names, _, err := s.List(ctx, "", "", maxGrowthTopics)
	if err != nil {
		return Growth{}, err
	}
	var mu sync.Mutex // guards sum
	var sum Growth
	names = slices.DeleteFunc(names, (*record.Name).IsLink)
	err = forEach(ctx, maxConcurrency, names, func(ctx context.Context, _ int, name *record.Name) error {
		m, err := s.catalog.Open(ctx, name.Name)
		var st Status
		if err == nil && m.Unbounded() {
			st, err = s.StatusOf(ctx, m)
		}
		if _, damaged := meta.AsDamaged(err); damaged || queue.Is(err, queue.KindNotFound) {
			return nil // reported elsewhere, or deleted since it was listed
		}
		if err != nil || st.Bytes == 0 {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		sum.Topics++
		sum.Bytes += st.Bytes
		if st.Bytes > sum.largest || st.Bytes == sum.largest && name.Name < sum.Largest {
			sum.Largest, sum.largest = name.Name, st.Bytes
		}
		return nil
	})
	return sum, err
}

// A status examines about maxLostRefs of the refs that the compactor has not reached yet, and at least minLostRefs per
// segment. It begins with the oldest, whose payloads expire first.
const (
	maxLostRefs = 100_000
	minLostRefs = 2_000
)

// Loss describes the messages that a raised retention age cannot save, because their payload records expire by the
// former age.
type Loss struct {
	// Segments has the segments with lost messages. It is empty if nothing is lost.
	Segments map[queue.SegmentID]record.LostMessages
	// More means that some refs were not examined; the compactor completes the count.
	More bool
}

// Total returns the number of lost messages and the size of their bodies.
func (l Loss) Total() (messages, bytes uint64) {
	for _, lost := range l.Segments {
		messages, bytes = messages+lost.Messages, bytes+lost.Bytes
	}
	return messages, bytes
}

// raisesAge reports whether stored payload records may expire too early after a patch. Setting the same age again also
// counts: it repairs topics whose age an earlier release raised without moving any payloads.
func (s *Service) raisesAge(old *record.Topic, patch *wire.TopicPatch) bool {
	if patch.Retention == nil || patch.Retention.Age == nil {
		return false
	}
	if swept := s.payloads.SweptUntil; s.payloads.Disabled && (swept == 0 || old.Depth == 0 && old.Created > swept) {
		return false // no payload of this topic has expired, and none will
	}
	age, was := amount.FromSeconds(*patch.Retention.Age), old.Config.Retention.Age
	return age == 0 || was != 0 && age >= was
}

// subtractLost completes the status of a topic whose retention age was raised. It adds the losses that the compactor
// has not recorded yet to the recorded ones, so that the counts are right even while no compactor runs.
func (s *Service) subtractLost(ctx context.Context, st *Status) error {
	move := &st.Retained.Move
	st.MovingPayloads = !s.payloads.Disabled && !move.Finished(st.Topic)
	heads, err := s.headsWithLoss(ctx, st, move)
	if err != nil {
		return err
	}
	lost, more := make([]record.LostMessages, len(heads)), make([]bool, len(heads))
	budget := max(maxLostRefs/max(len(heads), 1), minLostRefs)
	err = forEach(ctx, maxConcurrency, heads, func(ctx context.Context, i int, head *record.Head) (err error) {
		lost[i], more[i], err = s.countLost(ctx, st.Topic, head, move.Resume(st.Topic, head), budget)
		return err
	})
	if err != nil {
		return err
	}
	st.Lost = Loss{Segments: make(map[queue.SegmentID]record.LostMessages), More: slices.Contains(more, true)}
	for i, head := range heads {
		if lost[i].Messages > 0 {
			st.Lost.Segments[head.Segment] = lost[i]
		}
	}
	messages, bytes := st.Lost.Total()
	st.Messages, st.Bytes = st.Messages-min(st.Messages, messages), st.Bytes-min(st.Bytes, bytes)
	return nil
}

// headsWithLoss returns the visible heads of the segments that may have lost messages.
func (s *Service) headsWithLoss(ctx context.Context, st *Status, move *record.PayloadMove) ([]*record.Head, error) {
	unread := make(map[queue.SegmentID]bool)
	if move.Finished(st.Topic) {
		for id := range move.Segments {
			unread[id] = true
		}
	} else if !st.HasAllSegments() {
		for seg, err := range st.ArchivedSegments(ctx, "", 0) {
			if err != nil {
				return nil, err
			}
			unread[seg.ID] = true
		}
	}
	heads := slices.Clone(st.heads)
	for _, head := range heads {
		delete(unread, head.Segment)
	}
	items, err := meta.GetEach(ctx, s.meta, slices.Sorted(maps.Keys(unread)), record.HeadKey)
	for _, item := range items {
		if head, ok := item.Record.(*record.Head); ok {
			heads = append(heads, st.VisibleHead(head))
		}
	}
	return heads, err
}

// countLost counts the lost messages from at.Next on, and adds them to at.Lost. more is true if it stopped before the
// end of the segment.
func (s *Service) countLost(
	ctx context.Context, t *record.Topic, head *record.Head, at record.SegmentMove, budget int,
) (_ record.LostMessages, more bool, _ error) {
	now := s.clock.Millis()
	err := s.walkRefs(ctx, head, record.OffsetRange{Lo: at.Next, Hi: head.Next}, func(first queue.Offset, ref *record.Ref) bool {
		more = budget == 0
		if more {
			return false
		}
		budget--
		if s.payloads.Status(ref, t.Config.Retention, now) == record.PayloadLost {
			at.Lost.Add(head, first, ref)
		}
		return true
	})
	if errors.Is(err, errTornRead) || queue.Is(err, queue.KindNotFound) {
		return at.Lost, true, nil // retention has dropped the pages since the head was read
	}
	return at.Lost, more, err
}
