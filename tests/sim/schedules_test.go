package sim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/schedule"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// schedules is a workload in which all processes run schedules, while schedules are replaced and deleted and segments
// are split. It wraps the store and counts the occurrences that the schedules advance past. At the end, the topics must
// contain exactly those occurrences.
type schedules struct {
	meta.Store
	w      *world
	passed map[string]int
}

func runSchedules(w *world) {
	s := &schedules{Store: w.rawMeta, w: w, passed: make(map[string]int)}
	w.records, w.objects = s, w.rawBlobs
	if m := w.opts.Mutation; m != nil {
		w.records = m.Records(s, nil)
	}
	w.instances, w.profile.processFaults = append(w.instances, w.newInstance()), max(w.profile.processFaults, 50)
	w.load = &workload{w: w, topics: []*topicSpec{{name: "a"}, {name: "b"}}, weights: []int{12, 4, 2}, actions: []action{
		{begin: s.run}, {begin: s.change}, {begin: s.split},
	}}
	w.healed.Store(true)
	for _, t := range w.load.topics {
		w.load.createTopic(t)
		w.runUntilIdle()
	}
	w.healed.Store(false)
	for ; w.step <= w.opts.Steps && w.result.Finding == nil; w.step++ {
		w.quiesce()
		w.takeStep()
	}
	w.quiesce()
	for _, i := range w.instances {
		w.resume(i)
	}
	w.healed.Store(true)
	for w.runUntilIdle(); w.deliverLate(); {
		w.runUntilIdle()
	}
	s.checkOccurrences()
	w.fsck()
}

func (s *schedules) run(l *workload) bool {
	run := pick(l, []func(*schedule.Service, context.Context) (schedule.Report, error){(*schedule.Service).Run, (*schedule.Service).Tick})
	return l.call("run-schedules", func(ctx context.Context, sys *system.System) error {
		_, err := run(sys.Schedules, ctx)
		return err
	}, nil)
}

func (s *schedules) split(l *workload) bool {
	topic, slot := pick(l, l.topics).name, queue.Slot(l.w.rng.Uint32())
	return l.call("split "+topic, func(ctx context.Context, sys *system.System) error {
		m, err := sys.Catalog.Reload(ctx, topic)
		if err == nil {
			_, err = sys.Scale.Split(ctx, scale.SplitRequest{Topic: topic, Segment: m.Route(slot).ID})
		}
		return err
	}, nil)
}

func (s *schedules) change(l *workload) bool {
	topic, name := pick(l, l.topics).name, pick(l, []string{"x", "y"})
	if l.w.rng.IntN(6) == 0 {
		return l.call("delete-schedule "+topic+"/"+name, func(ctx context.Context, sys *system.System) error {
			return sys.Schedules.Delete(ctx, topic, name)
		}, nil)
	}
	when := pick(l, []record.Timing{{Interval: time.Second}, {Interval: 3 * time.Second}, {Cron: "* * * * *"}})
	message := record.ScheduledMessage{Key: fmt.Append(nil, l.w.opCount)}
	return l.call("put-schedule "+topic+"/"+name, func(ctx context.Context, sys *system.System) error {
		_, _, err := sys.Schedules.Put(ctx, topic, name, when, message)
		return err
	}, nil)
}

func (s *schedules) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	old, _, _ := meta.Fetch[*record.Schedule](ctx, s.Store, ops[0].Target())
	results, err := s.Store.Transact(ctx, ops)
	if now, _, _ := meta.Fetch[*record.Schedule](ctx, s.Store, ops[0].Target()); old != nil && now != nil && now.Last != old.Last {
		if now.Last < old.Next || now.Last < old.Last || now.Last > s.w.clients.now().Add(maxSkew) {
			s.w.violation("schedules", "%s occurs at %s, but was due at %s", now.Name, now.Last, old.Next)
		}
		s.passed[fmt.Sprintf("%s %s %s", old.Name, old.Message.Key, now.Last)]++
		s.w.count("occurrences")
	}
	return results, err
}

