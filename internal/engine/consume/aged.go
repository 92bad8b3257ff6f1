package consume

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// errAgeChanged means that an update was planned with a cached retention age that no longer holds, and was not written.
var errAgeChanged = errors.New("the topic's retention age has changed")

// noteAged remembers that a scan passes over r, if the retention age has ended its ref. A payload that expired by a former age counts too.
func (v *view) noteAged(ref *record.Ref, r record.OffsetRange) {
	payloadLost := v.s.Payloads.Gone(ref, v.now) && !ref.Expired(v.now) && !v.foreign(ref)
	if !ref.Dropped() && (v.lostByAge(ref) || payloadLost) {
		v.aged = append(v.aged, r)
	}
}

// agedIn returns the part of ranges that scans have passed over because of the retention age.
func (v *view) agedIn(ranges []record.OffsetRange) []record.OffsetRange {
	if len(v.aged) == 0 {
		return nil
	}
	v.aged = union(v.aged)
	return within(v.aged, union(slices.Clone(ranges)))
}

// applyUpdate writes an update that scans of from.view have planned, and returns the cursor after it.
//
// The compactor counts a dropped message only for the subscriptions that have not finished it. So an update that marks aged-out
// messages as done must count them itself, in the same transaction (docs/internals/decisions/0029).
func (s *Service) applyUpdate(ctx context.Context, from source, u *record.ClaimUpdate) (*record.Cursor, error) {
	aged := from.view.agedIn(u.Done)
	if len(aged) == 0 {
		return s.applyUncounted(ctx, u)
	}
	for attempt := range maxTries {
		cur, err := s.applyCounted(ctx, from, u, aged)
		if refused, ok := meta.AsConditionFailed(err); !ok || refused.Index == 0 {
			return cur, err
		}
		if !pause(ctx, attempt) { // another claim or the compactor has changed the counts, or the topic has changed
			return nil, canceled(ctx, "claim")
		}
	}
	return nil, &queue.Error{
		Op: "claim", Subject: string(from.seg.ID), Kind: queue.KindThrottled,
		Message: "too many consumers are skipping messages older than the retention age at once",
	}
}

func (s *Service) applyUncounted(ctx context.Context, u *record.ClaimUpdate) (*record.Cursor, error) {
	res, err := s.Meta.Apply(ctx, *u)
	if err != nil {
		return nil, err
	}
	cur, _ := res.Item.Record.(*record.Cursor)
	return cur, nil
}

// applyCounted makes one attempt to write an update and to add the aged messages to the subscription's count. The update is the
// first op of the transaction.
func (s *Service) applyCounted(ctx context.Context, from source, u *record.ClaimUpdate, aged []record.OffsetRange) (*record.Cursor, error) {
	v := from.view
	found, err := s.Meta.GetAll(ctx, []meta.Key{record.TopicKey(v.m.ID()), record.RetainedKey(v.m.ID())})
	if err != nil {
		return nil, err
	}
	topic, ok := found[0].Record.(*record.Topic)
	if !ok || topic.State == record.TopicDeleting {
		return s.applyUncounted(ctx, u)
	}
	if topic.Config.Retention.Age != v.keeps.Age {
		v.keeps, v.aged = topic.Config.Retention, nil
		return nil, errAgeChanged
	}
	// The compactor has counted what lies below the start. The head is read after the counts, so a later drop refuses the transaction.
	head, err := s.Log.Head(ctx, v.id)
	if err != nil {
		return nil, err
	}
	start := max(v.m.VisibleHead(head).Start, topic.Start.At(from.seg.ID, from.seg.Epoch).Offset)
	var messages uint64
	for _, r := range aged {
		messages += uint64(max(r.Hi, start) - max(r.Lo, start))
	}
	if messages == 0 {
		return s.applyUncounted(ctx, u)
	}
	results, err := s.Meta.Transact(ctx, []meta.Op{
		*u,
		s.addUnread(topic.ID, found[1], from.sub.Name, messages),
		meta.Check{Key: topic.Key(), If: meta.At(found[0].Version), Kind: meta.KindTopic},
	})
	if err != nil {
		return nil, err
	}
	if s.Dropped != nil {
		s.Dropped(nil, messages)
	}
	cur, _ := results[0].Item.Record.(*record.Cursor)
	return cur, nil
}

// addUnread returns the op that adds messages to a subscription's count in a topic's Retained, which was read as stored.
func (s *Service) addUnread(topic queue.TopicID, stored meta.Item, subscription string, messages uint64) meta.Op {
	kept, unchanged := record.Retained{Topic: topic}, meta.Absent()
	if old, ok := stored.Record.(*record.Retained); ok {
		kept, unchanged = *old, meta.At(stored.Version)
	}
	unread := make(map[string]uint64, len(kept.Unread)+1)
	maps.Copy(unread, kept.Unread)
	unread[subscription] += messages
	kept.Unread = unread
	return meta.Put{Record: &kept, If: unchanged, Version: meta.NewVersion(s.IDs)}
}

// mayHaveAged reports whether a claim may have counted aged-out messages of a topic, which saves the status of other topics a read.
func mayHaveAged(t *record.Topic, now queue.Millis) bool {
	if t.Modified != t.Created || t.AgeRaised != 0 {
		return true // it may have had another age
	}
	age := t.Config.Retention.Age
	return age != 0 && (t.Depth > 0 || t.Created.Add(age) <= now)
}
