package diagnose

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/features/schedule"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ScheduleProblem returns the problem of a failing schedule.
func ScheduleProblem(f schedule.Failure, topicName string) wire.Problem {
	return wire.Problem{
		Code: wire.ProblemScheduleFailing, Severity: wire.SeverityError,
		Cause:   fmt.Sprintf("The schedule %s skips its occurrences, because the topic rejects them (%s).", f.Name, f.Reason),
		Action:  "Read the schedule's last error. Then change its message or the topic's settings, or delete the schedule.",
		Command: commandLine("schedule show", []string{topicName, f.Name}),
	}
}
