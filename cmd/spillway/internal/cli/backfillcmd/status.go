package backfillcmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/backfill"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func statusCommand(env *app.Env) *cobra.Command {
	var wait bool
	var progress app.ProgressFlags
	c := backfillCommand(env, "status NAME", "Show the progress of a backfill, or wait for its end",
		func(ctx context.Context, s *session, _ []string) error {
			status, err := s.readStatus(ctx)
			if err != nil {
				return err
			}
			switch status.State {
			case wire.JobQueueSending:
				env.Notify("the jobs are not all sent; if the command that sends them has stopped, run it again")
			case wire.JobQueueCancelling:
				env.Notify("if the cancellation was interrupted, repeat it: %s", commandOn("cancel", s.Name))
			case wire.JobQueueRemoving:
				env.Notify("if the removal was interrupted, repeat it: %s", commandOn("remove", s.Name))
			case wire.JobQueueSubscriptionDeleted:
				if !wait { // waiting fails with this error
					env.Notify("%v", s.SubscriptionDeletedError())
				}
			}
			if wait {
				return s.waitAndReport(ctx, &progress, status)
			}
			return s.conn.PrintResult(s.conn.Out, status, func() string { return statusText(status) })
		})
	c.Long = c.Short + `.

With --wait, the exit code is 0 if all jobs have succeeded, and 6 if some have failed, or were cancelled or removed.`
	c.Flags().BoolVar(&wait, "wait", false, "show the progress and the time left until the backfill ends")
	progress.Register(c)
	app.OnlyWith(c, "wait", "progress", "no-progress")
	return c
}

// statusText describes a backfill.
func statusText(s *backfill.Status) string {
	rows := [][2]any{{"name", s.Name}, {"state", s.State}}
	if s.RetryOf != "" {
		rows = append(rows, [2]any{"retry of", s.RetryOf})
	}
	for _, retry := range s.Retries {
		rows = append(rows, [2]any{"retried as", retryText(retry)})
	}
	if len(s.Retries) > 0 && s.Failures != nil {
		rows = append(rows, [2]any{"still failed", units.Group(s.Failures.Jobs)})
	}
	rows = append(rows, render.PaceRows(s.Pace)...)
	text := render.RowsText(append(rows, [][2]any{
		{"jobs", units.Group(s.Jobs)},
		{"not sent", units.Group(s.NotSent)},
		{"waiting", render.AtLeast(units.Group(s.Waiting), s.WaitingMore)},
		{"running", units.Group(s.Running)},
		{"succeeded", units.Group(s.Succeeded)},
		{"failed", units.Group(s.DeadLettered)},
		{"cancelled", units.Group(s.Cancelled)},
		{"removed", units.Group(s.Removed)},
		{"created", render.TimeAndAge(s.CreatedAt)},
		{"ended", render.TimeAndAge(s.EndedAt)},
		{"result topic", s.ResultTopic},
		{"dead letter topic", s.DeadLetterTopic},
		{"completion topic", s.CompletionTopic},
	}...))
	for i := range s.Problems {
		text += "\n" + render.ProblemSection(&s.Problems[i], "")
	}
	return text
}

func retryText(retry wire.BackfillRetry) string {
	return fmt.Sprintf("%s (%s, %s of %s succeeded)", retry.Name, retry.State, units.Group(retry.Succeeded), render.Plural(retry.Jobs, "job"))
}

func listCommand(env *app.Env) *cobra.Command {
	return env.ConnectedCommand("list [PREFIX]", "List the backfills, or those whose names begin with PREFIX",
		func(ctx context.Context, conn *app.Connection, args []string) error {
			var list []*backfill.Status
			err := env.RetryUnavailable(ctx, conn, false, func() (err error) {
				list, err = backfill.List(ctx, conn.Client, strings.Join(args, ""))
				return err
			})
			if err != nil {
				return err
			}
			return app.PrintList(conn, list, []string{"NAME", "STATE", "JOBS", "SUCCEEDED", "FAILED", "REMOVED", "CANCELLED", "CREATED"}, func(s *backfill.Status) []any {
				return []any{s.Name, s.State, s.Jobs, s.Succeeded, s.DeadLettered, s.Removed, s.Cancelled, s.CreatedAt}
			})
		})
}

