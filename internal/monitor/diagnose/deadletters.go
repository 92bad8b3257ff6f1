package diagnose

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/pattern"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// reportFinishedFor is how long a dead letter is reported even if it has been finished. Otherwise a consumer of the
// dead-letter topic would hide that messages keep failing.
const reportFinishedFor = 5 * time.Minute

// DeadLettered summarizes the recent dead letters of a subscription.
type DeadLettered struct {
	// Messages counts them. Partial is set if there may be more.
	Messages uint64
	Partial  bool
	// DuringFlow and DuringTrend count those that were moved during the windows of Facts.Flow and Facts.Trend, and SinceSuccess
	// those since Success.NoneSince.
	DuringFlow, DuringTrend, SinceSuccess uint64
	// Recent counts those within the longest window of a trend, and FirstRecent is when the first of them was moved.
	Recent      uint64
	FirstRecent queue.Millis
	// First and Last are when they were moved.
	First, Last queue.Millis
	// Unfinished is set if some of them can still be redriven. Reported describes those, or else all.
	Unfinished bool
	Reported   DeadLetterGroup
}

// DeadLetterGroup describes some dead letters.
type DeadLetterGroup struct {
	Messages    uint64
	First, Last queue.Millis
	// Reason is the most common pattern of their reasons, which not every caller may see.
	Reason string
	// sourceTopic is the name of their topic in their headers, or "" if a rename has made those differ.
	sourceTopic string
}

func groupOf(letters []backlog.DeadLetter) (g DeadLetterGroup) {
	byReason := make(map[string]int)
	for _, letter := range letters {
		if g.Messages == 0 {
			g.sourceTopic = letter.SourceTopic
		} else if g.sourceTopic != letter.SourceTopic {
			g.sourceTopic = ""
		}
		g.Messages++
		g.First, g.Last = queue.Earlier(g.First, letter.MovedAt), max(g.Last, letter.MovedAt)
		reason := pattern.Of(letter.Reason)
		byReason[reason]++
		if byReason[reason] > byReason[g.Reason] {
			g.Reason = reason
		}
	}
	return g
}

// findDeadLetters sets f.DeadLettered, and returns the dead letters that it counts. It reads the dead-letter topic, so it finds the moves
// of all processes.
func (s *Service) findDeadLetters(ctx context.Context, m *catalog.Map, f *Facts, dismissed queue.Millis) ([]backlog.DeadLetter, error) {
	if !f.Subscription.DeadLetters() || f.DeadLetterBlock != "" || f.jobQueue != nil && f.jobQueue.Retried {
		return nil, nil
	}
	dead, err := s.Catalog.DeadLetterTopic(ctx, m, f.Subscription)
	if err != nil {
		return nil, err
	}
	after := max(f.Now.Add(-reportFor), f.Subscription.Created-1, diagnosis{Facts: f}.unlessFuture(dismissed))
	letters, partial, err := s.Backlog.RecentDeadLetters(ctx, m, f.Subscription, dead, after)
	if err != nil {
		return nil, err
	}
	letters = slices.DeleteFunc(letters, func(l backlog.DeadLetter) bool { return l.Finished && f.Now.Sub(l.MovedAt) >= reportFinishedFor })
	sum := DeadLettered{Partial: partial, First: f.Now, FirstRecent: f.Now}
	window := diagnosis{Facts: f}.trendWindow()
	for _, letter := range letters {
		sum.Messages++
		if f.Now.Sub(letter.MovedAt) < f.Flow.Window {
			sum.DuringFlow++
		}
		if f.Now.Sub(letter.MovedAt) < f.Trend.Window {
			sum.DuringTrend++
		}
		if f.Now.Sub(letter.MovedAt) < window {
			sum.Recent++
			sum.FirstRecent = min(sum.FirstRecent, letter.MovedAt)
		}
		if since := f.Success.NoneSince; since != 0 && letter.MovedAt > since {
			sum.SinceSuccess++
		}
		sum.First, sum.Last = min(sum.First, letter.MovedAt), max(sum.Last, letter.MovedAt)
	}
	reported := slices.DeleteFunc(slices.Clone(letters), func(l backlog.DeadLetter) bool { return l.Finished })
	sum.Unfinished = len(reported) > 0
	if !sum.Unfinished {
		reported = letters
	}
	sum.Reported = groupOf(reported)
	if sum.Messages > 0 {
		f.DeadLettered = sum
		f.DeadLetterName = dead.Name
	}
	return letters, nil
}

