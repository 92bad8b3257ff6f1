package redrive

import (
	"context"
	"encoding/base64"
	"encoding/json"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// limit is the end of a topic when a dry run began to count. A redrive that is given it leaves later dead letters alone.
// It consists of offsets, because the times of dead letters come from the clocks of several processes.
type limit struct {
	Topic queue.TopicID `json:"t"`
	// Subscription is empty if the topic had none. A seek changes it, and may bring back messages that were not counted.
	Subscription queue.SubscriptionID `json:"s,omitempty"`
	// Epoch and Ends are as in record.Redrive.
	Epoch queue.Epoch                      `json:"e"`
	Ends  map[queue.SegmentID]queue.Offset `json:"o"`
}

// currentLimit returns the encoded limit for the present end of a topic. sub may be nil.
func (s *Service) currentLimit(ctx context.Context, m *catalog.Map, sub *record.Subscription) (string, error) {
	heads, err := s.Catalog.Heads(ctx, m, m.Open)
	if err != nil {
		return "", err
	}
	l := limit{Topic: m.ID(), Epoch: m.Topic.Epoch, Ends: make(map[queue.SegmentID]queue.Offset, len(heads))}
	if sub != nil {
		l.Subscription = sub.ID
	}
	for _, head := range heads {
		l.Ends[head.Segment] = head.Next
	}
	data, err := json.Marshal(l)
	return base64.RawURLEncoding.EncodeToString(data), err
}

// applyLimit makes a redrive from sub, which may be nil, end at an encoded limit.
func applyLimit(r *record.Redrive, sub *record.Subscription, upTo string) error {
	var l limit
	data, err := base64.RawURLEncoding.DecodeString(upTo)
	switch {
	case r.Filter.IDs != nil:
		return queue.Invalid("up_to", nil, "cannot be combined with filter.ids, which already name every message")
	case err != nil || json.Unmarshal(data, &l) != nil || l.Ends == nil || len(l.Ends) > queue.MaxSegments:
		return queue.Invalid("up_to", nil, "was not returned by a dry run")
	case l.Topic != r.Topic || l.Subscription != "" && (sub == nil || sub.ID != l.Subscription):
		return &queue.Error{
			Op: "limit redrive", Subject: r.Name, Kind: queue.KindConflict, Code: queue.CodePreconditionFailed, Field: "up_to",
			Message: "the dead letters were counted in another topic or subscription, or before a purge or seek; count them again",
		}
	}
	r.Epoch, r.Ends = min(r.Epoch, l.Epoch), l.Ends
	return nil
}

// endsAlike reports whether the rest of a running redrive ends where a new one would.
func endsAlike(running, next *record.Redrive) bool {
	for segment, end := range running.Ends {
		if next.Ends[segment] != end {
			return false
		}
	}
	return running.Epoch == next.Epoch
}
