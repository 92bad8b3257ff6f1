package outbox

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const heldReason = "an earlier row with the same topic and key is rejected; retry or discard that row"

// topicRows holds the rows of a batch that apply to one topic, which they may reach by several names.
type topicRows struct {
	topic *catalog.Map
	names []string
	rows  []*outboxdb.Row
	// outOfTime means that the batch has ended before all rows were appended.
	outOfTime bool
}

// destination is what a name leads to: a topic, or the reason to reject its rows. With neither, the rows wait.
type destination struct {
	topic  *catalog.Map
	reason error
	// holdsKeys means that a rejected row holds the later rows of its key. It is determined only if that concerns a row.
	holdsKeys bool
}

// groupByTopic groups the rows that can be sent now, and rejects those that cannot be sent at all. A replace of the second kind
// is grouped too, because it must cancel the waiting message in its turn.
func (s *sender) groupByTopic(ctx context.Context, rows []outboxdb.Row) (byTopic []*topicRows, _ error) {
	byName := make(map[string][]*outboxdb.Row)
	for i := range rows {
		byName[rows[i].Topic] = append(byName[rows[i].Topic], &rows[i])
	}
	type topicKey struct{ topic, key string }
	destinations, byID, held := make(map[string]destination), make(map[queue.TopicID]*topicRows), make(map[topicKey]bool)
	names := heldNames{}
	for i := range rows {
		row := &rows[i]
		to, resolved := destinations[row.Topic]
		if !resolved {
			if err := s.keepLease(ctx); err != nil {
				return nil, err
			}
			to = s.resolve(ctx, row.Topic, byName[row.Topic])
			destinations[row.Topic] = to
			if to.topic != nil || to.reason != nil {
				s.setScopes(to.topic, byName[row.Topic])
			}
		}
		if to.topic != nil {
			to.reason = s.validate(to.topic, row)
			if to.reason == nil && names.holds(row) {
				to.reason = errNameHeld
			}
		}
		var rejection *outboxdb.Rejection
		switch key := (topicKey{row.Topic, row.Key}); {
		case to.holdsKeys && row.Action != outboxdb.Cancel && (row.Held || held[key]):
			s.retries.noteRejection(row.Topic, to.topic, true)
			rejection = &outboxdb.Rejection{ID: row.ID, Code: outboxdb.CodeHeld, Reason: heldReason}
		case to.reason != nil:
			rejection, held[key] = new(s.rejection(to.topic, row, to.reason)), row.Key != ""
		}
		if rejection != nil {
			names.add(row)
			if row.Action != outboxdb.Replace || to.topic == nil {
				s.rejected = append(s.rejected, *rejection)
				delete(s.postponed, row.Topic)
				continue
			}
			s.afterCancel[row.ID] = *rejection
		}
		if to.topic != nil {
			tr := byID[to.topic.ID()]
			if tr == nil {
				tr = &topicRows{topic: to.topic}
				byID[to.topic.ID()], byTopic = tr, append(byTopic, tr)
			}
			if !slices.Contains(tr.names, row.Topic) {
				tr.names = append(tr.names, row.Topic)
			}
			tr.rows = append(tr.rows, row)
		}
	}
	return byTopic, nil
}

