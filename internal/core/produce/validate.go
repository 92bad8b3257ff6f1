package produce

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Validate returns the error with which a Prepared batch would reject a message for its content. It makes no store call.
func (s *Service) Validate(topic *catalog.Map, m *Message) error {
	_, _, err := s.newValidator(topic, request{accepted: true}).validateMessage(m, new(batch.Record))
	return err
}

// ValidateSend is like Validate, but returns the error of Produce. It is for an application's new message.
func (s *Service) ValidateSend(topic *catalog.Map, m *Message) error {
	_, _, err := s.newValidator(topic, request{}).validateMessage(m, new(batch.Record))
	return err
}

// Validate returns the error with which References would reject the message of ref, whose body has yet to be uploaded.
func (u Uploader) Validate(ctx context.Context, ref *Reference) error {
	if u.owner != "" {
		return queue.Invalid("message", nil, "does not apply to the upload of a result")
	}
	topic, err := u.open(ctx)
	if err != nil {
		return err
	}
	p := u.s.newValidator(topic, request{})
	if _, _, err := p.validateUpload(ref, "", new(batch.Record)); !p.hasRefusals {
		return err
	}
	if topic, err = u.s.Catalog.Refresh(ctx, topic); err != nil {
		return err
	}
	_, _, err = u.s.newValidator(topic, request{}).validateUpload(ref, "", new(batch.Record))
	return err
}

func (s *Service) newValidator(topic *catalog.Map, req request) planner {
	params := planParams{created: s.Clock.Millis(), times: topic.Times()}
	return planner{attempt: &attempt{Service: s, req: req, topic: topic}, plan: &plan{planParams: params}}
}
