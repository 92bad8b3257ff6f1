package cluster_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestNewServerTakesItsShare(t *testing.T) {
	withCluster(t, 2, 6, func(t *testing.T, f *fixture) {
		f.run(15)
		f.wantShares(3, 3)
		before := f.busyOwners()
		added := f.add(nil)
		added.load = 0
		f.run(12)
		f.wantShares(2, 2, 2)
		list := f.wantListed(added)
		for i, owner := range f.busyOwners() {
			if owner != before[i] && owner != added {
				t.Errorf("topic %d moved between the old servers", i)
			}
			for id, s := range list {
				if s.Serves(f.topics[i]) != (id == owner.ID()) {
					t.Errorf("the list is wrong about topic %d on %s", i, id)
				}
			}
		}
		f.WantOps("a busy minute", "get 9, put server 9, query peer secret 63", func() { f.run(60) })
		f.setLoad(0, 0)
		f.run(40)
		f.WantOps("an idle minute", "get 9, put server 9, query peer secret 9", func() { f.run(60) })
	})
}

func TestUnevenSharesDoNotOscillate(t *testing.T) {
	withCluster(t, 4, 5, func(_ *testing.T, f *fixture) {
		f.run(20)
		f.wantStable(200, f.busyOwners()...)
	})
}

func TestTopicsMoveToTheOnlyServerThatReceivesThem(t *testing.T) {
	withCluster(t, 2, 2, func(_ *testing.T, f *fixture) {
		f.servers[0].load = 0
		f.run(90)
		f.wantStable(100, f.servers[1], f.servers[1])
		f.servers[0].load = 40
		f.run(10)
		f.wantShares(1, 1)
	})
}

func TestTopicsAreBalancedIfClientsFollowTheOwner(t *testing.T) {
	withCluster(t, 2, 6, func(_ *testing.T, f *fixture) {
		f.add(nil)
		f.setLoad(0, 0)
		for second := range 90 {
			for _, seg := range f.topics {
				for _, s := range f.servers {
					for i := 0; i < 80 && f.servers[0].SoleOwner(seg.Topic) == s.ID(); i++ {
						s.Observe(seg)
					}
				}
			}
			f.run(1)
			if second > 30 {
				f.wantShares(2, 2, 2)
			}
		}
	})
}

func TestTopicIsSpreadWhileOneServerLacksTheCPU(t *testing.T) {
	for name, c := range map[string]struct {
		load int
		cpu  int64
	}{"the load falls": {10, 40}, "the requests become cheap": {40, 15}} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 3, 1, func(t *testing.T, f *fixture) {
				owner := f.owner()
				owner.cpuPercent.Store(100)
				f.run(1)
				owner.cpuPercent.Store(70)
				f.wantStable(20, owner)
				owner.cpuPercent.Store(90)
				f.run(4)
				f.setLoad(40, 30)
				f.wantStable(60, nil)
				f.setLoad(c.load, c.cpu)
				f.wantStable(10, nil)
				f.run(12)
				if next := f.owner(); next == nil || next.Prefers(f.topics[0]) {
					t.Error("the topic is still spread")
				}
			})
		})
	}
}

func TestManySmallTopicsAreNotSpread(t *testing.T) {
	withCluster(t, 2, 16, func(_ *testing.T, f *fixture) {
		f.setLoad(40, 95)
		f.run(2)
		f.wantStable(30, slices.DeleteFunc(f.busyOwners(), func(s *server) bool { return s == nil })...)
	})
}

func TestSegmentsOfASpreadTopicArePreferredEvenly(t *testing.T) {
	withCluster(t, 4, 1, func(t *testing.T, f *fixture) {
		f.setLoad(40, 90)
		f.run(5)
		f.kill(f.servers[0]) // the next coordinator continues the plan
		f.run(5)
		for n := uint32(1); n <= 20; n++ {
			counts := make([]int, len(f.servers))
			for i := range n {
				seg := &record.Segment{Topic: f.topics[0].Topic, Range: queue.SlotRange{Lo: i * queue.Slots / n, Hi: (i + 1) * queue.Slots / n}}
				servers := 0
				for j, s := range f.servers {
					if s.Prefers(seg) {
						counts[j]++
						servers++
					}
				}
				if servers == 0 || n >= 3 && servers > 1 {
					t.Errorf("%d servers prefer segment %d of %d", servers, i, n)
				}
			}
			if slices.Min(counts) == 0 || slices.Max(counts) > slices.Min(counts)+1 {
				t.Errorf("the servers prefer %v of %d segments", counts, n)
			}
		}
	})
}

func TestBusyTopicIsFoundAmongMany(t *testing.T) {
	withCluster(t, 2, 0, func(t *testing.T, f *fixture) {
		s, hot := f.servers[1], &record.Segment{Topic: f.IDs.Topic()}
		for i := range 100_000 {
			s.Observe(&record.Segment{Topic: queue.TopicID(fmt.Sprintf("%024d", i))})
			if i%100 == 0 {
				s.Observe(hot)
			}
		}
		f.run(3)
		if got := f.wantListed(s)[s.SoleOwner(hot.Topic)].Topics; !slices.Equal(got, []queue.TopicID{hot.Topic}) {
			t.Errorf("the owner has the busy topics %v, want %s", got, hot.Topic)
		}
		allocations := testing.AllocsPerRun(100, func() {
			s.Observe(hot)
			s.Owner("quiet")
			s.Prefers(hot)
		})
		if allocations != 0 {
			t.Errorf("routing a request allocates %v times", allocations)
		}
	})
}
