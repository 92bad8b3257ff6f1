package fsck_test

import (
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// TestPlantedInSplitsAndForks damages a topic that was split into three segments and then forked twice.
func TestPlantedInSplitsAndForks(t *testing.T) {
	sealed := func(m *topics.Map) record.Segment { return *m.Segment(m.Open[0].Predecessors[0]) }
	withoutSuccessor := func(i int) func(*rig, *topics.Map) {
		return func(r *rig, m *topics.Map) {
			seg := sealed(m)
			seg.Successors = slices.Delete(slices.Clone(seg.Successors), i, i+1)
			r.put(&seg)
		}
	}
	for name, c := range map[string]struct {
		kind   fsck.Kind
		text   string
		damage func(*rig, *topics.Map)
	}{
		"first successor":   {fsck.Inconsistent, "do not take all of its slots", withoutSuccessor(0)},
		"middle successor":  {fsck.Inconsistent, "do not take all of its slots", withoutSuccessor(1)},
		"last successor":    {fsck.Inconsistent, "do not take all of its slots", withoutSuccessor(2)},
		"middle descriptor": {fsck.Inconsistent, "do not cover all slots", func(r *rig, m *topics.Map) { r.drop(m.Open[1]) }},
		"last descriptor":   {fsck.Inconsistent, "do not cover all slots", func(r *rig, m *topics.Map) { r.drop(m.Open[2]) }},
		"head sealed alone": {fsck.Inconsistent, "whether it is sealed", func(r *rig, _ *topics.Map) {
			h := *r.head("orders")
			h.Sealed = true
			r.put(&h)
		}},
		"second fork forgotten": {fsck.Inconsistent, "does not know of the fork", func(r *rig, m *topics.Map) {
			topic := *m.Topic
			topic.Forks = topic.Forks[:1]
			r.put(&topic)
		}},
		"second fork gone": {fsck.Missing, "one of its forks is gone", func(r *rig, _ *topics.Map) { r.drop(r.topic("second")) }},
	} {
		t.Run(name, func(t *testing.T) {
			r, ctx := newRig(t, "memory"), t.Context()
			_, err := r.sys.Scale.Split(ctx, scale.SplitRequest{Topic: "orders", Segment: r.head("orders").Segment, Into: 3})
			r.must(err)
			for _, fork := range []string{"first", "second"} {
				_, _, err := r.sys.Topics.Fork(ctx, "orders", fork, topics.Start{Kind: topics.StartLatest})
				r.must(err)
			}
			if found, _ := r.check(fsck.Options{}); len(found) > 0 {
				t.Fatalf("before the damage: %+v", found[0])
			}
			m, err := r.sys.Topics.Reload(ctx, "orders")
			r.must(err)
			c.damage(r, m)
			found, _ := r.check(fsck.Options{})
			(&planted{name: name, kind: c.kind, text: c.text}).expect(t, found, 0)
		})
	}
}
