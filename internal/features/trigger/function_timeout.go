package trigger

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// coldStart is how long Lambda lets a function start before its timeout begins.
const coldStart = 10 * time.Second

// FunctionTimeout is the result of Hooks.ReadTimeout. The zero value means that nothing was read, and causes no warning.
type FunctionTimeout struct {
	// Timeout is the function's. If it could not be read, it is 0 and Failure says why.
	Timeout time.Duration `json:"timeout,omitempty"`
	Failure string        `json:"failure,omitempty"`
	// Denied says that the failure is a missing permission.
	Denied bool `json:"denied,omitempty"`
	// LongestCall is the longest timeout that the dispatchers allow. 0 means MaxTimeout.
	LongestCall time.Duration `json:"-"`
}

// TimeoutFor returns the timeout of a synchronous trigger whose function has the given one. Lambda does not stop a function when
// its caller gives up, so a shorter timeout would redeliver messages that were handled successfully.
func TimeoutFor(function time.Duration) time.Duration {
	return min(max(function+coldStart, defaultTimeout), MaxTimeout)
}

// fitToFunction gives a synchronous trigger without a timeout that of its function. It returns a warning if the trigger may give up
// before the function does. c is normalized, and requested is its timeout before that. current is nil for a new trigger.
func (s *Service) fitToFunction(ctx context.Context, c Config, requested time.Duration, current *record.Trigger) (_ Config, warning string) {
	derives := requested == 0 && c.Mode != queue.TriggerAsync
	if c.Function == "" || !derives && current != nil && current.TriggerConfig == c {
		return c, ""
	}
	var function FunctionTimeout
	if s.ReadTimeout != nil {
		function = s.ReadTimeout(ctx, c.Function, derives)
	}
	longest := cmp.Or(function.LongestCall, MaxTimeout)
	switch {
	case !derives:
	case function.Timeout != 0:
		c.Timeout = min(TimeoutFor(function.Timeout), longest)
	case current != nil && current.Function == c.Function && !current.IsAsync():
		c.Timeout = max(c.Timeout, current.Timeout) // a dry run or a failed read must not undo an earlier result
	case function.Failure != "":
		c.Timeout = longest // with less, a job could run beside itself
	}
	if derives && function.Failure != "" {
		return c, fmt.Sprintf("the function's timeout could not be read, so the trigger gives up on a call after %v, and then repeats it. "+
			"Set the trigger's timeout (call-timeout), or fix the cause and set the trigger again: %s", c.Timeout, function.Failure)
	}
	return c, TimeoutWarning(c, function.Timeout, longest)
}

// TimeoutWarning returns a warning if a trigger can give up before its function, and otherwise "". longest is the longest timeout
// that the trigger could have.
func TimeoutWarning(c Config, function, longest time.Duration) string {
	switch {
	case c.Mode == queue.TriggerAsync && c.JobTimeout < function:
		return fmt.Sprintf("the function may run for %v, but a job is retried after %v unless its handler extends it; raise the job timeout",
			function, c.JobTimeout)
	case c.Mode == queue.TriggerAsync, c.Timeout >= function:
		return ""
	case function > longest:
		return fmt.Sprintf("the function may run for %v, but the trigger gives up on a call after %v, and then repeats it; "+
			"a call can take at most %v, so use the mode async for longer jobs", function, c.Timeout, longest)
	}
	return fmt.Sprintf("the function may run for %v, but the trigger gives up on a call after %v, and then repeats it; "+
		"raise the trigger's timeout (call-timeout), or omit it to take the function's", function, c.Timeout)
}

func (t Trigger) withWarning(warning string) Trigger {
	t.Warning = warning
	return t
}
