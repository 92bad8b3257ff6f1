package topiccmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TriggerCommand returns `spillway trigger`.
func TriggerCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "trigger", Aliases: []string{"triggers"}, Short: "Manage triggers, which push messages to a function, webhook, command or topic"})
	c.AddCommand(triggerAdd(env), triggerList(env), triggerShow(env), triggerRemove(env))
	return c
}

func triggerAdd(env *app.Env) *cobra.Command {
	var f resourceflag.Trigger
	c := env.APICommand("add TOPIC SUBSCRIPTION", "Add a trigger to a subscription, or replace its trigger",
		func(ctx context.Context, s *app.Connection, args []string) error {
			if f.OnlyConcurrency() {
				return setSNSConcurrency(ctx, s, args, &f)
			}
			config, err := f.Config(env.FlagEnvironment())
			if err != nil {
				return err
			}
			t, err := f.Set(ctx, s.Client, args[0], args[1], config)
			if config.Forward != nil && errors.Is(err, client.ErrSubscriptionNotFound) {
				t, err = subscribeAndForward(ctx, env, s.Client, args[0], args[1], config)
			}
			if err != nil {
				return f.FlagError(err)
			}
			verb, limit := "calls", ""
			switch {
			case t.Forward != nil:
				verb = "forwards to"
			case t.Mode == client.TriggerAsync:
				verb = "hands jobs of up to " + render.Seconds(&t.JobTimeout) + " to"
			case t.Webhook != nil:
				limit = ", repeats a call that takes longer than " + render.Seconds(&t.Timeout) + " (--call-timeout)"
			}
			return s.PrintLine(t, "the trigger of %s %s %s%s, and is %s",
				render.Subject(args...), verb, render.Printable(triggerTarget(t)), limit, triggerState(&t.Health, t.Paused, t.Suspended))
		})
	c.Aliases = []string{"create", "set"}
	c.Long = c.Short + `.

Retries, dead letters, ordering, filter and pause are settings of the subscription. If the server is not allowed to
invoke the function, the error shows the command that grants the permission.

With --mode async, the trigger hands each message over as a job and does not wait for it. The target must settle the job
within --job-timeout, as the SDKs' handlers and "spillway job" do. --concurrency then limits the unsettled jobs.

--forward needs a subscription that is ordered by key, and creates it if it does not exist. The new subscription starts
at the earliest message. To forward only new messages, create it first with --ordering key --start latest.

For an SNS subscription, pass only --concurrency. Its other settings stay the same.`
	c.Example = `  spillway trigger add orders billing --function my-fn --batch 100
  spillway trigger add orders mail --webhook https://example.com/hook --secret-file hook.secret
  spillway trigger add videos encode --function encode --mode async --job-timeout 2h --concurrency 500
  spillway trigger add orders copy --forward archive`
	f.Register(c.Flags())
	c.PreRun = func(c *cobra.Command, _ []string) {
		if c.Flags().Changed("timeout") && !c.Flags().Changed("call-timeout") {
			env.Notify("--timeout applies only to this command; use --call-timeout for the trigger's calls")
		}
	}
	return c
}

func setSNSConcurrency(ctx context.Context, s *app.Connection, args []string, f *resourceflag.Trigger) error {
	if err := f.ValidateConcurrency(); err != nil {
		return err
	}
	t, err := s.Client.SetTrigger(ctx, args[0], args[1], f.TriggerConfig)
	if err != nil {
		return f.FlagError(err)
	}
	note := ""
	if t.Concurrency < f.Concurrency {
		note = ", because the throttle of its DeliveryPolicy allows no more"
	}
	return s.PrintLine(t, "the concurrency of %s is %d%s", render.Subject(args...), t.Concurrency, note)
}

func triggerShow(env *app.Env) *cobra.Command {
	return env.APICommand("show TOPIC SUBSCRIPTION", "Show the settings and health of a trigger",
		func(ctx context.Context, s *app.Connection, args []string) error {
			t, err := s.Client.GetTrigger(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			return printTrigger(s, t)
		})
}

func triggerRemove(env *app.Env) *cobra.Command {
	c := env.APICommand("remove TOPIC SUBSCRIPTION", "Remove a trigger, but not its subscription",
		func(ctx context.Context, s *app.Connection, args []string) error {
			return env.NotifyOnSuccess(s.Client.DeleteTrigger(ctx, args[0], args[1]), "removed the trigger of subscription %s of topic %s",
				args[1], args[0])
		})
	c.Aliases = []string{"delete", "rm"}
	return c
}

func triggerList(env *app.Env) *cobra.Command {
	return env.APICommand("list [TOPIC]", "List triggers with their health", func(ctx context.Context, s *app.Connection, args []string) error {
		all, err := ListTriggers(ctx, s.Client, args)
		if err != nil {
			return err
		}
		if !s.JSON {
			defer notifyOfHealth(env, all)
		}
		return app.PrintList(s, all, []string{"TOPIC", "SUBSCRIPTION", "TARGET", "STATE", "LAG", "LAST SUCCESS"}, func(t *client.Trigger) []any {
			target := triggerTarget(t)
			if t.Mode == client.TriggerAsync { // scripts depend on the columns
				target += " (async, job timeout " + render.Seconds(&t.JobTimeout) + ")"
			}
			return []any{t.Topic, t.Subscription, target, triggerState(&t.Health, t.Paused, t.Suspended), render.Seconds(&t.Health.Lag), t.Health.LastSuccessAt}
		})
	})
}

// ListTriggers lists the triggers of the topic named[0], or of all topics if named is empty.
func ListTriggers(ctx context.Context, c *client.Client, named []string) ([]*client.Trigger, error) {
	if len(named) > 0 {
		return app.Collect(c.ListTriggers(ctx, named[0]), 0)
	}
	all := []*client.Trigger{}
	for topic, err := range c.ListTopics(ctx, "") {
		var ofTopic []*client.Trigger
		if err == nil && topic.Link == nil {
			ofTopic, err = app.Collect(c.ListTriggers(ctx, topic.Name), 0)
		}
		if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
			return nil, err
		}
		all = append(all, ofTopic...)
	}
	return all, nil
}

