package produce

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Validate returns the error with which a topic would reject a message for its content. It makes no store call.
func (s *Service) Validate(topic *catalog.Map, m *Message) error {
	_, _, err := s.newValidator(topic).validateMessage(m, new(batch.Record))
	return err
}

// ValidateStrictly is like Validate, but also rejects a message that would get any warning except the accepted ones. It is for
// callers whose clients cannot see a warning, or could not undo its cause.
func (s *Service) ValidateStrictly(topic *catalog.Map, m *Message, accepted ...Warning) error {
	p := s.newValidator(topic)
	var rec batch.Record
	t, warnings, err := p.validateMessage(m, &rec)
	if err != nil {
		return err
	}
	p.results = make([]messageResult, 1)
	p.accept(0, t, warnings)
	p.setDedupID(0, &rec, nil)
	for _, w := range p.results[0].warnings {
		if !slices.Contains(accepted, w) {
			return p.errorOf(w, m)
		}
	}
	return nil
}

func (s *Service) newValidator(topic *catalog.Map) planner {
	params := planParams{created: s.Clock.Millis(), times: topic.Topic.Config.Times()}
	return planner{attempt: &attempt{Service: s, topic: topic}, plan: &plan{planParams: params}}
}

// errorOf returns the error that rejects m instead of a warning.
func (p planner) errorOf(w Warning, m *Message) error {
	switch w {
	case WarnDelayIgnored:
		return queue.Invalid(fieldDelay, nil, needsDelays)
	case WarnExpiresBeforeVisible:
		return p.errExpiresFirst(m)
	case WarnDedupIgnored:
		return queue.Invalid("dedup_id", nil, "needs a topic with a dedup_window (spillway topic update TOPIC --dedup-window DURATION)")
	}
	return queue.Invalid("message", nil, "would be stored with the warning %s", w)
}
