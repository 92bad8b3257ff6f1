package diagnose_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type facts = diagnose.Facts

const (
	now    = queue.Millis(1_790_000_000_000)
	second = queue.Millis(1000)
	minute = 60 * second
)

// The following functions are the steps from which the cases build their facts.

func idle(f *facts) { f.Ready, f.ClaimableSince, f.LastClaim = 5, now-10*minute, now-5*minute }

func atLimit(f *facts) {
	f.Ready, f.InFlight, f.HeldByLimit, f.FirstClaimEnd, f.LastClaimEnd = 5, 50, 5, now+20*second, now+30*second
}

func blocked(f *facts) {
	holder := &backlog.PendingMessage{ID: queue.MessageID{Segment: "seg", Offset: 7}}
	f.Failing, f.Inspection.Failing = 1, holder
	f.Inspection.Keys = &backlog.BlockedKeys{Holders: 1, Holder: holder, HolderFailures: 18, Blocked: 49}
}

func deadLetterTopic(block topics.DeadLetterBlock, name string) func(*facts) {
	return func(f *facts) {
		f.Subscription.MaxDeliveries, f.Subscription.DeadLetterTopic, f.DeadLetterBlock, f.DeadLetterName = 20, name, block, name
	}
}

func withTrigger(h record.TriggerHealth) func(*facts) {
	return func(f *facts) { f.Trigger = &trigger.Trigger{Health: trigger.Health{TriggerHealth: h}} }
}

// ruleCase is a row of a table. want has a line "severity code: cause $ command" for each problem.
type ruleCase struct {
	name  string
	steps []func(*facts)
	want  string
}

func row(name, want string, steps ...func(*facts)) ruleCase { return ruleCase{name, steps, want} }

func checkRules(t *testing.T, cases ...ruleCase) {
	t.Helper()
	for _, c := range cases {
		f := facts{Now: now, Topic: &record.Topic{}, Subscription: &record.Subscription{Name: "s"}}
		f.Subscription.MaxInFlight = 50
		for _, step := range c.steps {
			step(&f)
		}
		var lines []string
		for _, p := range diagnose.Problems(&f, "shop.t", record.NewScope([]string{"shop."})) {
			lines = append(lines, strings.TrimSuffix(fmt.Sprintf("%s %s: %s $ %s", p.Severity, p.Code, p.Cause, p.Command), " $ "))
			if p.Action == "" || strings.Contains(p.Action, "hidden") {
				t.Errorf("%s: got the action %q, want one without a hidden name", c.name, p.Action)
			}
		}
		if got := strings.Join(lines, "\n"); got != c.want {
			t.Errorf("%s:\ngot  %s\nwant %s", c.name, got, c.want)
		}
	}
}

func TestRulesForConsumers(t *testing.T) {
	const absent = "info no_consumer: No consumer has claimed for 5 minutes, with 5 messages to process."
	const limit = "info in_flight_limit: The limit of 50 messages in flight per segment is reached, with 5 more ready. "
	checkRules(t,
		row("empty", ""),
		row("absent", absent, idle),
		row("recent claim", "", idle, func(f *facts) { f.LastClaim = now - 29*second }),
		row("new message", "", idle, func(f *facts) { f.ClaimableSince = now - 29*second }),
		row("new or resumed subscription", "", idle, func(f *facts) { f.Subscription.Modified = now - second }),
		row("resumed topic", "", idle, func(f *facts) { f.Topic.Modified = now - second; f.Topic.NoteResumed() }),
		row("busy", "", idle, func(f *facts) { f.InFlight, f.LastClaim = 1, now-119*second }),
		row("stalled", "info no_consumer: No consumer has claimed for 5 minutes, with 5 messages ready and 1 still in flight."+
			" $ spillway pending list shop.t s --state in-flight", idle, func(f *facts) { f.InFlight = 1 }),
		row("retry just due", "", idle, func(f *facts) { f.RetryDueSince = now - second }),
		row("crashed", absent+" The claims on 2 messages expired without an acknowledgement. $ spillway pending list shop.t s",
			idle, func(f *facts) { f.RetryDueSince, f.Expired = now-minute, 2 }),
		row("dead letters",
			"info no_consumer: The subscription holds 5 dead letters. $ spillway dead-letters shop.t --subscription s --by-pattern",
			idle, func(f *facts) { f.DeadLetters = true }),
		row("at the limit", limit+"The claims expire in 20 seconds to 30 seconds. $ spillway pending list shop.t s --state in-flight", atLimit),
		row("stalled at the limit",
			limit+"The last claim was 5 minutes ago. The claims expire in 20 seconds to 30 seconds. $ spillway pending release shop.t s --all",
			idle, atLimit),
		row("paused", "info paused: The subscription is paused, with 5 messages ready. $ spillway subscription resume shop.t s",
			idle, atLimit, func(f *facts) { f.Subscription.Paused = true }),
		row("topic paused", "info paused: The topic is paused, with 5 messages ready. $ spillway topic resume shop.t",
			idle, func(f *facts) { f.TopicPaused = true }),
		row("name like a flag", "info paused: The subscription is paused, with 0 messages ready. $ spillway subscription resume -- shop.t -s",
			func(f *facts) { f.Subscription.Name, f.Subscription.Paused = "-s", true }),
	)
}

