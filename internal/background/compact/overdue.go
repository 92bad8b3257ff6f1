package compact

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Overdue reports whether some work has been due for longer than the given time. It costs one query.
func (s *Service) Overdue(ctx context.Context, longerThan time.Duration) (bool, error) {
	due := s.horizon(s.Clock.Millis()).Add(-longerThan)
	page, err := s.Meta.Query(ctx, meta.Range{PK: record.WorkPK(0), To: record.WorkSK(due, ""), Limit: 1, IncludeDamaged: true})
	return len(page.Items) > 0, err
}
