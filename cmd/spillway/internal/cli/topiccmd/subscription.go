package topiccmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// SubscriptionCommand returns `spillway subscription`.
func SubscriptionCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{
		Use: "subscription", Aliases: []string{"subscriptions", "sub"},
		Short: "Manage subscriptions, which track what a group of consumers has processed",
	})
	c.AddCommand(subscriptionCreate(env), SubscriptionListCommand(env), subscriptionShow(env),
		subscriptionUpdate(env), subscriptionDelete(env), subscriptionSeek(env), subscriptionDismiss(env))
	c.AddCommand(QueueCommands(env, "TOPIC SUBSCRIPTION", "a subscription")...)
	return c
}

func subscriptionCreate(env *app.Env) *cobra.Command {
	var f resourceflag.Subscription
	c := subscriptionChange(env, "create TOPIC NAME", "Create a subscription (idempotent)", &f,
		func(ctx context.Context, s *app.Connection, args []string, config client.SubscriptionConfig) error {
			sub, err := s.Client.CreateSubscription(ctx, args[0], args[1], config)
			if err != nil {
				return err
			}
			env.NotifyAll(resourceflag.RateLimitConsequences(client.SubscriptionConfig{}, config))
			counts := ""
			if sub.Status != nil {
				counts = "; messages: " + StatusCounts(sub.Status)
			}
			return s.PrintLine(sub, "%s is set up%s", render.Subject(args...), counts)
		})
	c.Example = "  spillway subscription create shop.orders billing --start earliest --max-deliveries 5 --dead-letter-topic shop.failed"
	f.RegisterFixed(c.Flags())
	return c
}

func subscriptionUpdate(env *app.Env) *cobra.Command {
	return app.AsUpdate(subscriptionChange(env, "update TOPIC SUBSCRIPTION",
		"Change a subscription's settings; omitted settings are left unchanged",
		new(resourceflag.Subscription), func(ctx context.Context, s *app.Connection, args []string, config client.SubscriptionConfig) error {
			var old *client.SubscriptionConfig // only the notices about limits per key and filters need it
			if config.RateLimitPerKey != nil || config.MaxInFlightPerKey != nil || config.Filter != nil {
				sub, err := s.Client.GetSubscription(ctx, args[0], args[1])
				if err != nil {
					return err
				}
				old = &sub.Config
			}
			sub, err := s.Client.UpdateSubscription(ctx, args[0], args[1], config)
			if err != nil {
				return err
			}
			env.NotifyAll(resourceflag.RateLimitConsequences(*cmp.Or(old, &sub.Config), config))
			if old != nil && resourceflag.ReplacesFilter(*old, config) {
				env.Notify("%s; to preview one: %s", resourceflag.FilterConsequence, replayPreview(sub))
			}
			return printSubscription(s, sub)
		}))
}

type changeSubscription func(ctx context.Context, s *app.Connection, args []string, config client.SubscriptionConfig) error

func subscriptionChange(env *app.Env, use, short string, f *resourceflag.Subscription, do changeSubscription) *cobra.Command {
	c := env.APICommand(use, short, func(ctx context.Context, s *app.Connection, args []string) error {
		config, err := f.Config(env.FlagEnvironment())
		if err != nil {
			return err
		}
		return do(ctx, s, args, config)
	})
	f.Register(c.Flags())
	return c
}

// SubscriptionListCommand returns `spillway subscription list`.
func SubscriptionListCommand(env *app.Env) *cobra.Command {
	return env.APICommand("list TOPIC", "List the subscriptions of a topic with their message counts",
		func(ctx context.Context, s *app.Connection, args []string) error {
			all, err := app.Collect(s.Client.ListSubscriptions(ctx, args[0]), 0)
			if err != nil {
				return err
			}
			AddCounts(ctx, env, s, all)
			columns := []string{"SUBSCRIPTION", "VISIBILITY", "MAX DELIVERIES", "DEAD LETTER TOPIC", "ORDERING", "CREATED", "READY", "IN FLIGHT", "OLDEST", "PAUSED"}
			if !s.JSON {
				defer notifyOfProblems(env, args[0], all)
			}
			cells := func(sub *client.Subscription) []any {
				config := &sub.Config
				row := []any{
					sub.Name, render.Seconds(config.VisibilityTimeout), limitCell(config.MaxDeliveries), deadLetterCell(sub),
					render.Optional(config.Ordering), sub.CreatedAt,
				}
				if st := sub.Status; st != nil {
					ready := ReadyCell(st.Ready, st.ReadyIsUpperBound)
					return append(row, ready, st.InFlight, render.Seconds(st.OldestAge), pausedText(sub))
				}
				return append(row, "?", "?", "?", pausedText(sub))
			}
			columns, cells = render.WithEndpointColumn(all, columns, cells, func(sub *client.Subscription) *wire.SNSSubscriber { return sub.SNS })
			return app.PrintList(s, all, columns, cells)
		})
}

// limitCell formats a limit for which 0 means that there is none.
func limitCell(limit *int) string {
	if render.ValueOf(limit) == 0 {
		return "unlimited"
	}
	return strconv.Itoa(*limit)
}

// StatusCounts summarizes the unfinished messages of a subscription.
func StatusCounts(st *wire.SubscriptionStatus) string {
	text := countsText(st.Ready, st.InFlight, st.Delayed)
	if st.ReadyIsUpperBound {
		return "at most " + text
	}
	return text
}

