package topiccmd

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// printSubscription prints the result of `subscription show`.
func printSubscription(s *app.Connection, sub *client.Subscription) error {
	return printWithDiagnosis(s, sub, describeSubscription(sub).all)
}

// PrintSubscriptionStatus prints the result of `status TOPIC SUBSCRIPTION`.
func PrintSubscriptionStatus(s *app.Connection, sub *client.Subscription) error {
	more := [2]any{"all settings", render.CommandOn("subscription show", sub.Topic, sub.Name)}
	return printWithDiagnosis(s, sub, append(describeSubscription(sub).summary, more))
}

func printWithDiagnosis(s *app.Connection, sub *client.Subscription, rows [][2]any) error {
	st := sub.Status
	if st == nil {
		return s.Print(sub, rows)
	}
	return s.PrintResult(s.Out, sub, func() string {
		return render.DiagnosisText(st, render.ValueOf(sub.Config.MaxDeliveries)) + render.NoticesText(st.Notices) +
			render.RowsText(rows) + render.ConsumersText(st)
	})
}

// describeSubscription puts the state of the messages before the settings.
func describeSubscription(sub *client.Subscription) *description {
	d := &description{}
	d.add([2]any{"subscription", sub.Name}, [2]any{"topic", sub.Topic})
	if by := pausedText(sub); by != "" {
		d.add([2]any{"paused", by})
	}
	if sub.Status != nil {
		d.add(progressRows(sub)...)
	}
	config := &sub.Config
	if config.Start != nil {
		d.addSetting("start", startText(sub), wire.Earliest)
	}
	d.add(earlierMessagesRows(sub)...)
	d.addSetting("ordering", render.Optional(config.Ordering), client.OrderingNone)
	d.add([2]any{"visibility timeout", render.Seconds(config.VisibilityTimeout)})
	d.addSetting("max latency", maxLatencyText(config.MaxLatency), maxLatencyText(nil))
	d.add([2]any{"max deliveries", limitCell(config.MaxDeliveries)})
	d.addSetting("dead letter topic", render.Optional(config.DeadLetterTopic), "")
	d.addSetting("max in flight", render.Optional(config.MaxInFlight), fmt.Sprint(queue.DefaultMaxInFlight))
	for _, s := range topics.SubscriptionSettings(new(topics.SubscriptionConfig), config) { // the other settings are shown only if they are set
		name := strings.ReplaceAll(s.Name, "_", " ")
		if text := settingText(s); text != "" && !d.has(name) {
			d.add([2]any{name, text})
		}
	}
	if config.CompletionTopic != nil {
		d.add([2]any{"completion topic", *config.CompletionTopic})
	}
	d.add(render.SubscriberRows(sub.SNS)...)
	d.addDetail("created", sub.CreatedAt)
	d.addDetail("modified", sub.ModifiedAt)
	if sub.Status != nil {
		addSegments(d, sub.Status)
	}
	return d
}

// startText formats the start position that the subscription was created with, which must be known.
func startText(sub *client.Subscription) string {
	switch start := sub.Config.Start; {
	case start.Word == wire.Latest:
		return "latest, which was " + sub.CreatedAt.String()
	case start.Time != 0:
		return start.Time.String()
	default:
		return start.Word
	}
}

// earlierMessagesRows explains that a subscription did not begin with the topic's first message, which its counts do not
// show. The command is a dry run, because the seek also repeats finished messages. For SNS, that start is the only one.
func earlierMessagesRows(sub *client.Subscription) [][2]any {
	if start := sub.Config.Start; start == nil || start.Word == wire.Earliest || sub.SNS != nil {
		return nil
	}
	return [][2]any{
		{"earlier messages", "messages sent before the start were not delivered, unless a seek has replayed them"},
		{"preview a replay", replayPreview(sub)},
	}
}

func replayPreview(sub *client.Subscription) string {
	return render.CommandOn("subscription seek --to earliest --dry-run", sub.Topic, sub.Name)
}

// StartRows returns the start position and its consequence, or nothing if the subscription has the default start.
func StartRows(sub *client.Subscription) [][2]any {
	rows := earlierMessagesRows(sub)
	if rows == nil {
		return nil
	}
	return append([][2]any{{"start", startText(sub)}}, rows...)
}

