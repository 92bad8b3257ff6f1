package backlogcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// pendingAction describes a subcommand of pending that changes messages.
type pendingAction struct {
	// name is the subcommand, action its name in the API, and done its past participle.
	name, action, done string
	short, long        string
	// consequence is set if the action takes messages out of the subscription, so that --all needs a confirmation.
	consequence string
}

const inFlightNote = "\nA consumer that holds one of the messages keeps working on it, while the next message of its key can already start."

// PendingCommand returns `spillway pending`.
func PendingCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "pending", Short: "List, retry or remove messages that are in flight or waiting for a retry"})
	c.AddCommand(pendingList(env), pendingShow(env))
	for _, action := range []pendingAction{{
		name: "release", action: wire.ActionRelease, done: "released",
		short: "End the claims on messages in flight, so that they can be claimed at once",
		long:  "Use it when a consumer has died, or to run a stuck job of an asynchronous trigger again.\nIf the consumer or job is still running, the messages may be processed twice.",
	}, {
		name: "retry", action: wire.ActionRetry, done: "retried",
		short: "End the backoff of messages that wait for a retry",
		long:  "Use it after you have fixed the cause of the failures. A consumer still has to claim the messages.",
	}, {
		name: "skip", action: wire.ActionSkip, done: "skipped",
		short:       "Finish messages without processing them",
		long:        "The messages count as acknowledged in this subscription. The topic and its other subscriptions keep them.\nIn a job queue, they are cancelled instead." + inFlightNote,
		consequence: "they will not be delivered to it again",
	}, {
		name: "dead-letter", action: wire.ActionDeadLetter, done: "dead-lettered",
		short:       "Move messages to the subscription's dead-letter topic",
		long:        `The subscription must have a dead-letter topic. "spillway redrive" sends the messages back.` + inFlightNote,
		consequence: "they will move to its dead-letter topic",
	}} {
		c.AddCommand(pendingChange(env, &action))
	}
	return c
}

const stateUsage = "only messages in this `state`: in-flight, or waiting (for a retry)"

// parseState converts --state to the API's spelling, which it also accepts.
func parseState(c *cobra.Command, text string) (string, error) {
	state := strings.ReplaceAll(text, "-", "_")
	if c.Flags().Changed("state") && state != wire.PendingInFlight && state != wire.PendingWaiting {
		return "", exit.Usagef("--state: %q is neither in-flight nor waiting", text)
	}
	return state, nil
}

// shownReason is the number of characters of a failure reason that a list shows.
const shownReason = 80

func pendingList(env *app.Env) *cobra.Command {
	var stateFlag string
	limit := 100
	var c *cobra.Command
	c = env.APICommand("list TOPIC SUBSCRIPTION", "List the messages that are in flight or waiting for a retry",
		func(_ context.Context, s *app.Connection, args []string) error {
			if limit < 1 {
				return exit.Usagef("--max: must be at least 1")
			}
			state, err := parseState(c, stateFlag)
			if err != nil {
				return err
			}
			ctx := c.Context() // see peek
			list, err := app.Collect(s.Client.ListPending(ctx, args[0], args[1], state), limit+1)
			if err != nil {
				return err
			}
			if len(list) > limit {
				list = list[:limit]
				defer env.Notify("there are more than %s; raise --max to see them", render.MessageCount(uint64(limit)))
			}
			maxDeliveries := 0
			if !s.JSON && len(list) > 0 {
				// The list is still useful if the subscription's status cannot be read.
				if sub, err := s.Client.GetSubscription(ctx, args[0], args[1]); err == nil {
					maxDeliveries = render.ValueOf(sub.Config.MaxDeliveries)
				}
			}
			return printWithJobs(s, list, []string{"ID", "KEY", "STATE", "ATTEMPTS", "UNTIL", "CONSUMER", "IN FLIGHT", "REASON"},
				func(m *wire.PendingMessage) string { return m.JobID },
				func(m *wire.PendingMessage) []any {
					until := cmp.Or(m.ClaimExpiresAt, m.NextAttemptAt)
					shown := strings.ReplaceAll(m.State, "_", "-")
					switch {
					case render.ReadyAgain(m, maxDeliveries):
						shown = wire.PendingReady
					case m.Overdue:
						shown = "overdue"
					case m.Behind != "":
						shown = "behind:" + m.Behind
					}
					return []any{
						m.ID, render.KeyCell(render.PendingKey(m)), shown, m.Attempts, until, m.Consumer, render.InFlightFor(m.InFlightFor),
						render.Shorten(m.Reason, shownReason),
					}
				})
		})
	c.Long = c.Short + ".\n\nUNTIL is when the claim on a message in flight expires, or when a waiting message can be claimed again.\n" +
		"From then on a failed message is shown as ready, but --state waiting still selects it.\n" +
		"Two states are also in flight: the handler of an overdue message has ignored its timeout, and a message behind:ID\n" +
		"has not started, because it waits in its consumer for that earlier message of its key.\n" +
		"IN FLIGHT is how long consumers have held the message at least, not counting failed deliveries.\n" +
		"JOB is the ID that a job's submit returned, if a delay or a retry has given its message another.\n" +
		"For the jobs of an asynchronous trigger, IN FLIGHT is the job's age, and UNTIL is its deadline."
	c.Example = "  spillway pending list orders billing --state waiting"
	c.Flags().StringVar(&stateFlag, "state", "", stateUsage)
	c.Flags().IntVar(&limit, "max", limit, "maximum number of messages to show")
	return c
}

