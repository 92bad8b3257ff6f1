package result

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Validate returns the error with which the result topic would reject an inline result, whose Job must be set. It returns nil if
// that topic cannot be opened, which Ack then reports.
func (s *Service) Validate(ctx context.Context, source *catalog.Map, sub *record.Subscription, r *Result) error {
	target, err := s.open(ctx, source, sub)
	if err != nil {
		return nil //nolint:nilerr // see above
	}
	message := r.message(source, sub)
	return s.Produce.Validate(target, &message)
}
