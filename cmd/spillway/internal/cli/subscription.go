package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/resourceflag"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (a *app) subscriptionCommand() *cobra.Command {
	c := asGroup(&cobra.Command{
		Use: "subscription", Aliases: []string{"subscriptions", "sub"},
		Short: "Manage subscriptions, which track what a group of consumers has processed",
	})
	c.AddCommand(a.subscriptionCreate(), a.subscriptionList(), a.subscriptionShow(),
		a.subscriptionUpdate(), a.subscriptionDelete(), a.subscriptionSeek(), a.subscriptionDismiss())
	c.AddCommand(a.queueCommands("TOPIC SUBSCRIPTION", "a subscription")...)
	return c
}

func (a *app) subscriptionCreate() *cobra.Command {
	var f resourceflag.Subscription
	c := a.subscriptionChange("create TOPIC NAME", "Create a subscription (idempotent)", &f,
		func(ctx context.Context, s *connection, args []string, config client.SubscriptionConfig) error {
			sub, err := s.client.CreateSubscription(ctx, args[0], args[1], config)
			if err != nil {
				return err
			}
			a.notifyOfRateLimit(client.SubscriptionConfig{}, config)
			counts := ""
			if sub.Status != nil {
				counts = "; messages: " + statusCounts(sub.Status)
			}
			return s.printLine(sub, "%s is set up%s", subject(args...), counts)
		})
	c.Example = "  spillway subscription create shop.orders billing --start earliest --max-deliveries 5 --dead-letter-topic shop.failed"
	f.RegisterFixed(c.Flags())
	return c
}

func (a *app) subscriptionUpdate() *cobra.Command {
	return asUpdate(a.subscriptionChange("update TOPIC SUBSCRIPTION", "Change a subscription's settings; omitted settings are left unchanged",
		new(resourceflag.Subscription), func(ctx context.Context, s *connection, args []string, config client.SubscriptionConfig) error {
			var old *client.SubscriptionConfig // only the notice about a first limit per key needs it
			if config.RateLimitPerKey != nil {
				sub, err := s.client.GetSubscription(ctx, args[0], args[1])
				if err != nil {
					return err
				}
				old = &sub.Config
			}
			sub, err := s.client.UpdateSubscription(ctx, args[0], args[1], config)
			if err == nil {
				a.notifyOfRateLimit(*cmp.Or(old, &sub.Config), config)
			}
			return s.printSubscription(sub, err)
		}))
}

func (a *app) notifyOfRateLimit(old, patch client.SubscriptionConfig) {
	for _, line := range resourceflag.RateLimitConsequences(old, patch) {
		a.notify("%s", line)
	}
}

type changeSubscription func(ctx context.Context, s *connection, args []string, config client.SubscriptionConfig) error

func (a *app) subscriptionChange(use, short string, f *resourceflag.Subscription, do changeSubscription) *cobra.Command {
	var c *cobra.Command
	c = a.apiCommand(use, short, func(ctx context.Context, s *connection, args []string) error {
		config, err := f.Config(a.environment(), c.Flags())
		if err != nil {
			return err
		}
		return do(ctx, s, args, config)
	})
	f.Register(c.Flags())
	return c
}

func (a *app) subscriptionList() *cobra.Command {
	return a.apiCommand("list TOPIC", "List the subscriptions of a topic with their message counts",
		func(ctx context.Context, s *connection, args []string) error {
			all, err := collect(s.client.ListSubscriptions(ctx, args[0]), 0)
			if err != nil {
				return err
			}
			a.addCounts(ctx, s, all)
			columns := []string{"SUBSCRIPTION", "VISIBILITY", "MAX DELIVERIES", "DEAD LETTER TOPIC", "ORDERING", "CREATED", "READY", "IN FLIGHT", "OLDEST", "PAUSED"}
			if !s.json {
				defer a.notifyOfProblems(args[0], all)
			}
			cells := func(sub *client.Subscription) []any {
				config := &sub.Config
				row := []any{
					sub.Name, seconds(config.VisibilityTimeout), limitCell(config.MaxDeliveries), deadLetterCell(sub),
					optional(config.Ordering), sub.CreatedAt,
				}
				if st := sub.Status; st != nil {
					ready := readyCell(st.Ready, st.ReadyIsUpperBound)
					return append(row, ready, st.InFlight, seconds(st.OldestAge), pausedText(sub))
				}
				return append(row, "?", "?", "?", pausedText(sub))
			}
			columns, cells = withEndpointColumn(all, columns, cells, func(sub *client.Subscription) *wire.SNSSubscriber { return sub.SNS })
			return printList(s, all, columns, cells)
		})
}

