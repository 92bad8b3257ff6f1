package topics

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Status is a topic with its counts.
type Status struct {
	*Map
	// Policy is the effective scaling policy.
	Policy Policy
	// Archived is the number of sealed segments that are not in the map.
	Archived int
	// Messages is the number of messages in segments, including expired ones that have not been removed yet, but not
	// delayed or lost ones.
	Messages uint64
	// Bytes is the total size of their bodies.
	Bytes uint64
	// Retained is what the topic's retention has dropped; nil if that is nothing.
	Retained *record.Retained
	// Lost are the messages that a raised retention age cannot save, until retention has dropped them.
	Lost Loss
	// MovingPayloads means that the compactor has not yet moved all payloads that would expire by a former, shorter age.
	MovingPayloads bool

	heads []*record.Head // of Segments
}

// Status reads a topic and the heads of the segments in its map, bypassing the cache. Errors as Open.
func (s *Service) Status(ctx context.Context, name string) (Status, error) {
	m, err := s.Reload(ctx, name)
	if err != nil {
		return Status{}, err
	}
	return s.status(ctx, m)
}

// statusAfter is the status of a topic that the call has changed.
func (s *Service) statusAfter(ctx context.Context, name string, id queue.TopicID) (st Status, _ error) {
	m, err := s.Refresh(ctx, &Map{Name: name, Topic: &record.Topic{ID: id}})
	if err == nil {
		st, err = s.status(ctx, m)
	}
	return st, queue.Unsure(err, true)
}

func (s *Service) status(ctx context.Context, m *Map) (_ Status, err error) {
	var sum record.Archive
	if m.archived > 0 {
		if m, sum, _, err = s.withSums(ctx, m); err != nil {
			return Status{}, err
		}
	}
	heads, err := s.Heads(ctx, m, m.Segments)
	if err != nil {
		return Status{}, err
	}
	st := Status{Map: m, Policy: s.Policy(m), Archived: sum.Segments + m.inherited(), Messages: sum.Messages, Bytes: sum.Bytes, heads: heads}
	drops := m.Topic.Config.Retention != (Retention{}) || !m.Topic.Start.IsZero() // a topic without costs no read for it
	raised := m.Topic.AgeRaised != 0
	for _, h := range heads {
		st.Messages += uint64(h.Next - h.Start)
		st.Bytes += h.RetainedBytes()
		drops = drops || h.Start > 0
	}
	if st.Messages, err = s.left(ctx, m, heads, st.Messages, sum.Messages); err == nil && (drops || raised) {
		st.Retained, err = s.Retained(ctx, m)
	}
	if err == nil && raised {
		err = s.subtractLost(ctx, &st)
	}
	return st, err
}

// withSums reads a topic again together with the sums of its archive, so that no segment is in both or in neither.
// The condition holds while they stay so.
func (s *Service) withSums(ctx context.Context, m *Map) (*Map, record.Archive, meta.Condition, error) {
	sum, found, err := s.archiveOf(ctx, m)
	if err == nil && found == meta.Absent() {
		return m, sum, found, nil
	}
	for range maxTries {
		if err != nil {
			return nil, sum, found, err
		}
		before := sum
		if m, err = s.Refresh(ctx, m); err != nil {
			return nil, sum, found, err
		}
		if sum, found, err = s.archiveOf(ctx, m); err == nil && sum == before {
			return m, sum, found, nil
		}
	}
	return nil, sum, found, tooBusy("read topic", m.Name, false)
}

// List returns topics and links whose name starts with prefix, ordered by name, at most limit (1 to queue.MaxPageSize), and the cursor of
// the next page; "" means that there is none. A topic that is being deleted is listed until its name is free.
func (s *Service) List(ctx context.Context, prefix, cursor string, limit int) ([]*record.Name, string, error) {
	if len(prefix) > queue.MaxNameBytes {
		return nil, "", queue.Invalid("prefix", queue.MaxNameBytes, "is longer than %d bytes", queue.MaxNameBytes)
	}
	if strings.ContainsFunc(prefix, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return nil, "", queue.Invalid("prefix", nil, "is not a prefix of a valid topic name")
	}
	if cursor != "" && queue.ValidateTopicName("cursor", cursor) != nil {
		return nil, "", queue.Invalid("cursor", nil, "is not a cursor that a listing returned")
	}
	if err := queue.Whole("limit", limit, 1, queue.MaxPageSize); err != nil {
		return nil, "", err
	}
	q := meta.Range{PK: record.NamespacePK, From: prefix, Limit: limit}
	if cursor != "" {
		q.From = max(q.From, meta.After(cursor))
	}
	if prefix != "" {
		q.To = prefix + "~" // above every character of a name
	}
	var out []*record.Name
	for {
		page, err := s.meta.Query(ctx, q)
		if err != nil {
			return nil, "", err
		}
		for _, item := range page.Items {
			name, ok := item.Record.(*record.Name)
			if ok {
				out = append(out, name)
				q.From = meta.After(name.Name)
			}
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