func (d diagnosis) deadLetters() *wire.Problem {
	return combine(d.deadLettersInTopic(), d.deadLettersOfTrigger())
}

// keepsDeadLettering reports whether more than a few of the finished messages have ended as dead letters, for some time and
// until recently.
func (d diagnosis) keepsDeadLettering() bool {
	dead := &d.DeadLettered
	span, finished := dead.Last.Sub(dead.FirstRecent), float64(d.Trend.Finished)
	// The failures have ended once consumers have worked without one for much longer than the usual interval.
	interval := span / time.Duration(max(excess(dead.Recent, 1), 1))
	if d.LastClaim.Sub(dead.Last) >= max(record.EpisodeGap, 3*interval) {
		return false
	}
	if dead.Partial && dead.DuringTrend == dead.Messages { // only the newest were read, so compare the rates
		span, finished = d.Trend.Window, finished*d.Now.Sub(dead.First).Seconds()/d.Trend.Window.Seconds()
	}
	return span >= min(sustainedFor, d.trendWindow()/2) && (dead.SinceSuccess >= minFailing || float64(dead.DuringTrend*minorShare) > finished)
}

func (d diagnosis) deadLettersInTopic() *wire.Problem {
	dead := &d.DeadLettered
	if dead.Messages == 0 {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemDeadLetters, Severity: wire.SeverityWarning,
		Cause:  "Messages have failed and were moved to the dead-letter topic.",
		Action: "Fix the cause of the failures. Then redrive or discard the dead letters, or dismiss this problem.",
	}
	if d.keepsDeadLettering() {
		p.Severity = wire.SeverityError
	}
	if d.Topic.SealedOrFenced() {
		p.Action = "Fix the cause of the failures. " + d.cannotRedrive() + " Move them to another topic, discard them, or dismiss this problem."
	}
	if !dead.Unfinished {
		p.Action = "Fix the cause of the failures. These dead letters have been handled or have expired, so the problem ends " +
			FormatDuration(reportFinishedFor) + " after the last failure."
	}
	if !d.scope.Covers(d.DeadLetterName) {
		return p
	}
	amount := count(dead.Reported.Messages, "message")
	if dead.Partial {
		amount = "At least " + amount
	} else {
		p.Since = wire.Time(dead.Reported.First)
	}
	p.Messages = dead.Reported.Messages
	p.Cause = fmt.Sprintf("%s failed and moved to the dead-letter topic, most recently %s ago.", amount, FormatDuration(d.Now.Sub(dead.Reported.Last)))
	if dead.Unfinished {
		p.Action = fmt.Sprintf("Fix the cause of the failures. %s, discard them, or dismiss this problem.", d.retryAdvice())
		p.Command = d.deadLetterCommand("dead-letters", "--by-pattern")
	}
	return p
}

// deadLetterCommand returns a command line that selects this subscription's dead letters, because others may share their topic.
func (d diagnosis) deadLetterCommand(name string, flags ...string) string {
	flags = append([]string{"--source-subscription", d.Subscription.Name}, flags...)
	if d.DeadLettered.Reported.sourceTopic == d.topic { // a former name, or that behind a link, may be another tenant's
		flags = append([]string{"--source-topic", d.topic}, flags...)
	}
	return commandLine(name, []string{d.DeadLetterName}, flags...)
}

// retryAdvice says how to have the dead letters processed again. It names the dead-letter topic, and is the start of a sentence.
func (d diagnosis) retryAdvice() string {
	switch {
	case d.jobQueue != nil && d.jobQueue.Backfill:
		when, flags := "Then", []string{"--exec", "COMMAND", "--result"}
		if d.Subscription.AwaitsAnnouncement() {
			when = "When the backfill has ended,"
		}
		if d.Trigger != nil { // a retry inherits it, or says what it needs
			flags = nil
		}
		return fmt.Sprintf("%s run them as a new backfill with %q", when, commandLine("backfill retry", []string{d.topic}, flags...))
	case !d.Topic.SealedOrFenced():
		return fmt.Sprintf("Then redrive the dead letters with %q", d.deadLetterCommand("redrive"))
	}
	return fmt.Sprintf("%s Create another topic and move them there with %q", d.cannotRedrive(), d.deadLetterCommand("redrive", "--to", "NEW_TOPIC"))
}

// cannotRedrive is a sentence about a topic that is sealed or fenced.
func (d diagnosis) cannotRedrive() string {
	if d.Topic.State == record.TopicSealed {
		return "The topic is sealed, so the dead letters cannot return to it."
	}
	return "The dead letters cannot return to the topic until its fence is lifted."
}
