package cost

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/background/compact"
)

// A retention pass has a fixed cost, which all messages that it drops share. A busy topic produces many more messages
// between two passes than a run can simulate, so the run alone would overstate that cost. A second run of a single call
// measures it, and the bill charges the sample only its share. TestShortSampleMatchesSteadyLoad checks the result.

// passInterval returns the time between two retention passes over a topic that gets a produce call once in gap.
func (w *Workload) passInterval(gap time.Duration) time.Duration {
	if w.Consumed == 0 && w.API != SQS {
		return compact.AgePassInterval(w.lifetime())
	}
	// The oldest message waits until the topic is no longer small, at most for the delay.
	untilLarge := compact.SmallTopicBytes/float64(w.callMessages()*w.Size)*gap.Seconds() - w.lifetime().Seconds()
	delay := time.Duration(min(untilLarge, compact.SmallTopicDelay(w.lifetime()).Seconds())) * time.Second
	return max(delay, compact.ConsumedPassInterval(w.lifetime()))
}

// passesPerCall returns each call's share of a pass, which drops the oldest call and those of the following passInterval.
func (w *Workload) passesPerCall(gap time.Duration) float64 {
	return 1 / float64(w.passInterval(gap)/gap+1)
}

// measureSingleCall records in u the compactor's usage for a topic that receives only one produce call.
func measureSingleCall(ctx context.Context, w Workload, u *Usage) error {
	w.Server, w.Replays = false, 0
	v := newSimulation(w)
	v.fixedCommits = 1
	single, err := v.run(ctx)
	if err != nil {
		return fmt.Errorf("run of a single call: %w", err)
	}
	u.SingleCallCompact, u.SingleCallRetention = single.Compact, single.Retention
	return nil
}

// compactorCost returns what the compactor costs for the sample under a steady load, given the cost of a usage.
func (u *Usage) compactorCost(w Workload, of func(*FunctionUsage) float64) float64 {
	calls := float64(u.Messages) / float64(w.callMessages())
	// The sum counts, because the pass of one run may be part of Compact, and that of the other part of Retention.
	sample, single := of(&u.Compact)+of(&u.Retention), of(&u.SingleCallCompact)+of(&u.SingleCallRetention)
	perCall := (sample - single) / cmp.Or(calls-1, 1)
	fixed := min(max(0, single-perCall), sample)
	// share is the part of a pass that belongs to the sample.
	share := min(1, calls*w.gap().Seconds()/w.passInterval(w.gap()).Seconds())
	// A run shortens long gaps, and then needs fewer passes than the workload.
	missing := calls * (w.passesPerCall(w.realGap()) - w.passesPerCall(w.gap()))
	return sample - (1-share)*fixed + missing*min(fixed, of(&u.SingleCallRetention))
}
