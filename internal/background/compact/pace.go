package compact

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
)

const (
	// A pass pauses for topicPause before each topic after the first unpacedTopics. maxPauses bounds its delay to 30 s.
	unpacedTopics = 100
	topicPause    = 3 * time.Millisecond
	maxPauses     = 10_000
)

// pacer spreads a pass over thousands of topics, which would otherwise compete with requests for seconds on end.
type pacer struct{ topics int }

// pace is called before a pass makes store calls for one topic. It does not pause where the time is paid for.
func (s *Service) pace(ctx context.Context, p *pacer) {
	p.topics++
	if !s.PaidCalls && p.topics > unpacedTopics && p.topics <= unpacedTopics+maxPauses {
		_ = backoff.Sleep(ctx, topicPause) // the next store call reports a canceled context
	}
}