// progressRows describes the messages and the trigger of a subscription, which must have a status.
func progressRows(sub *client.Subscription) [][2]any {
	st := sub.Status
	rows := [][2]any{{"messages", StatusCounts(st)}}
	rows = append(rows, deadLetterRows(sub)...)
	if st.ResultBlocked == wire.ResultStorageFull {
		rows = append(rows, [2]any{"results refused", "the storage is full"})
	} else if st.ResultBlocked != "" {
		rows = append(rows, [2]any{"deliveries stopped", "the result topic is " + st.ResultBlocked})
	}
	if t := st.Totals; t != nil {
		rows = append(rows, [2]any{"totals", render.Totals(*t)})
	}
	rows = append(rows, render.PaceRows(st.Pace)...)
	if st.End {
		rows = append(rows, [2]any{"ended", "the topic is sealed, and all of it was consumed"})
	}
	switch c := st.Completion; {
	case c != nil:
		rows = append(rows, [2]any{"announced", fmt.Sprintf("%s, for round %d", render.TimeAndAge(c.AnnouncedAt), c.Round)})
	case st.End && st.Totals != nil:
		rows = append(rows, [2]any{"announced", "not yet"})
	}
	if st.OldestAge != nil {
		rows = append(rows, [2]any{"oldest", render.Seconds(st.OldestAge)})
	}
	if held := render.InFlightFor(st.LongestInFlight); held != "" {
		rows = append(rows, [2]any{"longest in flight", "at least " + held})
	}
	if st.LastClaimAt != 0 && len(st.Problems) == 0 { // otherwise the diagnosis shows it
		rows = append(rows, [2]any{"last claim", render.TimeAndAge(st.LastClaimAt)})
	}
	if st.DroppedUnread > 0 {
		rows = append(rows, [2]any{"dropped unread", units.Group(st.DroppedUnread) + " by the topic's retention"})
	}
	if st.Unreadable > 0 {
		rows = append(rows, [2]any{"unreadable", units.Group(st.Unreadable) + render.UnreadableHint})
	}
	if st.Trigger != nil && st.Trigger.Jobs != nil {
		rows = append(rows, asyncRows(st.Trigger.Jobs.JobTimeout)...)
	}
	return append(rows, healthRows(st.Trigger, pausedText(sub) != "", false)...)
}

func addSegments(d *description, st *wire.SubscriptionStatus) {
	consumed := 0
	for _, seg := range st.Segments {
		// Omit fully consumed segments. Sealed segments accumulate, so after many splits and merges they are the
		// majority.
		if seg.Floor == seg.End && seg.Ready+seg.InFlight+seg.Delayed == 0 {
			consumed++
			continue
		}
		d.addDetail("segment "+string(seg.Segment), fmt.Sprintf("%s; unfinished from offset %d, never delivered from %d, ends at %d",
			countsText(seg.Ready, seg.InFlight, seg.Delayed), seg.Floor, seg.Next, seg.End))
	}
	d.addDetail("segments fully consumed", fmt.Sprintf("%d of %d", consumed, len(st.Segments)))
}

func maxLatencyText(seconds *float64) string {
	if seconds == nil {
		return units.FormatPeriod(client.Seconds(queue.DefaultMaxLatency)) + " (default)"
	}
	return units.FormatPeriod(seconds)
}

// settingText formats the value of a setting, or returns "" if it has none.
func settingText(s topics.Setting) string {
	value, isSet := s.Field.Value()
	if !isSet {
		return ""
	}
	switch value := value.(type) {
	case float64:
		if _, isDuration := s.Field.(topics.Field[time.Duration, float64]); isDuration {
			return units.FormatPeriod(&value)
		}
		return queue.Plain(value)
	case []float64:
		steps := make([]string, len(value))
		for i := range steps {
			steps[i] = cmp.Or(render.Seconds(&value[i]), "0s")
		}
		return strings.Join(steps, ", ")
	case client.RateLimit:
		return resourceflag.FormatRateLimit(&value)
	case queue.Filter:
		return filterText(&value)
	}
	return fmt.Sprint(value)
}

func filterText(f *queue.Filter) string { return `{"headers":` + f.Headers.String() + "}" }

// FilterRows returns the row of a subscription's filter, if it has one.
func FilterRows(c *client.SubscriptionConfig) [][2]any {
	if c.Filter == nil {
		return nil
	}
	return [][2]any{{"filter", filterText(c.Filter)}}
}