func triggerTarget(t *client.Trigger) string {
	switch {
	case t.SNS != nil:
		return render.SubscriberText(t.SNS)
	case t.Lambda != "":
		return "function " + t.Lambda
	case t.Forward != nil:
		return "topic " + t.Forward.Topic
	case t.Webhook != nil:
		return "webhook " + t.Webhook.URL
	}
	return "command " + t.Command
}

func triggerState(h *client.TriggerHealth, paused, suspended bool) string {
	switch {
	case suspended:
		return "suspended"
	case paused:
		return "paused"
	case h.Failures > 0, h.DestinationError != "":
		return "failing"
	}
	return "active"
}

func printTrigger(s *app.Connection, t *client.Trigger) error {
	rows := [][2]any{
		{"topic", t.Topic},
		{"subscription", t.Subscription},
		{"target", triggerTarget(t)},
		{"batch", t.BatchSize},
		{"window", render.Seconds(&t.Window)},
		{"concurrency", t.Concurrency},
		{"call timeout", render.Seconds(&t.Timeout)},
		{"max hops", t.MaxHops},
	}
	if t.Mode == queue.TriggerAsync {
		rows = append(rows, asyncRows(t.JobTimeout)...)
	}
	if t.Result {
		rows = append(rows, [2]any{"result", "standard output"})
	}
	if t.SNS != nil {
		rows = append(rows, [2]any{"dead letter queue", t.SNS.DeadLetterQueue})
	}
	return s.Print(t, append(rows, healthRows(&t.Health, t.Paused, t.Suspended)...))
}

func asyncRows(jobTimeout float64) [][2]any {
	return [][2]any{{"mode", string(queue.TriggerAsync)}, {"job timeout", render.Seconds(&jobTimeout)}}
}

func healthRows(h *client.TriggerHealth, paused, suspended bool) [][2]any {
	if h == nil {
		return nil
	}
	rows := [][2]any{{"trigger", triggerState(h, paused, suspended)}, {"lag", render.Seconds(&h.Lag)}}
	if jobs := h.Jobs; jobs != nil {
		rows = append(rows, [][2]any{
			{"running jobs", fmt.Sprintf("%d of at most %d", jobs.Running, jobs.Concurrency)}, {"last accepted job", h.LastSuccessAt},
		}...)
	} else {
		rows = append(rows, [2]any{"last success", h.LastSuccessAt})
	}
	if text := destinationErrors(h); text != "" {
		rows = append(rows, [2]any{"error", text})
	}
	if h.LastError != "" {
		rows = append(rows, [2]any{"last error", h.LastErrorAt.String() + " " + h.LastError}, [2]any{"failures in a row", h.Failures})
	}
	if h.Dropped > 0 {
		rows = append(rows, [2]any{"dropped", h.Dropped}, [2]any{"last drop", h.LastDropAt.String() + " " + h.LastDropReason})
	}
	if h.Duplicates > 0 {
		rows = append(rows, [2]any{"duplicates suppressed", h.Duplicates})
	}
	if h.RetryAt != 0 {
		rows = append(rows, [2]any{"next call", h.RetryAt})
	}
	return rows
}

// destinationErrors says why a trigger's destinations accept no messages, or returns "" if they do.
func destinationErrors(h *client.TriggerHealth) string {
	if h.DestinationError != "" && h.DeadLetterQueueError != "" {
		return h.DestinationError + ", and " + h.DeadLetterQueueError
	}
	return cmp.Or(h.DestinationError, h.DeadLetterQueueError)
}

// notifyOfHealth reports unusable destinations and dropped messages, for which the table has no column.
func notifyOfHealth(env *app.Env, all []*wire.Trigger) {
	for _, t := range all {
		name := render.Printable(render.WithEndpoint(t.Subscription, t.SNS))
		if text := destinationErrors(&t.Health); text != "" {
			env.Notify("%s of %s: %s", name, t.Topic, render.Printable(text))
		}
		if h := &t.Health; h.Dropped > 0 {
			env.Notify("%s of %s has dropped %s, most recently at %s: %s",
				name, t.Topic, render.Plural(h.Dropped, "message"), h.LastDropAt, render.Printable(h.LastDropReason))
		}
	}
}
