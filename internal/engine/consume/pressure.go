package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxRefusals is how many updates of one claim may be refused without that being pressure: processes that claim from the
// same segment meet now and then.
const maxRefusals = 2

// notePressure reports a cursor that gets more updates than it can take, as producers do of a head: with more segments
// there are more cursors. Messages that wait are no pressure, however many there are.
func (s *Service) notePressure(ctx context.Context, m *topics.Map, refused int, err error) {
	if refused > maxRefusals || queue.CodeOf(err) == queue.CodeThrottled {
		s.Topics.RequestRebalance(ctx, m, true)
	}
}
