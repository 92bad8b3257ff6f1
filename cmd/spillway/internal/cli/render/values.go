package render

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// UpTo formats an upper bound, as in "up to 3 messages" or "no messages".
func UpTo(n uint64, what string) string {
	if n == 0 {
		return "no " + what + "s"
	}
	return "up to " + Plural(n, what)
}

// ValueOf returns the value of an optional setting, or the zero value.
func ValueOf[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// Seconds formats an optional number of seconds. It returns "" for nil and 0, which a table shows as "-".
func Seconds(s *float64) string {
	if s == nil || *s == 0 {
		return ""
	}
	if *s > units.MaxShownSeconds {
		return strconv.FormatFloat(*s, 'f', -1, 64) + "s"
	}
	return time.Duration(*s * float64(time.Second)).Round(time.Microsecond).String() // rounding removes the floating-point error
}

// Optional formats *v. It returns "" for nil, which a table shows as "-".
func Optional[T any](v *T) string {
	if v == nil {
		return ""
	}
	return fmt.Sprint(*v)
}

// MessageCount formats a number of messages, as in "1,200 messages".
func MessageCount(n uint64) string { return Plural(n, "message") }

// Plural formats a count with its noun, as in "1 topic" or "1,200 topics".
func Plural(n uint64, what string) string {
	if n != 1 {
		what += "s"
	}
	return units.Group(n) + " " + what
}

// AtLeast puts "at least" before a count if the server has stopped counting.
func AtLeast(count string, more bool) string {
	if more {
		return "at least " + count
	}
	return count
}

// Subject describes the topic or subscription that the arguments TOPIC [SUBSCRIPTION] name.
func Subject(args ...string) string {
	if len(args) == 1 {
		return "topic " + args[0]
	}
	return "subscription " + args[1] + " of topic " + args[0]
}

// TimeAndAge formats a time together with its distance from now. It returns "" for the zero time.
func TimeAndAge(t wire.Time) string {
	if t == 0 {
		return ""
	}
	return t.String() + " (" + RelativeTime(time.Since(t.Millis().Time())) + ")"
}

// RelativeTime formats a time relative to now, as in "3 days ago" or "in 5m0s".
func RelativeTime(ago time.Duration) string {
	const day = 24 * time.Hour
	text := func(d time.Duration) string {
		if d >= 2*day {
			return fmt.Sprintf("%d days", d/day)
		}
		return d.Round(time.Second).String()
	}
	if ago < 0 {
		return "in " + text(-ago)
	}
	return text(ago) + " ago"
}

// Rate formats n per d as a rate per second.
func Rate(n uint64, d time.Duration) string {
	if d <= 0 {
		return "0"
	}
	return units.FormatCount(float64(n) / d.Seconds())
}

// MessagesText formats the progress of a command that has run for d.
func MessagesText(sent, failed uint64, d time.Duration) string {
	return Throughput("message", sent, failed, d)
}

// Throughput is MessagesText with another noun.
func Throughput(noun string, sent, failed uint64, d time.Duration) string {
	s := fmt.Sprintf("%s, %s/s", Plural(sent, noun), Rate(sent, d))
	if failed > 0 {
		s += fmt.Sprintf(", %s failed", units.Group(failed))
	}
	return s
}

// JoinIDs returns ids separated by commas.
func JoinIDs(ids []queue.SegmentID) string {
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = string(id)
	}
	return strings.Join(texts, ",")
}

// WholeSeconds formats an optional age in seconds without its fraction.
func WholeSeconds(age *float64) string {
	if age == nil {
		return ""
	}
	return (time.Duration(min(*age, units.MaxShownSeconds)) * time.Second).String()
}

// Totals describes the finished jobs of a subscription. It mentions cancels only if there are any, because only job queues have them.
func Totals(t wire.Totals) string {
	text := units.Group(t.Succeeded) + " succeeded, " + units.Group(t.DeadLettered) + " dead-lettered, "
	if t.Cancelled > 0 {
		text += units.Group(t.Cancelled) + " cancelled, "
	}
	return text + units.Group(t.Removed) + " removed"
}

// Pace formats the server's estimate, as in "12/s, 1m3s left". Slow jobs get a longer unit of time.
func Pace(p wire.Pace) string {
	rate, unit := p.FinishRate, "/s"
	for _, longer := range []string{"/min", "/h"} {
		if rate < 2 {
			rate, unit = rate*60, longer
		}
	}
	return units.FormatCount(rate) + unit + ", " + WholeSeconds(&p.TimeLeft) + " left"
}

// PaceRows returns the row of a status that has the server's estimate, if there is one.
func PaceRows(p wire.Pace) [][2]any {
	if p.TimeLeft == 0 {
		return nil
	}
	return [][2]any{{"pace", Pace(p)}}
}
