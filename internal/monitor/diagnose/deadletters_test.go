package diagnose_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func withDeadLetters(t *testing.T, n int, trace string, test func(f *fixture)) {
	setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}.run(t, func(f *fixture) {
		for range n {
			f.send("a")
			f.Must(f.Consume.Release(f.T.Context(), "orders", "worker", f.claim(1), consume.ReleaseOptions{Reason: "declined", StackTrace: trace}))
		}
		test(f)
	})
}

func TestDeadLetterCountAndItsCost(t *testing.T) {
	for name, tc := range map[string]struct {
		failed, counted int
		trace, cause    string
		queries         int
	}{
		"without traces":   {100, 100, "", "100 messages", 3},
		"with traces":      {100, 100, strings.Repeat("x", 4000), "100 messages", 7},
		"beyond the limit": {1100, 1036, "", "At least", 32},
	} {
		t.Run(name, func(t *testing.T) {
			withDeadLetters(t, tc.failed, tc.trace, func(f *fixture) {
				f.Advance(time.Minute)
				f.report(f.NewProcess()) // stores a sample, which is due once a minute
				reads := fmt.Sprintf("get 1, get cursor 1, get head 2, get name 2, query page %d, query topic 2", tc.queries)
				f.WantOps("diagnosis", reads, func() { f.wantCause(fmt.Sprint("warning dead_letters ", tc.counted), tc.cause) })
			})
		})
	}
}

func TestNoRedriveIsAdvisedForDeadLettersThatAreGone(t *testing.T) {
	for name, remove := range map[string]func(f *fixture){
		"discarded": func(f *fixture) {
			f.Must(f.Redrive.Start(f.T.Context(), "dead", record.RedriveConfig{Discard: true}))
			f.Must(f.Redrive.Run(f.T.Context()))
		},
		"expired": func(f *fixture) {
			f.Must(f.Topics.Update(f.T.Context(), "dead", wire.TopicPatch{Retention: &wire.Retention{Age: new(60.0)}}))
			f.Advance(75 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withDeadLetters(t, 2, "", func(f *fixture) {
				wantAdvice := func(want bool) {
					if p := f.want("warning dead_letters 2").Problems[0]; strings.Contains(p.Action, "redrive") != want || (p.Command != "") != want {
						f.T.Errorf("got %+v, want advice to redrive: %t", p, want)
					}
				}
				wantAdvice(true)
				remove(f)
				wantAdvice(false)
				f.Advance(5 * time.Minute)
				f.want()
			})
		})
	}
}

func TestAdviceForDeadLettersThatCannotReturn(t *testing.T) {
	const toNewTopic = `"spillway redrive dead --source-topic orders --source-subscription worker --to NEW_TOPIC"`
	for name, tc := range map[string]struct {
		sealed bool
		fence  string
		want   string
	}{
		"open":   {want: `"spillway redrive dead --source-topic orders --source-subscription worker"`},
		"sealed": {sealed: true, want: toNewTopic},
		"fenced": {fence: "writer", want: toNewTopic},
	} {
		t.Run(name, func(t *testing.T) {
			withDeadLetters(t, 1, "", func(f *fixture) {
				ctx := f.T.Context()
				f.Must(f.Topics.Fence(ctx, "orders", tc.fence, nil))
				if tc.sealed {
					f.Must(f.Topics.MarkSealed(ctx, "orders", false))
				}
				report := f.want("warning dead_letters 1")
				if got := report.Problems[0].Action; !strings.Contains(got, tc.want) || strings.Count(got, `"spillway `) != 1 {
					f.T.Errorf("got the action %q, want only the command %s", got, tc.want)
				}
				hidden := diagnose.Problems(&report.Facts, "orders", record.NewScope([]string{"orders"}))[0].Action
				if canReturn := !tc.sealed && tc.fence == ""; strings.Contains(hidden, "redrive") != canReturn {
					f.T.Errorf("without the dead-letter topic's name, got the action %q, want a redrive in it: %t", hidden, canReturn)
				}
			})
		})
	}
}