func (s *session) waitAndReport(ctx context.Context, progress *app.ProgressFlags, status *backfill.Status) error {
	status, err := s.wait(ctx, progress, status)
	if err != nil {
		return s.explain(ctx, err)
	}
	return s.reportEnd(ctx, status)
}

const (
	// The report of the end has the shownReasons most frequent reasons among the first examinedFailures failed jobs.
	shownReasons     = 5
	examinedFailures = 10_000
)

// endReport is the report of a backfill that has ended.
type endReport struct {
	*backfill.Status
	Reasons []failureReason `json:"reasons,omitempty"`

	retryFlags string
}

type failureReason struct {
	Reason string `json:"reason"`
	Jobs   uint64 `json:"jobs"`
}

// reportEnd prints the totals and why jobs have failed. It returns the error that sets the exit code.
func (s *session) reportEnd(ctx context.Context, status *backfill.Status) error {
	report := endReport{Status: status, retryFlags: s.retryFlags}
	if status.DeadLettered > 0 {
		err := s.conn.WithTimeout(ctx, func(ctx context.Context) (err error) {
			report.Reasons, err = s.commonReasons(ctx, status)
			return err
		})
		if err != nil { // the totals are still worth printing
			s.env.Warn("could not read the failed jobs: " + exit.Line(err, s.conn.Endpoint))
		}
	}
	if err := s.conn.PrintResult(s.conn.Out, report, report.text); err != nil {
		return err
	}
	if status.Succeeded < status.Jobs {
		return &exit.SilentError{Code: exit.Partial}
	}
	return nil
}

func (s *session) commonReasons(ctx context.Context, status *backfill.Status) ([]failureReason, error) {
	counts, examined := make(map[string]uint64), 0
	for m, err := range s.LastRoundFailures(ctx, status) {
		if err != nil {
			return nil, err
		}
		reason, _ := m.Header(queue.HeaderDeadReason)
		counts[reason]++
		examined++
		if examined == examinedFailures {
			break
		}
	}
	var reasons []failureReason
	for _, reason := range slices.Sorted(maps.Keys(counts)) {
		reasons = append(reasons, failureReason{reason, counts[reason]})
	}
	slices.SortStableFunc(reasons, func(a, b failureReason) int { return cmp.Compare(b.Jobs, a.Jobs) })
	return reasons[:min(len(reasons), shownReasons)], nil
}

func (r endReport) text() string {
	text := summary(r.Status) + "\n"
	if r.DeadLettered == 0 {
		return text
	}
	others := r.DeadLettered
	for _, reason := range r.Reasons {
		text += fmt.Sprintf("  %s: %s\n", render.Plural(reason.Jobs, "job"), render.Printable(reasonText(reason.Reason)))
		others -= min(others, reason.Jobs)
	}
	if others > 0 && len(r.Reasons) > 0 {
		text += fmt.Sprintf("  and %s more\n", units.Group(others))
	}
	text += "list the failed jobs with: " + commandOn("failures", r.Name) + "\n"
	if len(r.Retries) > 0 {
		return text + "they were retried as backfill " + retryText(r.Retries[0]) + "\n"
	}
	return text + "retry them with: " + commandOn("retry"+r.retryFlags, r.Name) + "\n"
}

// summary returns the totals of a backfill that has ended, in one line.
func summary(s *backfill.Status) string {
	verb := "finished"
	if s.State == wire.JobQueueCancelled {
		verb = "was cancelled"
	}
	text := fmt.Sprintf("backfill %s %s: %s, %s succeeded, %s failed",
		s.Name, verb, render.Plural(s.Jobs, "job"), units.Group(s.Succeeded), units.Group(s.DeadLettered))
	if s.Cancelled > 0 {
		text += ", " + units.Group(s.Cancelled) + " cancelled"
	}
	if s.Removed > 0 {
		text += ", " + units.Group(s.Removed) + " removed"
	}
	if s.NotSent > 0 {
		text += ", " + units.Group(s.NotSent) + " not sent"
	}
	return text
}
