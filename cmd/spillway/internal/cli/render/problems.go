package render

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// problemLabel returns the code of a problem, unless that would mislead a reader.
func problemLabel(p *wire.Problem) string {
	if p.HoldsDeadLetters {
		return "holds_dead_letters"
	}
	return p.Code
}

// ProblemLabels returns the short names of problems, for a table cell.
func ProblemLabels(problems []wire.Problem) []string {
	labels := make([]string, len(problems))
	for i := range problems {
		labels[i] = problemLabel(&problems[i])
	}
	return labels
}

// DiagnosisText formats a subscription's problems, its oldest unfinished message and its last claim. It returns "" if
// there is no problem.
func DiagnosisText(st *wire.SubscriptionStatus, maxDeliveries int) string {
	if len(st.Problems) == 0 {
		return ""
	}
	var sections []string
	for i := range st.Problems {
		p := &st.Problems[i]
		sections = append(sections, ProblemSection(p, ""))
		if p.Message != nil && (st.Oldest == nil || p.Message.ID != st.Oldest.ID) {
			sections = append(sections, section("Message that causes "+p.Code, pendingRows(p.Message, maxDeliveries)))
		}
	}
	if st.Oldest != nil {
		sections = append(sections, section("Oldest unfinished message", pendingRows(st.Oldest, maxDeliveries)))
	}
	sections = append(sections, RowsText([][2]any{{"last claim", cmp.Or(TimeAndAge(st.LastClaimAt), "none recorded")}}))
	return strings.Join(sections, "\n") + "\n"
}

// ProblemSection formats a problem. where is appended to its heading, and more to its rows.
func ProblemSection(p *wire.Problem, where string, more ...[2]string) string {
	detail := "detail"
	if p.Code == wire.ProblemDeadLetters {
		detail = "top reason"
	}
	return section(strings.ToUpper(p.Severity)+": "+problemLabel(p)+where, append([][2]string{
		{"cause", p.Cause}, {"since", TimeAndAge(p.Since)}, {detail, p.Detail}, {"what to do", p.Action}, {"command", p.Command},
	}, more...))
}

// NoticesText formats notices, each followed by an empty line.
func NoticesText(notices []wire.Notice) string {
	var text strings.Builder
	for _, n := range notices {
		text.WriteString(Printable("NOTICE: "+n.Code) + "\n  " + Printable(n.Message) + "\n\n")
	}
	return text.String()
}

// section formats a heading and the rows that have a value.
func section(heading string, rows [][2]string) string {
	text := Printable(heading) + "\n"
	for _, row := range rows {
		if row[1] != "" {
			text += fmt.Sprintf("  %-14s %s\n", row[0], Printable(row[1]))
		}
	}
	return text
}

func pendingRows(m *wire.PendingMessage, maxDeliveries int) [][2]string {
	state := strings.NewReplacer(wire.PendingInFlight, "in flight", wire.PendingWaiting, "waiting for a retry").Replace(m.State)
	if ReadyAgain(m, maxDeliveries) {
		state = "ready for its next attempt"
	}
	return [][2]string{
		{"id", m.ID},
		{"job", m.JobID},
		{"key", PendingKey(m)},
		{"state", state + HandlerState(m.Overdue, m.Behind)},
		{"consumer", m.Consumer},
		{"attempts", fmt.Sprint(m.Attempts)},
		{"reason", m.Reason},
		{"in flight for", InFlightFor(m.InFlightFor)},
		{"claim expires", TimeAndAge(m.ClaimExpiresAt)},
		{"next attempt", TimeAndAge(m.NextAttemptAt)},
	}
}

// HandlerState returns what to append to the state of a message in flight, if its handler is overdue or has not started.
func HandlerState(overdue bool, behind string) string {
	switch {
	case overdue:
		return "; its handler has ignored its timeout"
	case behind != "":
		return "; not started, because it waits behind " + behind
	}
	return ""
}

// InFlightFor formats a time in flight in whole seconds. It returns "" for less than one.
func InFlightFor(seconds float64) string { return Seconds(new(math.Floor(seconds))) }

// ReadyAgain reports whether a failed message can be claimed again. The API still calls it waiting, but a status
// counts it as ready, so text for people says ready too.
func ReadyAgain(m *wire.PendingMessage, maxDeliveries int) bool {
	exhausted := maxDeliveries > 0 && int(m.Attempts) >= maxDeliveries
	return !exhausted && m.NextAttemptAt != 0 && m.NextAttemptAt <= TimeOf(time.Now())
}

// PendingKey returns the key of a message. A key that is not text has the prefix "base64:".
func PendingKey(m *wire.PendingMessage) string {
	if m.KeyBase64 != "" {
		return "base64:" + m.KeyBase64
	}
	return m.Key
}

// UnreadableHint is printed after the number of messages whose data is missing or damaged.
const UnreadableHint = ", as their stored data is missing or damaged; see spillway fsck"

// Unrenewed reports a topic that is too damaged to get new segments. topic is empty if the damage hides the names of topics.
func Unrenewed(topic, reason string) string {
	subject := "some topics"
	if topic != "" {
		subject = "topic " + topic
	}
	return Printable("no new segments for " + subject + ": " + reason)
}
