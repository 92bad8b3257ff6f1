package statuscmd

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// HealthCheck collects what status has shown, to derive the exit code of --fail-on.
type HealthCheck struct {
	// severity is the value of --fail-on.
	severity string
	// failed is set if a problem has at least that severity, and incomplete if a subscription has no recent status.
	failed, incomplete bool
}

// AddFailOn adds --fail-on to a command that reports its findings to check.
func AddFailOn(env *app.Env, c *cobra.Command, check *HealthCheck) {
	c.Flags().StringVar(&check.severity, "fail-on", "", "exit with 7 if there is a problem of at least this `severity`: warning or error")
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if !c.Flags().Changed("fail-on") {
			return run(c, args)
		}
		if check.severity != wire.SeverityWarning && check.severity != wire.SeverityError {
			return exit.Usagef("--fail-on: %q is neither warning nor error", check.severity)
		}
		switch err := run(c, args); {
		case check.failed: // also if the reader of the output has gone, which would otherwise be a success
			return &exit.SilentError{Code: exit.Problems}
		case err == nil && check.incomplete:
			env.Notify("some subscriptions have no recent status, so they may have problems")
			return &exit.SilentError{Code: exit.Unavailable}
		default:
			return err
		}
	}
}

// checkDisk adds the problems of the server's disk, which concern every topic, to the --fail-on check of one topic.
func checkDisk(ctx context.Context, env *app.Env, s *app.Connection, check *HealthCheck) {
	if check.severity == "" {
		return
	}
	overview, err := s.Client.Overview(ctx, client.OverviewOptions{Limit: 1})
	if err != nil {
		return // the check must keep working with a token that may read only the topic
	}
	problems := slices.DeleteFunc(overview.Problems, func(p wire.Problem) bool {
		return p.Code != wire.ProblemDiskFull && p.Code != wire.ProblemDiskNearlyFull
	})
	check.AddProblems(problems)
	notifyOfServerProblems(env, problems)
}

// addOverview adds the rows of an overview. o is nil if it could not be read.
func (h *HealthCheck) addOverview(o *wire.Overview) {
	h.incomplete = o == nil || !isCurrent(&o.Totals)
	if o == nil {
		return
	}
	h.AddProblems(o.Problems)
	for _, row := range o.Rows {
		h.AddProblems(row.Problems)
		if row.Error != nil {
			h.incomplete = true
		}
	}
}

func (h *HealthCheck) addSubscription(sub *client.Subscription) {
	if sub.Status == nil {
		h.incomplete = true
		return
	}
	h.AddProblems(sub.Status.Problems)
}

// AddProblems fails the check if a problem has at least the severity of --fail-on.
func (h *HealthCheck) AddProblems(problems []wire.Problem) {
	for _, p := range problems {
		if p.Harmful() && (h.severity == wire.SeverityWarning || p.Severity != wire.SeverityWarning) {
			h.failed = true
		}
	}
}
