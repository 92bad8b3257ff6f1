package compact

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Overdue reports whether some work has been due for longer than the given time. It usually costs one query.
func (s *Service) Overdue(ctx context.Context, longerThan time.Duration) (bool, error) {
	due := s.horizon(s.Clock.Millis()).Add(-longerThan)
	overdue := meta.Range{PK: record.WorkPK(0), To: record.WorkSK(due, ""), Limit: workLimit, IncludeDamaged: true}
	for item, err := range meta.Items(ctx, s.Meta, overdue) {
		if err != nil {
			return false, err
		}
		// An earlier version moves the record of a topic that gets a retention pass in every run only once an hour.
		if work, ok := item.Record.(*record.RetentionWork); !ok || work.Due < due.Add(-time.Hour) {
			return true, nil
		}
		if indexed, err := s.Activity.Enabled(ctx); indexed || err != nil {
			return indexed, err
		}
	}
	return false, nil
}
