package trigger_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
)

func TestRefusalsLowerTheConcurrency(t *testing.T) {
	for name, callTime := range map[string]time.Duration{"quick calls": 200 * ms, "slow calls": 20 * sec} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{callTime: callTime, trigger: trigger.Config{BatchSize: 1, Concurrency: 20}}, func(f *fixture) {
				capacity, admitted, refused := 2, 0, 0
				f.setHandler(func(trigger.Batch) (res trigger.Result) {
					f.locked(func() {
						if admitted >= capacity {
							refused++
							res = trigger.Result{Err: errDown, Throttled: true}
							return
						}
						admitted++
						time.AfterFunc(callTime-ms, func() { f.locked(func() { admitted-- }) })
					})
					return res
				})
				f.send(10_000)
				time.Sleep(2*time.Minute + sec)
				possible := 2 * int(2*time.Minute/callTime)
				wantBetween(f, "handled", f.after(0).handled, possible*8/10, possible+10)
				f.locked(func() {
					wantBetween(f, "refused", refused, 1, 40)
					capacity = 20
				})
				time.Sleep(40 * sec)
				s := f.after(0)
				f.want("calls at once after the refusals have ended", s.calls[len(s.calls)-1].running > 15, true)
			})
		})
	}
}

func TestFullTargetOfJobsIsNotFailing(t *testing.T) {
	inBothRunners(t, setup{trigger: asyncTrigger(1000)}, func(j *jobTarget) {
		j.locked(func() { j.capacity = 5 })
		j.send(200)
		burst := len(j.after(100 * ms).calls) // these were claimed before the first refusal
		j.runMinutes(10)
		s := j.after(0)
		wantBetween(j.fixture, "calls at first", burst, 6, 100)
		wantBetween(j.fixture, "further calls in ten minutes", len(s.calls)-burst, 5, 45)
		wantBetween(j.fixture, "time of dispatchers", s.billed, 0, 30*sec)
		j.want("jobs, failures", []int{j.accepted, j.health().Failures}, "[5 0]")

		j.ack(j.take(0).Receipt)
		j.after(sec)
		j.locked(func() {
			j.want("jobs after an ack", len(j.open), 5)
			j.capacity = 0
		})
		j.runMinutes(2)
		j.wantOpen("after the refusals have ended", 0, 199)
	})
}
