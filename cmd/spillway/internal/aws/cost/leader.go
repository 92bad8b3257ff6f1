package cost

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/produce"
)

const (
	// maxLeaderGap bounds the simulated time between two messages. After it, each message costs the leader the same.
	maxLeaderGap = 4 * time.Hour
	// leaderWarmup lets the periods of a steadily active topic grow to their full length.
	leaderWarmup = time.Hour
	// The repair scan visits each topic once an hour, but only scanTopicsPerHour of them, unless a pass would take too long.
	scanTopicsPerHour = 300
)

// activeTopic is what determines the leader's work for one topic.
type activeTopic struct {
	stack            Stack
	gap              time.Duration
	groups, segments int
	keep, consumed   time.Duration
}

// topicCost is what one topic costs the leader in a month.
type topicCost struct{ hourlyScan, traffic float64 }

// leaderMonthly returns what the workload's topics add to the cost of an idle leader.
func (e *Estimator) leaderMonthly(ctx context.Context, w Workload) (float64, error) {
	gap := min(max(w.realGap().Round(time.Minute), time.Minute), maxLeaderGap)
	topic := activeTopic{stack: w.Stack, gap: gap, groups: w.Groups, segments: w.Segments, keep: w.Keep, consumed: w.Consumed}
	if w.API == SQS {
		topic.keep, topic.consumed = 0, QueueKeep
	}
	one, err := e.leaders.get(topic, func() (topicCost, error) {
		without, err := topic.measureLeader(ctx, false, false)
		quiet, quietErr := topic.measureLeader(ctx, true, false)
		active, activeErr := topic.measureLeader(ctx, true, true)
		return topicCost{hourlyScan: quiet - without, traffic: active - quiet}, errors.Join(err, quietErr, activeErr)
	})
	if err != nil {
		return 0, fmt.Errorf("leader of an active topic: %w", err)
	}
	n := float64(w.topics() * (1 + w.Forwards))
	scanned := min(n, max(scanTopicsPerHour, n/maintenance.PassTime.Hours()))
	return n*one.traffic*min(1, maxLeaderGap.Seconds()/w.realGap().Seconds()) + scanned*one.hourlyScan, nil
}

// measureLeader returns the monthly cost of a leader with or without the topic. An active topic gets a message once in its gap,
// which is consumed at once.
func (t activeTopic) measureLeader(ctx context.Context, exists, active bool) (float64, error) {
	v := newSimulation(Workload{Batch: 1, Size: 1, Rate: 1, Segments: t.segments, Groups: t.groups, Keep: t.keep, Consumed: t.consumed})
	if exists {
		if err := v.prepare(ctx); err != nil {
			return 0, err
		}
	}
	if err := v.settleLeader(ctx); err != nil {
		return 0, err
	}
	ticks, gap := 0, int(t.gap/time.Minute)
	tick := func(f *function) error {
		if active && ticks%gap == 0 {
			if _, err := v.unmetered.Produce.Produce(ctx, produce.Request{Topic: topicName, Messages: []produce.Message{{}}}); err != nil {
				return err
			}
			for g := range t.groups {
				if _, err := v.receive(ctx, g); err != nil {
					return err
				}
			}
		}
		ticks++
		if _, err := v.unmetered.Compact.Run(ctx); err != nil {
			return err
		}
		return f.tick(ctx, t.stack, newRunLog("leader", t.stack))
	}
	warmup, measured := int(max(leaderWarmup, t.gap)/time.Minute), (leaderLifetime+gap-1)/gap*gap
	used, err := v.measure(v.function(), time.Minute, warmup, measured, tick)
	if err != nil {
		return 0, err
	}
	return leaderRuns * t.stack.leaderCost(used) / float64(measured), nil
}

// leaderCost returns the cost of the leader's store requests and time.
func (s Stack) leaderCost(u *FunctionUsage) float64 {
	a := s.assumptions()
	return u.stores(Stack{}).Total + a.seconds(u)*a.LeaderGB*lambdaGBs
}