// printWithJobs is app.PrintList, but adds the column JOB after the first if any entry has a job's ID.
func printWithJobs[T any](s *app.Connection, list []T, columns []string, jobID func(T) string, row func(T) []any) error {
	if !slices.ContainsFunc(list, func(entry T) bool { return jobID(entry) != "" }) {
		return app.PrintList(s, list, columns, row)
	}
	return app.PrintList(s, list, slices.Insert(columns, 1, "JOB"), func(entry T) []any { return slices.Insert(row(entry), 1, any(jobID(entry))) })
}

func pendingChange(env *app.Env, action *pendingAction) *cobra.Command {
	req := wire.PendingRequest{Action: action.action}
	var stateFlag string
	var yes bool
	var c *cobra.Command
	use := action.name + " TOPIC SUBSCRIPTION [ID]..."
	c = env.ConnectedCommand(use, action.short, func(ctx context.Context, s *app.Connection, args []string) (err error) {
		if req.IDs, err = selectedIDs(args[2:], req.All); err != nil {
			return err
		}
		if req.State, err = parseState(c, stateFlag); err != nil {
			return err
		}
		if req.All && action.consequence != "" && !yes && !req.DryRun {
			// Only the counted messages are changed, and none that a consumer claims while the question is open.
			if req.IDs, err = confirmPending(ctx, env, s, args, action, req.State); err != nil {
				return err
			}
			if len(req.IDs) == 0 {
				return printPendingResult(env, s, args, action, &req, &wire.PendingResult{})
			}
		}
		result, err := changePending(ctx, env, s, args, req)
		if err != nil {
			if !req.DryRun && (result.Changed > 0 || errors.Is(err, client.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded)) {
				env.Notify("some messages may have been %s; check before you retry: %s", action.done, render.CommandOn("pending list", args[0], args[1]))
			}
			return err
		}
		if req.All && result.Changed == 0 && action.action == wire.ActionRetry {
			defer explainNoRetry(ctx, env, s, args[0], args[1])
		}
		return printPendingResult(env, s, args, action, &req, result)
	})
	c.Long = action.short + ".\n\n" + action.long
	c.Example = fmt.Sprintf(`  spillway pending %s orders billing 0123456789abcdef-7
  spillway pending %[1]s orders billing --all`, action.name)
	fs := c.Flags()
	fs.BoolVar(&req.All, "all", false, "select all messages to which the action applies, instead of IDs")
	fs.StringVar(&stateFlag, "state", "", stateUsage)
	fs.BoolVar(&req.DryRun, "dry-run", false, "count the messages, and change nothing")
	if action.consequence != "" {
		fs.BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation of --all")
	}
	if action.action == wire.ActionDeadLetter {
		fs.StringVar(&req.Reason, "reason", "", "`text` to record as the reason of the dead letters")
	}
	return c
}

