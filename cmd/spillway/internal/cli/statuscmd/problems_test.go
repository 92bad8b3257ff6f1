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

func TestRepeatedProblemIsListedOnce(t *testing.T) {
	schedule := wire.Problem{Code: wire.ProblemScheduleFailing, Severity: wire.SeverityError}
	problems := []wire.Problem{schedule, {Code: wire.ProblemGroupBehind, Severity: wire.SeverityError}, schedule}
	if cell := overviewCells(wire.OverviewRow{Problems: problems})[2]; cell != "schedule_failing,group_behind" {
		t.Errorf("got the cell %q", cell)
	}
}
