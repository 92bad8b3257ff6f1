package doctor_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
)

func isLatency(f doctor.Finding) bool { return f.Check == "stack.latency" }

func TestQuietSubscriptionsAreAdvisedToUseATrigger(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		pause, after time.Duration
		want         string
	}{
		"a new stack":  {5 * time.Second, 0, "after a few seconds without messages, a worker takes up to 5s"},
		"a late pause": {20 * time.Second, time.Minute, "after 1m without messages, a worker takes up to 20s"},
		"long polls":   {0, time.Minute, "long polls, which Lambda bills"},
	} {
		t.Run(name, func(t *testing.T) {
			f := healthy()
			consume := f.Functions[doctor.Consume]
			consume.Value.PollPause, consume.Value.PollPauseAfter = c.pause, c.after
			f.Functions[doctor.Consume] = consume
			findings := doctor.Examine(f)
			i := slices.IndexFunc(findings, isLatency)
			if i < 0 {
				t.Fatal("got no advice")
			}
			if got := findings[i]; got.Status != doctor.OK || !strings.Contains(got.Message, c.want) || !strings.Contains(got.Message, "use a trigger") {
				t.Errorf("got %+v, want the status ok, %q and a trigger", got, c.want)
			}
		})
	}
}

func TestUnreadFunctionGivesNoAdviceOnLatency(t *testing.T) {
	t.Parallel()
	f := healthy()
	f.Functions[doctor.Consume] = doctor.Fact[doctor.Lambda]{Failure: &doctor.LookupError{Kind: doctor.Denied}}
	if slices.ContainsFunc(doctor.Examine(f), isLatency) {
		t.Error("got advice, although the poll pause is unknown")
	}
}
