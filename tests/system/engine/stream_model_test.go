package engine

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// familyMember is the model of one topic of a family.
type familyMember struct {
	name string
	// has are the topic's messages; done are those that its subscription "steady" has acked.
	has, done []message
	// drops means that retention drops consumed messages.
	sealed, drops bool
}

// family applies random operations to a topic and its forks.
type family struct {
	*streamFixture
	rng     *rand.Rand
	members []*familyMember
	names   int
}

// Over weeks of random operations, no operation on one topic of a family may affect the messages of another, and
// nothing may be left once all are deleted. SPILLWAY_FAMILIES sets the number of seeds.
func TestForkFamiliesMatchModel_Slow(t *testing.T) {
	seeds, err := strconv.ParseUint(os.Getenv("SPILLWAY_FAMILIES"), 10, 64)
	if err != nil {
		seeds = 6
	}
	for run := range seeds {
		t.Run(fmt.Sprint("run ", run), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := &family{streamFixture: newStreamFixture(t), rng: seed.Rand(t), members: []*familyMember{{name: "root"}}}
				f.CreateTopic("root", topics.Config{})
				for range 120 {
					f.step(f.members[f.rng.IntN(len(f.members))])
				}
				f.wait(60)
				f.audit()
				for _, m := range f.members {
					f.Must(f.Topics.Delete(t.Context(), m.name))
				}
				f.compactHours(80)
				f.audit()
			})
		})
	}
}

func (f *family) step(m *familyMember) {
	ctx := f.T.Context()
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
		fork := &familyMember{name: f.name(), has: before, drops: m.drops}
		f.Must(f.Topics.Fork(ctx, m.name, fork.name, at))
		f.members = append(f.members, fork)
		f.wantContents(fork.name, fork.has)
	case n < 63:
		at, before := f.position(m, false)
		f.Must(f.Topics.Truncate(ctx, m.name, at))
		m.has = without(m.has, before)
		f.wantContents(m.name, m.has)
	case n < 68 && len(f.members) > 1:
		f.Must(f.Topics.Delete(ctx, m.name))
		f.members = slices.DeleteFunc(f.members, func(o *familyMember) bool { return o == m })
	case n < 71:
		to := f.name()
		f.Must(f.Topics.Rename(ctx, m.name, to, false))
		m.name = to
	case n < 72:
		f.Must(f.Delay.Seal(ctx, m.name, false))
		m.sealed = true
	case n < 76:
		m.drops = !m.drops
		keep := map[bool]time.Duration{true: time.Minute}[m.drops]
		f.Must(f.Topics.Update(ctx, m.name, wire.TopicPatch{Retention: &wire.Retention{Consumed: new(keep.Seconds())}}))
	case n < 86:
		got := f.drain(m.name, "steady")
		f.wantSame("steady of "+m.name, got, without(m.has, m.done))
		m.done = append(m.done, got...)
	case n < 90:
		f.wantSame("a new subscription of "+m.name, f.drain(m.name, "new"), m.has)
		f.Must(f.Topics.DeleteSubscription(ctx, m.name, "new"))
	default:
		f.Advance(time.Duration(f.rng.IntN(3)*f.rng.IntN(3)) * 72 * time.Hour)
		f.wait(1 + f.rng.IntN(3))
	}
}

func (f *family) name() string {
	f.names++
	return fmt.Sprint("t", f.names)
}

// wait runs the compactor for some hours, and then checks all topics.
func (f *family) wait(hours int) {
	f.compactHours(hours)
	for _, m := range f.members {
		if m.drops && hours > 24 {
			m.has = without(m.has, m.done)
		} else if m.drops { // the compactor may not have dropped them yet
			m.has = without(m.has, without(m.done, f.read(m.name)))
		}
		f.wantContents(m.name, m.has)
	}
}

// position returns a random position and the messages before it. For a fork, a position at a message also cuts
// unrelated segments at that message's time.
func (f *family) position(m *familyMember, fork bool) (topics.Start, []message) {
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
	return at.position(), slices.DeleteFunc(slices.Clone(m.has), func(o message) bool {
		if o.id.Segment == at.id.Segment {
			return o.id.Offset >= at.id.Offset
		}
		return !ancestors[o.id.Segment] && (!fork || o.at >= at.at)
	})
}
