package cursors_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestInterruptionsAreCountedInAValidReason(t *testing.T) {
	long := strings.Repeat("é", 110) + "; the target may have crashed"
	for _, failure := range []string{"", "failed", queue.ReasonInterrupted + " of mine", long} {
		reason := failure
		for n := range 120 {
			if got := cursors.Interruptions(reason); got != n {
				t.Fatalf("%q has %d interruptions, want %d", reason, got, n)
			}
			reason = cursors.Interrupted(reason)
			if err := cursors.ValidateReason(reason); err != nil {
				t.Fatal(err)
			}
		}
		got := cursors.LastFailure(reason)
		if shortened := failure == long && strings.HasPrefix(got, "éé") && strings.HasSuffix(got, "; the target may have crashed"); got != failure && !shortened {
			t.Errorf("the last failure is %q, want %q", got, failure)
		}
	}
}