func TestRulesForFailingMessages(t *testing.T) {
	id := queue.MessageID{Segment: "seg", Offset: 7}.String()
	holds := " key_blocked: Message " + id + " has failed 18 times, and holds back 49 later messages of its key. $ spillway "
	const unusable = "warning dead_letter_unusable: The dead-letter topic is fenced. Messages that fail 20 times will be stuck. $ spillway "
	checkRules(t,
		row("blocked key", "info"+holds+"topic create shop.t.dead && spillway subscription update shop.t s --dead-letter-topic shop.t.dead "+
			"--max-deliveries 5 && spillway pending dead-letter shop.t s "+id, idle, blocked),
		row("blocked key with a dead-letter topic", "info"+holds+"pending dead-letter shop.t s "+id, blocked, deadLetterTopic("", "shop.dead")),
		row("backoff",
			"info backoff: Backoff delays 2 failed messages. The next attempt is in 3 minutes. $ spillway pending retry shop.t s --all",
			func(f *facts) { f.Failing, f.BackingOff, f.NextAttempt = 3, 2, now+3*minute }),
		row("no backoff", "info backoff: The delivery of 1 message keeps failing, up to 9 times so far. $ spillway pending list shop.t s",
			func(f *facts) { f.Failing, f.MostFailures = 1, 9 }),
		row("fenced", unusable+"topic fence shop.dead --lift", deadLetterTopic(topics.DeadLetterFenced, "shop.dead")),
		row("fenced and hidden", unusable+"help subscription update", deadLetterTopic(topics.DeadLetterFenced, "hidden")),
		row("deleted",
			"error dead_letter_unusable: The dead-letter topic was deleted, so 2 failed messages cannot be moved to it."+
				" $ spillway topic create shop.dead",
			deadLetterTopic(topics.DeadLetterDeleted, "shop.dead"), func(f *facts) { f.Exhausted = 2 }),
		row("errors first",
			"error unreadable: The stored data of 1 message is missing or damaged. $ spillway pending list shop.t s --state waiting\n"+
				"info paused: The topic is paused, with 0 messages ready. $ spillway topic resume shop.t",
			func(f *facts) { f.Unreadable, f.TopicPaused = 1, true }),
		row("damaged records", "error unreadable: The stored records of 1 segment are damaged, or were written by a newer version. "+
			"The counts are incomplete. $ spillway help fsck", idle, func(f *facts) { f.DamagedSegments = 1 }),
	)
}

func TestRulesForTriggers(t *testing.T) {
	const show = " $ spillway trigger show shop.t s"
	healthy, oldFailure := withTrigger(record.TriggerHealth{}), withTrigger(record.TriggerHealth{Failures: 3, LastFailure: now - 6*minute})
	checkRules(t,
		row("one failure", "info trigger_failing: The trigger's target has failed at least 1 time, most recently 2 seconds ago."+show,
			withTrigger(record.TriggerHealth{Failures: 1, LastFailure: now - 2*second})),
		row("old failures", "", oldFailure),
		row("old failures with a backlog",
			"info trigger_failing: The trigger's target has failed at least 3 times, most recently 6 minutes ago."+show, idle, oldFailure),
		row("overloaded", "info trigger_failing: The trigger's target is overloaded. The next call is in 10 minutes."+show,
			idle, withTrigger(record.TriggerHealth{RetryAt: now + 10*minute})),
		row("not running", "info trigger_failing: The trigger has not called its target for 5 minutes, with 5 messages ready."+show, idle, healthy),
		row("within its batch window", "", idle, healthy, func(f *facts) { f.Trigger.BatchWindow = 5 * time.Minute }),
		row("suspended", "error trigger_failing: The trigger is suspended, because its topic was renamed out of the prefixes of the token "+
			"that set it."+show, healthy, func(f *facts) { f.Trigger.Suspension = trigger.SuspendedByRename }),
	)
}

func TestRulesForRetention(t *testing.T) {
	limits := func(f *facts) { f.Topic.Config.Retention = record.Retention{Age: 14 * 24 * time.Hour, Bytes: 1000} }
	checkRules(t,
		row("far from the limits", "", limits, func(f *facts) { f.AgeDeadline, f.BacklogBytes = now+25*60*minute, 749 }),
		row("age", "error retention: The oldest unfinished message will be dropped in 3 hours, when it reaches the retention age of 14 days."+
			" $ spillway topic update shop.t --retention-age 28d", limits, func(f *facts) { f.AgeDeadline = now + 180*minute }),
		row("size", "error retention: The backlog uses about 75% of the topic's size limit. Above the limit, the oldest messages are dropped "+
			"unread. $ spillway topic update shop.t --retention-bytes 2000", limits, func(f *facts) { f.BacklogBytes = 750 }),
		row("a message's own time to live", "", func(f *facts) { f.TTLDeadline = now + second }),
		row("default time to live", "info retention: The time to live of an unfinished message ends in 1 second.",
			func(f *facts) { f.TTLDeadline, f.Topic.Config.DefaultTTL = now+second, time.Minute }),
	)
}
