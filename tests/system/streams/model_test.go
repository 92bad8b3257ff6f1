package streams

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// member is what one topic of a family must hold.
type member struct {
	name string
	// has are its messages; done those that its steady subscription has finished.
	has, done []message
	// drops says that its retention drops what is consumed.
	sealed, drops bool
}

// family is a topic and its forks, which change at random.
type family struct {
	*rig
	rng     *rand.Rand
	members []*member
	names   int
}

// TestFamilies: whatever is done to one topic of a family, over weeks, all others keep their messages; and when all are deleted
// nothing is left. SPILLWAY_FAMILIES is the number of seeds.
func TestFamilies(t *testing.T) {
	seeds, err := strconv.ParseUint(os.Getenv("SPILLWAY_FAMILIES"), 10, 64)
	if err != nil {
		seeds = 6
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &family{rig: newRig(t), rng: rand.New(rand.NewPCG(seed, 14)), members: []*member{{name: "root"}}}
				f.create("root", topics.Config{})
				for range 120 {
					f.step(f.members[f.rng.IntN(len(f.members))])
				}
				f.wait(60)
				f.audit()
				for _, m := range f.members {
					f.ok(f.Topics.Delete(t.Context(), m.name))
				}
				f.hours(80)
				f.audit()
			})
		})
	}
}

func (f *family) step(m *member) {
	ctx := f.t.Context()
	switch n := f.rng.IntN(100); {
	case n < 25 && !m.sealed:
		m.has = append(m.has, f.send(m.name, 1+f.rng.IntN(60))...)
	case n < 45 && !m.sealed:
		for range 3 {
			f.reshape(m.name, f.rng.IntN(100))
			m.has = append(m.has, f.send(m.name, f.rng.IntN(3))...)
		}
	case n < 55 && len(f.members) < 5:
		at, before := f.position(m, true)
		fork := &member{name: f.name(), has: before, drops: m.drops}
		f.ok(f.Topics.Fork(ctx, m.name, fork.name, at))
		f.members = append(f.members, fork)
		f.holds(fork.name, fork.has)
	case n < 63:
		at, before := f.position(m, false)
		f.ok(f.Topics.Truncate(ctx, m.name, at))
		m.has = without(m.has, before)
		f.holds(m.name, m.has)
	case n < 68 && len(f.members) > 1:
		f.ok(f.Topics.Delete(ctx, m.name))
		f.members = slices.DeleteFunc(f.members, func(o *member) bool { return o == m })
	case n < 71:
		to := f.name()
		f.ok(f.Topics.Rename(ctx, m.name, to, false))
		m.name = to
	case n < 72:
		f.ok(f.Delay.Seal(ctx, m.name, false))
		m.sealed = true
	case n < 76:
		m.drops = !m.drops
		keep := map[bool]time.Duration{true: time.Minute}[m.drops]
		f.ok(f.Topics.Update(ctx, m.name, wire.TopicPatch{Retention: &wire.Retention{Consumed: new(keep.Seconds())}}))
	case n < 86:
		got := f.drain(m.name, "steady")
		f.same("steady of "+m.name, got, without(m.has, m.done))
		m.done = append(m.done, got...)
	case n < 90:
		f.same("a new subscription of "+m.name, f.drain(m.name, "new"), m.has)
		f.ok(f.Topics.DeleteSubscription(ctx, m.name, "new"))
	default:
		f.pass(time.Duration(f.rng.IntN(3)*f.rng.IntN(3)) * 72 * time.Hour)
		f.wait(1 + f.rng.IntN(3))
	}
}

func (f *family) name() string {
	f.names++
	return fmt.Sprint("t", f.names)
}

// wait lets the compactor work, and checks all topics.
func (f *family) wait(hours int) {
	f.hours(hours)
	for _, m := range f.members {
		if m.drops && hours > 24 {
			m.has = without(m.has, m.done)
		} else if m.drops { // it may be late
			m.has = without(m.has, without(m.done, f.read(m.name)))
		}
		f.holds(m.name, m.has)
	}
}

// position draws one, and gives the messages before it. For a fork, a message also stands for its time.
func (f *family) position(m *member, fork bool) (topics.Start, []message) {
	if len(m.has) == 0 || f.rng.IntN(4) == 0 {
		return latest(), slices.Clone(m.has)
	}
	at := m.has[f.rng.IntN(len(m.has))]
	if f.rng.IntN(2) == 0 {
		return at.time(), slices.DeleteFunc(slices.Clone(m.has), func(o message) bool { return o.at >= at.at })
	}
	ancestors := make(map[queue.SegmentID]bool)
	for _, seg := range slices.Backward(f.segments(m.name)) {
		for _, id := range seg.Predecessors {
			ancestors[id] = ancestors[id] || ancestors[seg.ID] || seg.ID == at.id.Segment
		}
	}
	return at.place(), slices.DeleteFunc(slices.Clone(m.has), func(o message) bool {
		if o.id.Segment == at.id.Segment {
			return o.id.Offset >= at.id.Offset
		}
		return !ancestors[o.id.Segment] && (!fork || o.at >= at.at)
	})
}
