package diagnose

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// HoldProblems returns the problem of a copy that holds back its deliveries, or nothing. Only a caller without a scope learns the
// names of the storage.
func (s *Service) HoldProblems(ctx context.Context, scope record.Scope) []wire.Problem {
	ctx, cancel := context.WithTimeout(ctx, gateTimeout)
	defer cancel()
	verdict, _ := s.Triggers.Hold.Verdict(ctx) // a store that fails has other problems
	if !verdict.Holds() {
		return nil
	}
	const effect = "Triggers, SNS deliveries and outboxes are held back, because "
	p := wire.Problem{
		Code: wire.ProblemDeliveriesHeld, Severity: wire.SeverityWarning, Cause: effect + verdict.Reason + ".", Command: verdict.Command,
		Action: "Their messages wait. To use the copy, pause or change each trigger that must not call the targets of the original, " +
			"give its servers no outbox of the original, and resume it with the command as shown.",
	}
	if scope != "" {
		p.Cause, p.Action, p.Command = effect+"this deployment is a copy.", "Tell the operator of the deployment.", ""
	}
	return []wire.Problem{p}
}