// explainNoRetry says why retry --all found no backoff to end. The command has succeeded even if the status cannot be read.
func explainNoRetry(ctx context.Context, env *app.Env, s *app.Connection, topic, name string) {
	_ = s.WithTimeout(ctx, func(ctx context.Context) error {
		sub, err := s.Client.GetSubscription(ctx, topic, name)
		if err == nil && sub.Status != nil {
			env.Notify("%s", noRetryReason(sub, time.Now()))
		}
		return err
	})
}

func noRetryReason(sub *client.Subscription, now time.Time) string {
	st, status := sub.Status, render.CommandOn("status", sub.Topic, sub.Name)
	const none = "no message is in a backoff"
	switch {
	case st.Ready == 0 && st.Delayed > 0:
		return "the waiting messages cannot be retried now; to see why: " + status
	case st.Ready == 0:
		return none
	}
	due := none + "; " + render.MessageCount(st.Ready) + " can already be delivered"
	if st.Trigger != nil && st.Trigger.RetryAt.Millis().Time().After(now) {
		return due + ", but the trigger's target has failed, and its next attempt is " +
			render.RelativeTime(now.Sub(st.Trigger.RetryAt.Millis().Time()))
	}
	return due + "; for details: " + status
}

// selectedIDs validates the ID arguments before anything is changed, and removes duplicates.
func selectedIDs(ids []string, all bool) ([]string, error) {
	if all == (len(ids) > 0) {
		return nil, exit.Usagef("specify either message IDs or --all")
	}
	for _, id := range ids {
		if !app.IsJobID(id) {
			return nil, exit.Usagef("%q is not a message ID, as printed by spillway pending list, or the ID of a job", id)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(ids))), nil
}

// confirmPending returns the IDs of the messages in a state, and asks for confirmation unless there are none.
func confirmPending(
	ctx context.Context, env *app.Env, s *app.Connection, args []string, action *pendingAction, state string,
) (ids []string, _ error) {
	for m, err := range s.Client.ListPending(ctx, args[0], args[1], state) {
		if err != nil {
			return nil, err
		}
		ids = append(ids, m.ID)
	}
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	if len(ids) == 0 {
		return nil, nil
	}
	effect := fmt.Sprintf("%s %s of %s: %s", action.name, render.MessageCount(uint64(len(ids))), render.Subject(args[0], args[1]),
		action.consequence)
	return ids, env.Confirm(ctx, effect)
}

// changePending sends req in as many requests as it takes. After an error, the result covers the earlier requests.
func changePending(
	ctx context.Context, env *app.Env, s *app.Connection, args []string, req wire.PendingRequest,
) (*wire.PendingResult, error) {
	total, ids := &wire.PendingResult{}, req.IDs
	req.All = req.All && len(ids) == 0
	for {
		n := min(len(ids), wire.MaxPendingIDs)
		req.IDs, ids = ids[:n], ids[n:]
		err := env.Request(ctx, s, func(context.Context) error { // --timeout applies to each request, not to all of --all
			result, err := s.Client.ChangePending(ctx, args[0], args[1], req)
			total.Changed += result.Changed
			total.Unchanged, req.Cursor = append(total.Unchanged, result.Unchanged...), result.NextCursor
			return err
		})
		if err != nil || len(ids) == 0 {
			return total, err
		}
	}
}

// printPendingResult prints the number of changed messages, and fails if the action did not apply to one of the IDs.
func printPendingResult(env *app.Env,
	s *app.Connection, args []string, action *pendingAction, req *wire.PendingRequest, r *wire.PendingResult,
) error {
	verb := action.done
	if req.DryRun {
		verb = "would " + action.name
	}
	if err := s.PrintLine(r, "%s %s of %s", verb, render.MessageCount(r.Changed), render.Subject(args[0], args[1])); err != nil {
		return err
	}
	if len(r.Unchanged) == 0 || req.All { // consumers may have finished some of all messages in the meantime
		return nil
	}
	failures := env.Reporter("message", "")
	for _, m := range r.Unchanged {
		failures.Failed(render.Printable(m.ID), errors.New(m.Reason))
	}
	failures.End()
	return &exit.PartialError{Failed: uint64(len(r.Unchanged)), Total: uint64(len(req.IDs)), What: action.done}
}
