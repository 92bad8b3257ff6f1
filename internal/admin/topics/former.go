package topics

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// recordFormerTopic returns the op that lets a name settle the receipts of the topic to which it is about to stop leading. own is that
// topic's own name. The op needs no condition, because its transaction is conditional on the name's record.
func (s *Service) recordFormerTopic(ctx context.Context, name string, id queue.TopicID, own string) (meta.Op, error) {
	stored, _, err := meta.Fetch[*record.Progress](ctx, s.meta, record.FormerTopicsKey(name))
	if err != nil && !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindCorrupt) {
		return nil, err
	}
	now := s.clock.Millis()
	former := stored.FormerTopics(now)
	if slices.ContainsFunc(former, func(t record.FormerTopic) bool { return t.ID == id && t.Name == name }) {
		own = name // a rename has left this link, and the name's holders keep the rights that they had before
	}
	return meta.Put{Record: former.With(id, own, now).Record(name), Version: meta.NewVersion(s.ids)}, nil
}
