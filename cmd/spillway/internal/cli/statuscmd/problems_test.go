package statuscmd

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestHeldDeadLettersAreNotLabeledNoConsumer(t *testing.T) {
	problems := []wire.Problem{{Code: wire.ProblemNoConsumer, Severity: wire.SeverityWarning, HoldsDeadLetters: true}}
	cell, text := overviewCells(wire.OverviewRow{Problems: problems})[2], render.DiagnosisText(&wire.SubscriptionStatus{Problems: problems}, 0)
	if cell != "holds_dead_letters" || !strings.HasPrefix(text, "WARNING: holds_dead_letters") {
		t.Errorf("got the cell %q and the diagnosis %q, want holds_dead_letters in both", cell, text)
	}
}
