package schedule

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Failure describes a schedule that has skipped its last occurrence and would skip the next.
type Failure struct {
	Name string
	// Reason is "suspended" or the error code of the rejection, whose text can describe the message.
	Reason string
}

// Failures returns the failing schedules of a topic. It makes no store call for a topic that has never rejected an occurrence.
func (s *Service) Failures(ctx context.Context, m *catalog.Map) (failures []Failure, _ error) {
	if !m.Topic.IsMonitored(record.MonitoredSchedules) {
		return nil, nil
	}
	q := record.SchedulesAfter(m.ID(), "")
	q.IncludeDamaged = true
	for found, err := range meta.Records[*record.Schedule](ctx, s.Meta, q) {
		if err != nil {
			return nil, err
		}
		if found.Error == "" || found.Next == 0 {
			continue
		}
		// The stored error stays until the next occurrence, which can be long after its cause has been removed.
		switch _, rejection := s.prepareInScope(m, found, found.Next); {
		case errors.Is(rejection, errSuspended):
			failures = append(failures, Failure{found.Name, "suspended"})
		case rejection != nil:
			failures = append(failures, Failure{found.Name, string(queue.CodeOf(rejection))})
		}
	}
	return failures, nil
}