func countsText(ready, inFlight, waiting uint64) string {
	return fmt.Sprintf("%s ready, %s in flight, %s waiting for a retry", units.Group(ready), units.Group(inFlight), units.Group(waiting))
}

// ReadyCell formats a count of ready messages for a table.
func ReadyCell(ready uint64, isUpperBound bool) string {
	if isUpperBound {
		return "<=" + strconv.FormatUint(ready, 10)
	}
	return strconv.FormatUint(ready, 10)
}

// notifyOfProblems names the problems of subscriptions, except for a pause, which has its own column. Scripts read the
// table, so its columns stay the same.
func notifyOfProblems(env *app.Env, topic string, all []*client.Subscription) {
	for _, sub := range all {
		if sub.Status == nil {
			continue
		}
		codes := slices.DeleteFunc(render.ProblemLabels(sub.Status.Problems), func(code string) bool { return code == wire.ProblemPaused })
		what := "waiting messages"
		if slices.ContainsFunc(sub.Status.Problems, wire.Problem.Harmful) {
			what = "a problem"
		}
		if len(codes) > 0 {
			env.Notify("%s has %s (%s); to see the cause: %s", sub.Name, what, strings.Join(codes, ", "), render.CommandOn("status", topic, sub.Name))
		}
	}
}

// concurrentReads limits the requests in flight when a command reads every subscription of a topic.
const concurrentReads = 8

// AddCounts fetches the status of each subscription. A subscription whose status cannot be read is still listed.
func AddCounts(ctx context.Context, env *app.Env, s *app.Connection, all []*client.Subscription) {
	var g errgroup.Group
	g.SetLimit(concurrentReads)
	for _, sub := range all {
		g.Go(func() error {
			counted, err := s.Client.GetSubscription(ctx, sub.Topic, sub.Name)
			if err == nil {
				*sub = *counted
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		env.Notify("some counts are missing: %s", exit.Line(err, s.Endpoint))
	}
}

func subscriptionShow(env *app.Env) *cobra.Command {
	return env.APICommand("show TOPIC SUBSCRIPTION", "Show the problems, settings and message counts of a subscription",
		func(ctx context.Context, s *app.Connection, args []string) error {
			sub, err := s.Client.GetSubscription(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			return printSubscription(s, sub)
		})
}

func subscriptionDelete(env *app.Env) *cobra.Command {
	c := env.APICommand("delete TOPIC SUBSCRIPTION", "Delete a subscription and its position",
		func(ctx context.Context, s *app.Connection, args []string) error {
			rest := ""
			if t, err := s.Client.GetTrigger(ctx, args[0], args[1]); err == nil {
				rest = ", and its trigger"
				if t.SNS != nil {
					rest = ", which unsubscribes " + render.Printable(render.EndpointText(t.SNS)) + " from the SNS topic"
				}
			}
			return env.NotifyOnSuccess(s.Client.DeleteSubscription(ctx, args[0], args[1]), "deleted subscription %s of topic %s%s",
				args[1], args[0], rest)
		})
	return env.Destructive(c, func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		return subscriptionLoss(ctx, s, "delete", args[0], args[1])
	})
}

func subscriptionSeek(env *app.Env) *cobra.Command {
	var to string
	var skipUnfinished bool
	var position client.Position
	findJob := func(ctx context.Context, s *app.Connection, topic string) (err error) {
		if app.IsDelayedID(to) && position.Message.Segment == "" {
			position.Message, err = s.MessageOfJob(ctx, topic, "--to", to)
		}
		return err
	}
	c := env.APICommand("seek TOPIC SUBSCRIPTION --to POSITION", "Move a subscription back to replay messages, or forward to skip them",
		func(ctx context.Context, s *app.Connection, args []string) error {
			if err := findJob(ctx, s, args[0]); err != nil {
				return err
			}
			outcome := seekOutcome(ctx, s, args[0], args[1], position)
			seek := s.Client.Seek
			if skipUnfinished {
				seek = s.Client.SeekSkippingUnfinished
			}
			return env.NotifyOnSuccess(seek(ctx, args[0], args[1], position), "moved subscription %s of topic %s%s", args[1], args[0], outcome)
		})
	c.Example = `  spillway subscription seek orders billing --to earliest
  spillway subscription seek orders billing --to 2h
  spillway subscription seek orders billing --to 2026-01-31T12:00:00Z --skip-unfinished`
	c.Flags().StringVar(&to, "to", "", "`position` to move to: "+app.PositionForms)
	c.Flags().BoolVar(&skipUnfinished, "skip-unfinished", false, "give up the unfinished messages before the position; --to latest implies it")
	c.PreRunE = func(*cobra.Command, []string) (err error) {
		if to == "" {
			return exit.Usagef("--to is required: specify earliest, latest, a time or how long ago")
		}
		if !app.IsDelayedID(to) {
			position, err = env.ParsePosition("--to", to)
		}
		return err
	}
	return env.Destructive(c, func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		if err := findJob(ctx, s, args[0]); err != nil {
			return app.Loss{}, err
		}
		loss, err := seekLoss(ctx, s, args[0], args[1], position)
		if loss.Messages > 0 && !skipUnfinished && position.Word != client.Latest {
			loss.Refused = true
			loss.Effect += ", but only with --skip-unfinished"
		}
		return loss, err
	})
}
