package engine

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// TestMain makes the default run short and repeatable. rapid's own variables and flags override it.
func TestMain(m *testing.M) {
	for _, d := range []struct{ variable, flag, value string }{
		{"RAPID_CHECKS", "rapid.checks", "20"},
		{"RAPID_STEPS", "rapid.steps", "80"},
		{"RAPID_SEED", "rapid.seed", "1"},
	} {
		if os.Getenv(d.variable) == "" {
			if err := flag.Set(d.flag, d.value); err != nil {
				panic(err)
			}
		}
	}
	m.Run()
}

// TestManagementModelOnEmbeddedStores_Slow runs a tenth of the sequences, because each commit waits for the disk.
func TestManagementModelOnEmbeddedStores_Slow(t *testing.T) {
	checks := flag.Lookup("rapid.checks").Value
	all, err := strconv.Atoi(checks.String())
	if err == nil {
		err = checks.Set(strconv.Itoa((all + 9) / 10))
	}
	if err != nil {
		t.Fatal(err)
	}
	defer checks.Set(strconv.Itoa(all)) //nolint:errcheck // the value is a valid number
	parent := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(parent, "")
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir) //nolint:errcheck // removal only saves space in a long run
		defer faketime.SerializeTimers()()
		rapid.SyncTest(t, func(t *rapid.T) { runSequence(t, filepath.Join(dir, "data")) })
	})
}

func TestManagementModelOnStoresWithTimeToLive_Slow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		defer faketime.SerializeTimers()()
		rapid.SyncTest(t, func(t *rapid.T) { runSequence(t, "") })
	})
}

// modelRun is one sequence of operations.
type modelRun struct {
	*deployment
	*model
	// serial is the last number assigned to a topic or message. A restore does not reset it.
	serial int
	// backupModel is the model at the time of the latest backup.
	backupModel *model
}

func runSequence(t *rapid.T, dir string) {
	r := &modelRun{deployment: newDeployment(t, dir), model: &model{topics: make(map[topicID]*modelTopic), links: make(map[string]topicID)}}
	defer r.stop()
	r.setUp()
	actions := make(map[string]func(*rapid.T))
	for _, op := range r.operations() {
		for i := range op.weight {
			// The number comes first because rapid prefers the first names in sorted order.
			actions[fmt.Sprint(i, " ", op.name)] = func(*rapid.T) { r.step(op.do) }
		}
	}
	t.Repeat(actions)
	r.step(func() { r.passHours(3) })
	r.step(r.restart)
	if dir != "" {
		r.step(r.takeBackup)
		r.step(r.restoreBackup)
	}
	for _, topic := range r.sortedTopics() {
		for _, sub := range topic.sortedSubs() {
			r.drain(topic, sub, acknowledge)
		}
		r.replay(topic)
	}
	r.fsck()
}

// setUp starts with dead letters and a fork, so that short sequences have something to combine.
func (r *modelRun) setUp() {
	source, dead := r.createTopic("a"), r.createTopic("b")
	r.addSubscription(source, &modelSubscription{name: "s1", ordered: true, deadLetters: dead.id}, earliest())
	r.addSubscription(dead, &modelSubscription{name: "s1", ordered: true}, earliest())
	r.step(func() { r.produceTo(source) })
	r.step(func() { r.drain(source, source.subs["s1"], reject) })
	r.step(func() { r.produceTo(source) })
	r.step(r.fork)
}

// step runs an operation, and waits until cached topics have expired.
//
// Operations happen in the first 20 minutes of an hour, and retention limits end on a half hour, so no message is ever
// exactly at a limit.
func (r *modelRun) step(operation func()) {
	if time.Now().Minute() >= 15 {
		r.passHours(1)
	}
	r.applyRetention(time.Now())
	operation()
	r.applyRetention(time.Now())
	time.Sleep(3 * time.Second)
}

func (r *modelRun) next() int {
	r.serial++
	return r.serial
}

// tick advances the clock to the next tenth of a second and returns it. Messages appended next get that visible time.
func tick() time.Time {
	time.Sleep(time.Until(time.Now().Truncate(tickLength).Add(tickLength)))
	return time.Now()
}

const tickLength = 100 * time.Millisecond

func pick[T any](r *modelRun, label string, from ...T) T {
	return rapid.SampledFrom(from).Draw(r.t, label)
}

// pickIndex is like pick, but draws an index, which keeps large values out of rapid's log.
func pickIndex[T any](r *modelRun, label string, from []T) T {
	return from[rapid.IntRange(0, len(from)-1).Draw(r.t, label)]
}