// limitCell formats a limit for which 0 means that there is none.
func limitCell(limit *int) string {
	if valueOf(limit) == 0 {
		return "unlimited"
	}
	return strconv.Itoa(*limit)
}

func statusCounts(st *wire.SubscriptionStatus) string {
	text := countsText(st.Ready, st.InFlight, st.Delayed)
	if st.ReadyIsUpperBound {
		return "at most " + text
	}
	return text
}

func countsText(ready, inFlight, waiting uint64) string {
	return fmt.Sprintf("%s ready, %s in flight, %s waiting for a retry", units.Group(ready), units.Group(inFlight), units.Group(waiting))
}

func readyCell(ready uint64, isUpperBound bool) string {
	if isUpperBound {
		return "<=" + strconv.FormatUint(ready, 10)
	}
	return strconv.FormatUint(ready, 10)
}

// notifyOfProblems names the problems of subscriptions, except for a pause, which has its own column. Scripts read the
// table, so its columns stay the same.
func (a *app) notifyOfProblems(topic string, all []*client.Subscription) {
	for _, sub := range all {
		if sub.Status == nil {
			continue
		}
		codes := slices.DeleteFunc(problemLabels(sub.Status.Problems), func(code string) bool { return code == wire.ProblemPaused })
		if len(codes) > 0 {
			a.notify("%s has a problem (%s); to see the cause: %s", sub.Name, strings.Join(codes, ", "), commandOn("status", topic, sub.Name))
		}
	}
}

// concurrentReads limits the requests in flight when a command reads every subscription or segment of a topic.
const concurrentReads = 8

