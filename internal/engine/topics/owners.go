package topics

import (
	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// owners has the topics of segments, for the work records of those whose config the compactor has to know. Losing one costs
// nothing but a record without the topic.
type owners struct {
	*lru.Cache[queue.SegmentID, queue.TopicID]
}

const maxOwned = 20_000

func newOwners() owners {
	c, _ := lru.New[queue.SegmentID, queue.TopicID](maxOwned) // the error is of a size that is not positive
	return owners{c}
}

func (o owners) note(m *Map) {
	named := m.Topic.Config.AffectsCompactor()
	if !named && o.Len() == 0 {
		return
	}
	for _, seg := range m.Segments {
		if named {
			o.Add(seg.ID, m.ID())
		} else {
			o.Remove(seg.ID)
		}
	}
}

// TopicOf is the topic that the work records of a segment name; "" for none. No store call.
func (s *Service) TopicOf(id queue.SegmentID) queue.TopicID {
	topic, _ := s.owners.Get(id)
	return topic
}
