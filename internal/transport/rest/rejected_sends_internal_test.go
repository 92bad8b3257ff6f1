package rest

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestRejectedMessagesAreLoggedOnceAMinute(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	limits := newLogLimits(func() time.Time { return now })
	for i, step := range []struct {
		after time.Duration
		topic string
		code  queue.Code
		want  bool
	}{
		{0, "a", queue.CodeTooLarge, true},
		{time.Second, "a", queue.CodeTooLarge, false},
		{0, "b", queue.CodeTooLarge, true},
		{0, "a", queue.CodeInvalidArgument, true},
		{time.Minute, "a", queue.CodeTooLarge, true},
	} {
		now = now.Add(step.after)
		send := sendOutcome{topic: step.topic}
		send.reject(step.code, 2)
		if got := limits.hasNewRejection(&send); got != step.want {
			t.Errorf("step %d: got %v, want %v", i, got, step.want)
		}
		if got, want := fmt.Sprint(send.logAttrs()), fmt.Sprintf("[topic=%s rejected.%s=2]", step.topic, step.code); got != want {
			t.Errorf("step %d: got %s, want %s", i, got, want)
		}
	}
}