// resolve opens the topic of some rows. It bypasses the cache before it lets one of them be rejected or pass a rejected row.
func (s *sender) resolve(ctx context.Context, name string, rows []*outboxdb.Row) destination {
	if !s.scope.Covers(name) {
		return destination{reason: &queue.Error{
			Op: "open topic", Subject: name, Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: "the name is outside the outbox's prefixes",
		}}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	began := s.deps.Clock()
	if !s.cancelsOnly && began.Before(s.postponed[name].until) { // the batch was numbered before the topic failed
		return destination{}
	}
	topic, err := s.deps.Catalog.Open(ctx, name)
	var holdsKeys bool
	blocked := func(row *outboxdb.Row) bool { return row.Held || row.NameHeld || s.validate(topic, row) != nil }
	if err != nil || slices.ContainsFunc(rows, blocked) {
		topic, err = s.deps.Catalog.Reload(ctx, name)
		if err == nil {
			holdsKeys, err = s.orderMatters(ctx, topic)
		}
	}
	switch {
	case err == nil:
		return destination{topic: topic, holdsKeys: holdsKeys}
	case queue.Is(err, queue.KindNotFound):
		return destination{reason: &queue.Error{Kind: queue.KindNotFound, Code: queue.CodeOf(err), Message: "the topic does not exist"}}
	case queue.Is(err, queue.KindInvalid):
		return destination{reason: err}
	}
	s.postponed.add(nil, []string{name}, began, s.deps.Clock(), err)
	return destination{}
}

// validate returns the reason why a topic does not accept a row. It also rejects what Produce would accept with a warning,
// because the application could not see that warning.
func (s *sender) validate(topic *catalog.Map, row *outboxdb.Row) error {
	if row.Action == outboxdb.Cancel {
		return named.ValidateKey(topic, []byte(row.Key))
	}
	if err := topic.CheckWriter("produce", ""); err != nil {
		return err
	}
	m := messageOf(topic, row)
	if row.Action == outboxdb.Replace {
		return s.deps.Named.Validate(topic, &m)
	}
	m.MustWait, m.MustArrive = true, true
	err := s.deps.Produce.ValidateSend(topic, &m)
	if invalid, ok := errors.AsType[*queue.Error](err); ok && invalid.Field == "dedup_id" && topic.Topic.Config.DedupWindow == 0 {
		invalid.Message += "; to name a message without deduplication, call spillway.replace instead"
	}
	return err
}

// reject sets a row aside.
func (s *sender) reject(topic *catalog.Map, row *outboxdb.Row, cause error) {
	s.rejected = append(s.rejected, s.rejection(topic, row, cause))
	delete(s.postponed, row.Topic)
}

// rejection describes why a row is rejected, and arranges its retry. The reason is stored in the application's database, so it
// hides the topic behind a link. topic is nil if the name leads to none.
func (s *sender) rejection(topic *catalog.Map, row *outboxdb.Row, cause error) outboxdb.Rejection {
	s.retries.noteRejection(row.Topic, topic, false)
	if row.DeliverAt != nil && catalog.IsBeyondMaxDelay(cause) {
		limit := topic.Topic.Config.Times().MaxDelay
		s.retries.noteTooEarly(row.Topic, *row.DeliverAt, limit)
		cause = queue.Invalid("deliver_at", nil, "is further ahead than the topic's max_delay of %s seconds, so the row is retried at %s; %s",
			queue.Plain(limit.Seconds()), row.DeliverAt.Add(-limit).UTC().Format(time.RFC3339), catalog.RaiseMaxDelay)
	}
	reason := cause.Error()
	if s.scope.Covers(row.Topic) {
		reason = s.scope.RedactText(reason)
	}
	return outboxdb.Rejection{ID: row.ID, Code: string(queue.CodeOf(cause)), Reason: reason}
}

func messageOf(topic *catalog.Map, row *outboxdb.Row) produce.Message {
	m := produce.Message{Key: []byte(row.Key), Body: row.Body, Headers: row.Headers, DedupID: row.DedupID, DedupPerKey: topic.DedupPerKey()}
	m.Published = queue.Millis(max(row.Enqueued.UnixMilli(), 0))
	switch {
	case row.Delay != nil:
		m.Delay, m.HasDelay = *row.Delay, true
	case row.DeliverAt != nil:
		m.DeliverAt = queue.Millis(max(row.DeliverAt.UnixMilli(), 1)) // 0 would mean that there is no such time
		m.OrderOverdue = true                                         // an outage must not reorder the rows
	}
	return m
}
