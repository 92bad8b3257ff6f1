package diagnose_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (f *fixture) setRetentionAge(age time.Duration) {
	f.Must(f.Topics.Update(f.T.Context(), f.topic, wire.TopicPatch{Retention: &wire.Retention{Age: new(age.Seconds())}}))
}

func TestUnconsumedShortRetentionHasOneAdvice(t *testing.T) {
	setup{topic: topics.Config{Retention: record.Retention{Age: time.Minute}}}.run(t, func(f *fixture) {
		wantAdvice := func(problems ...string) {
			t.Helper()
			advice := slices.DeleteFunc(f.want(problems...).Problems, func(p wire.Problem) bool { return p.Command == "" })
			if len(advice) != 1 || advice[0].Command != "spillway topic update orders --retention-age 2d" ||
				!strings.Contains(advice[0].Action, "start a consumer, or delete the subscription") {
				t.Errorf("got %+v, want one problem that advises two days and a consumer", advice)
			}
		}
		f.send("a")
		f.Advance(50 * time.Second)
		wantAdvice("error retention 0", "info no_consumer 1")
		f.send("b")
		f.Advance(50 * time.Second)
		wantAdvice("error dropped 1", "info no_consumer 1", "info retention 0")
		f.Advance(2 * time.Hour)
		f.Must(f.Compact.Run(f.T.Context()))
		wantAdvice("error dropped 2") // nothing is stored, but the next message would be lost too

		f.setRetentionAge(48 * time.Hour)
		f.send("c")
		f.Advance(12 * time.Hour)
		f.finish(1)
		if p := f.want("warning dropped 2").Problems[0]; p.Command != "spillway subscription dismiss orders worker dropped" {
			t.Errorf("got the command %q after the loss ended, want a dismissal", p.Command)
		}
	})
}

func TestRetentionAdvice(t *testing.T) {
	age := func(d time.Duration) func(*facts) {
		return func(f *facts) { f.Topic.Config.Retention.Age, f.AgeDeadline = d, now+second }
	}
	full := func(f *facts) { f.Topic.Config.Retention.Bytes, f.BacklogBytes = 1000, 1000 }
	lost := func(f *facts) { f.Loss = diagnose.Loss{Total: 3, At: now, Since: now.Add(-time.Hour)} }
	for name, c := range map[string]struct {
		steps         []func(*facts)
		action, flags string
	}{
		"slow consumers":   {[]func(*facts){age(time.Hour)}, "add more", "--retention-age 2d"},
		"the longest age":  {[]func(*facts){age(queue.MaxTTL)}, "add more", "--retention-age forever"},
		"lost to the size": {[]func(*facts){full, lost}, "add more", "--retention-bytes 2000"},
		"both limits":      {[]func(*facts){age(96 * time.Hour), full}, "add more", "--retention-age 8d --retention-bytes 2000"},
		"paused":           {[]func(*facts){full, func(f *facts) { f.TopicPaused = true }}, "end the pause", "--retention-bytes 2000"},
		"trigger":          {[]func(*facts){full, withTrigger(record.TriggerHealth{})}, "trigger's target", "--retention-bytes 2000"},
		"dead letters":     {[]func(*facts){full, idle, func(f *facts) { f.DeadLetters = true }}, "redrive", "--retention-bytes 2000"},
	} {
		f := facts{Now: now, Topic: &record.Topic{}, Subscription: &record.Subscription{Name: "s"}}
		f.LastClaim = now
		for _, step := range c.steps {
			step(&f)
		}
		harmful := slices.DeleteFunc(diagnose.Problems(&f, "t", record.NoTopics), func(p wire.Problem) bool { return !p.Harmful() })
		if len(harmful) != 1 || harmful[0].Severity != wire.SeverityError || !strings.Contains(harmful[0].Action, c.action) ||
			harmful[0].Command != "spillway topic update t "+c.flags {
			t.Errorf("%s: got %+v, want one error with %q and %q", name, harmful, c.action, c.flags)
		}
	}
}

func TestOnlyAResumeExcusesAMissingConsumer(t *testing.T) {
	setup{topic: topics.Config{Retention: record.Retention{Age: time.Hour}}}.run(t, func(f *fixture) {
		f.acceptLatency(time.Minute)
		f.send("a", "b")
		f.Advance(70 * time.Minute)
		f.setRetentionAge(48 * time.Hour)
		f.want("error no_consumer 2")

		f.Must(f.Topics.Pause(f.T.Context(), f.topic, true))
		f.Advance(time.Hour)
		f.Must(f.Topics.Pause(f.T.Context(), f.topic, false))
		if slices.ContainsFunc(f.report(f.NewProcess()).Problems, func(p wire.Problem) bool { return p.Code == wire.ProblemNoConsumer }) {
			t.Error("got no_consumer before the consumers had time to claim")
		}
		f.Advance(diagnose.IdleAfter)
		f.Must(f.Topics.Update(f.T.Context(), f.topic, wire.TopicPatch{Retention: &wire.Retention{Age: new(0.0)}}))
		f.want("error no_consumer 2")
	})
}
