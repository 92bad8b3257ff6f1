package diagnose_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const day = 24 * time.Hour

// withClockOff starts a process whose clock is off by d.
func (f *fixture) withClockOff(d time.Duration) *testsys.Process {
	return f.NewProcess(func(deps *system.Deps) { deps.Clock = func() time.Time { return f.Now().Add(d) } })
}

func (f *fixture) wantCommand(problem, command string) {
	f.T.Helper()
	if p := f.report(f.NewProcess()).Problems; len(p) == 0 || p[0].Code != problem || !strings.HasPrefix(p[0].Command, command) {
		f.T.Errorf("got %+v, want %s with the command %s", p, problem, command)
	}
}

func TestMessagesStoredWithClockBehindCountAsDropped(t *testing.T) {
	for name, commits := range map[string]uint64{"in the head": 3, "in a page": 20} {
		t.Run(name, func(t *testing.T) {
			setup{topic: topics.Config{Retention: topics.Retention{Age: 7 * day}}}.run(t, func(f *fixture) {
				f.Advance(2 * day)
				behind := f.withClockOff(-30 * day)
				f.send("before")
				for range commits {
					behind.Send(f.topic, produce.Message{Body: []byte("x")})
				}
				for range commits { // with 20, these move the earlier ones out of the head
					f.send("after")
				}
				f.claim(100)
				if st := f.want(fmt.Sprint("warning dropped ", commits)); st.InFlight != 1+commits || st.Dropped != commits {
					f.T.Errorf("got %d in flight and %d dropped, want %d and %d", st.InFlight, st.Dropped, 1+commits, commits)
				}
			})
		})
	}
}

func TestClaimsAndRetriesOfClockAheadAreReported(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.send("a", "b", "c")
		longest := consume.ReleaseOptions{HasDelay: true, Delay: queue.MaxReleaseDelay}
		f.Must(f.Consume.Release(f.T.Context(), f.topic, "worker", f.claim(1), longest))
		f.want("info backoff 1")

		ahead := f.withClockOff(400 * day)
		receipts := testsys.Receipts(ahead.Claim(f.topic, "worker", 3))
		f.want("error wrong_clock 3")
		f.wantCommand("wrong_clock", "spillway pending release orders worker --all")

		f.Must(ahead.Consume.Release(f.T.Context(), f.topic, "worker", receipts, consume.ReleaseOptions{HasDelay: true, Delay: time.Second}))
		f.want("error wrong_clock 3", "info backoff 3")
		f.wantCommand("wrong_clock", "spillway pending retry orders worker --all")
	})
}

func TestSegmentOfClockAheadIsReportedUntilSplit(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.withClockOff(365*day).Send(f.topic, produce.Message{Body: []byte("x")})
		f.send("later")
		f.Ack(f.topic, "worker", f.claim(2)...)
		f.want("warning wrong_clock 0")
		segment := f.Topic(f.topic).Open[0].ID
		f.wantCommand("wrong_clock", "spillway segments split orders "+string(segment))
		f.Must(f.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: f.topic, Segment: segment}))
		f.want()
	})
}

func TestFutureTimesDoNotHideAbsentConsumer(t *testing.T) {
	const absent = "info no_consumer: No consumer has claimed for 10 minutes, with 5 messages to process."
	future := now.Add(365 * day)
	checkRules(t, row("wrong clock", absent, idle, func(f *facts) {
		f.LastClaim, f.Subscription.Modified, f.Topic.Modified = future, future, future
	}))
}