func (s *schedules) checkOccurrences() {
	w := s.w
	now := w.instances[0].now()
	err := w.runOp("account", func(ctx context.Context, sys *system.System) error {
		_, err := sys.Schedules.Run(ctx)
		return err
	}, nil)
	for _, item := range w.rawMeta.All() {
		if one, ok := item.Record.(*record.Schedule); ok && one.Next <= now {
			w.violation("schedules", "%s stays due: %v", one.Name, err)
		}
	}
	for _, t := range w.load.topics {
		if err := s.read(t.name); err != nil {
			w.violation("schedules", "read %s: %v", t.name, err)
		}
	}
	maps.DeleteFunc(s.passed, func(_ string, n int) bool { return n == 0 })
	if len(s.passed) > 0 {
		w.violation("schedules", "occurrences minus their messages, want none: %v", s.passed)
	}
}

func (s *schedules) read(topic string) error {
	sys := system.New(system.Deps{Meta: s.w.rawMeta, Blob: s.w.rawBlobs})
	for req := (logread.PeekRequest{Topic: topic, Limit: queue.MaxPageSize}); ; {
		page, err := sys.LogRead.Peek(s.w.background(), req)
		for _, d := range page.Deliveries {
			index, err := batch.OpenIndex(d.Data)
			if err != nil {
				return err
			}
			for _, e := range index.Entries() {
				headers := e.Headers.Map()
				s.passed[fmt.Sprintf("%s %s %s", headers[schedule.HeaderName], e.Key, headers[schedule.HeaderTime])]--
			}
		}
		req.Cursor = page.Next
		if page.Next == "" {
			return err
		}
	}
}

// TestSeedsSchedules simulates SPILLWAY_SIM_SEEDS runs from SPILLWAY_SIM_SEED.
func TestSeedsSchedules(t *testing.T) {
	counts := make(map[string]int)
	for n := range envNumber(t, "SPILLWAY_SIM_SEEDS", 6) {
		seed := envNumber(t, "SPILLWAY_SIM_SEED", 1) + n
		res := simulate(t, Options{Seed: seed, Steps: 1500, script: runSchedules})
		if res.Finding != nil {
			t.Fatalf("%s\nseed %d: %s", res.Text(), seed, res.Finding)
		}
		for _, what := range []string{"occurrences", "kills", "freezes", "late requests"} {
			counts[what] += res.Counts[what]
		}
	}
	t.Log(counts)
	if slices.Contains(slices.Collect(maps.Values(counts)), 0) {
		t.Error("some kind of event never occurred in any run")
	}
}

// twoWrites executes a schedule's append separately from the rest of its transaction.
type twoWrites struct {
	meta.Store
	appendFirst bool
}

func (s twoWrites) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	last := len(ops) - 1
	if _, ok := ops[last].(record.Append); !ok {
		return s.Store.Transact(ctx, ops)
	}
	first, second := ops[:last], ops[last:]
	if s.appendFirst {
		first, second = second, first
	}
	firstResults, err := s.Store.Transact(ctx, first)
	if err != nil {
		return nil, err
	}
	secondResults, err := s.Store.Transact(ctx, second)
	if err != nil {
		return nil, err
	}
	if s.appendFirst {
		return append(secondResults, firstResults...), nil
	}
	return append(firstResults, secondResults...), nil
}

func TestSchedulesInTwoWritesAreFound(t *testing.T) {
	for _, appendFirst := range []bool{true, false} {
		m := &Mutation{Records: func(s meta.Store, _ *rand.Rand) meta.Store { return twoWrites{s, appendFirst} }}
		for seed := uint64(1); simulate(t, Options{Seed: seed, Steps: 1500, script: runSchedules, Mutation: m}).Finding == nil; seed++ {
			if seed == 100 {
				t.Fatalf("mutation not detected (appendFirst=%v)", appendFirst)
			}
		}
	}
}
