package cluster_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/cluster"
)

const slowWarning = "another server is slow"

func TestSlowOwnerLosesItsTopicsUntilItRecovers(t *testing.T) {
	for name, delay := range map[string]func(*server, int64){
		"its network": func(s *server, millis int64) { s.networkMillis.Store(millis) },
		"its connection to the store": func(s *server, millis int64) {
			s.callMillis.Store(millis)
			s.writeMillis.Store(millis / 2)
		},
	} {
		for i := range 2 {
			t.Run(fmt.Sprintf("%s, server %d", name, i), func(t *testing.T) {
				withCluster(t, 3, 3, func(t *testing.T, f *fixture) {
					slow := f.servers[i]
					delay(slow, 400)
					f.run(12)
					for range 10 {
						if slices.Contains(f.quietOwners(2), slow) || slices.Contains(f.busyOwners(), slow) {
							t.Fatal("the slow server owns a topic")
						}
						f.run(10)
					}
					if other := f.servers[2]; other.logged(slowWarning) != 1 || other.SlowPeers() != 1 || !f.wantListed(other)[slow.ID()].Slow {
						t.Error("want one warning, one slow peer, and a mark in the list")
					}
					delay(slow, 0)
					f.run(45)
					f.wantShares(1, 1, 1)
				})
			})
		}
	}
}

func TestOwnerWithQuickPingsIsRetriedLessAndLess(t *testing.T) {
	withCluster(t, 2, 2, func(t *testing.T, f *fixture) {
		f.servers[1].callMillis.Store(400)
		f.run(400)
		if got := f.servers[0].logged(slowWarning); got != 5 {
			t.Errorf("the server was found slow %d times, want 5: at first, and after pauses of 15, 30, 60 and 120 seconds", got)
		}
	})
}

func TestOwnerIsNotBlamedForCommonDelays(t *testing.T) {
	for name, c := range map[string]struct {
		call, write int64
		seconds     int
		change      func(*cluster.Deps)
	}{
		"slow database":   {600, 150, 60, nil},
		"commit interval": {600, 1, 60, func(d *cluster.Deps) { d.CommitInterval = 300 * time.Millisecond }},
		"bucket":          {250, 5, 60, func(d *cluster.Deps) { d.Bucket = true }},
		"short stall":     {600, 1, 4, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 0, 1, func(_ *testing.T, f *fixture) {
				f.add(c.change)
				f.add(c.change)
				f.run(12)
				owner := f.owner()
				f.others(owner)[0].writeMillis.Store(c.write)
				for range 2 {
					owner.callMillis.Store(c.call)
					f.wantStable(c.seconds, owner)
					owner.callMillis.Store(0)
					f.wantStable(10, owner)
				}
			})
		})
	}
}