// addCounts fetches the status of each subscription. A subscription whose status cannot be read is still listed.
func (a *app) addCounts(ctx context.Context, s *connection, all []*client.Subscription) {
	var g errgroup.Group
	g.SetLimit(concurrentReads)
	for _, sub := range all {
		g.Go(func() error {
			counted, err := s.client.GetSubscription(ctx, sub.Topic, sub.Name)
			if err == nil {
				*sub = *counted
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		a.notify("some counts are missing: %s", exit.Line(err, s.endpoint))
	}
}

func (a *app) subscriptionShow() *cobra.Command {
	return a.apiCommand("show TOPIC SUBSCRIPTION", "Show the problems, settings and message counts of a subscription",
		func(ctx context.Context, s *connection, args []string) error {
			return s.printSubscription(s.client.GetSubscription(ctx, args[0], args[1]))
		})
}

// printSubscription prints sub, or returns err if it is not nil.
func (s *connection) printSubscription(sub *client.Subscription, err error) error {
	if err != nil {
		return err
	}
	config := &sub.Config
	rows := [][2]any{
		{"subscription", sub.Name},
		{"topic", sub.Topic},
		{"created", sub.CreatedAt},
		{"modified", sub.ModifiedAt},
		{"ordering", optional(config.Ordering)},
		{"visibility timeout", seconds(config.VisibilityTimeout)},
		{"max deliveries", limitCell(config.MaxDeliveries)},
		{"dead letter topic", optional(config.DeadLetterTopic)},
		{"max in flight", optional(config.MaxInFlight)},
	}
	if config.Backoff != nil && len(*config.Backoff) > 0 {
		steps := make([]string, len(*config.Backoff))
		for i := range steps {
			steps[i] = cmp.Or(seconds(&(*config.Backoff)[i]), "0s")
		}
		rows = append(rows, [2]any{"backoff", strings.Join(steps, ", ")})
	}
	rows = append(rows, selectionRows(config)...)
	rows = append(rows, subscriberRows(sub.SNS)...)
	if by := pausedText(sub); by != "" {
		rows = append(rows, [2]any{"paused", by})
	}
	st := sub.Status
	if st == nil {
		return s.print(sub, rows)
	}
	rows = append(rows, [2]any{"messages", statusCounts(st)})
	rows = append(rows, deadLetterRows(sub)...)
	if st.End {
		rows = append(rows, [2]any{"ended", "the topic is sealed, and all of it was consumed"})
	}
	if st.OldestAge != nil {
		rows = append(rows, [2]any{"oldest", seconds(st.OldestAge)})
	}
	if st.LastClaimAt != 0 && len(st.Problems) == 0 { // otherwise the diagnosis shows it
		rows = append(rows, [2]any{"last claim", timeAndAge(st.LastClaimAt)})
	}
	if st.DroppedUnread > 0 {
		rows = append(rows, [2]any{"dropped unread", units.Group(st.DroppedUnread) + " by the topic's retention"})
	}
	if st.Unreadable > 0 {
		rows = append(rows, [2]any{"unreadable", units.Group(st.Unreadable) + unreadableHint})
	}
	rows = append(rows, healthRows(st.Trigger, pausedText(sub) != "", false)...)
	consumed := 0
	for _, seg := range st.Segments {
		// Omit fully consumed segments. Sealed segments accumulate, so after many splits and merges they are the
		// majority.
		if seg.Floor == seg.End && seg.Ready+seg.InFlight+seg.Delayed == 0 {
			consumed++
			continue
		}
		rows = append(rows, [2]any{"segment " + string(seg.Segment), fmt.Sprintf("%s; unfinished from offset %d, never delivered from %d, ends at %d",
			countsText(seg.Ready, seg.InFlight, seg.Delayed), seg.Floor, seg.Next, seg.End)})
	}
	rows = append(rows, [2]any{"segments fully consumed", fmt.Sprintf("%d of %d", consumed, len(st.Segments))})
	return s.printResult(s.out, sub, func() string {
		return diagnosisText(st, valueOf(config.MaxDeliveries)) + rowsText(rows) + consumersText(st)
	})
}

// selectionRows returns rows for the settings that select which messages a claim gets, if they are set.
func selectionRows(c *client.SubscriptionConfig) (rows [][2]any) {
	if c.MaxInFlightPerKey != nil {
		rows = append(rows, [2]any{"max in flight per key", *c.MaxInFlightPerKey})
	}
	if c.RateLimit != nil {
		rows = append(rows, [2]any{"rate limit", resourceflag.FormatRateLimit(c.RateLimit)})
	}
	if c.RateLimitPerKey != nil {
		rows = append(rows, [2]any{"rate limit per key", resourceflag.FormatRateLimit(c.RateLimitPerKey)})
	}
	if c.Fair != nil {
		rows = append(rows, [2]any{"fair", *c.Fair})
	}
	if c.Filter != nil {
		rows = append(rows, [2]any{"filter", `{"headers":` + c.Filter.Headers.String() + "}"})
	}
	return rows
}

func (a *app) subscriptionDelete() *cobra.Command {
	c := a.apiCommand("delete TOPIC SUBSCRIPTION", "Delete a subscription and its position",
		func(ctx context.Context, s *connection, args []string) error {
			rest := ""
			if t, err := s.client.GetTrigger(ctx, args[0], args[1]); err == nil {
				rest = ", and its trigger"
				if t.SNS != nil {
					rest = ", which unsubscribes " + printable(endpointText(t.SNS)) + " from the SNS topic"
				}
			}
			return a.notifyOnSuccess(s.client.DeleteSubscription(ctx, args[0], args[1]), "deleted subscription %s of topic %s%s",
				args[1], args[0], rest)
		})
	return a.destructive(c, func(ctx context.Context, s *connection, args []string) (loss, error) {
		return s.subscriptionLoss(ctx, "delete", args[0], args[1])
	})
}

func (a *app) subscriptionSeek() *cobra.Command {
	var to string
	var position client.Position
	c := a.apiCommand("seek TOPIC SUBSCRIPTION --to POSITION", "Move a subscription back to replay messages, or forward to skip them",
		func(ctx context.Context, s *connection, args []string) error {
			return a.notifyOnSuccess(s.client.Seek(ctx, args[0], args[1], position), "moved subscription %s of topic %s", args[1], args[0])
		})
	c.Example = `  spillway subscription seek orders billing --to earliest
  spillway subscription seek orders billing --to 2h
  spillway subscription seek orders billing --to 2026-01-31T12:00:00Z`
	c.Flags().StringVar(&to, "to", "", "`position` to move to: "+positionForms)
	c.PreRunE = func(*cobra.Command, []string) (err error) {
		if to == "" {
			return exit.Usagef("--to is required: specify earliest, latest, a time or how long ago")
		}
		position, err = a.parsePosition("--to", to)
		return err
	}
	return a.destructive(c, func(ctx context.Context, s *connection, args []string) (loss, error) {
		return s.seekLoss(ctx, args[0], args[1], position)
	})
}
