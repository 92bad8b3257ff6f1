package cluster_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/cluster"
)

func TestListOmitsACrashedLeader(t *testing.T) {
	for name, c := range map[string]struct {
		// fresh asks a server that starts after the crash.
		rollCalls, fresh          bool
		deadAddress, freshAddress string
		pause                     int
	}{
		"by a ping":                     {deadAddress: "a"},
		"without an address":            {rollCalls: true},
		"without an address or signals": {pause: 45},
		"new server":                    {rollCalls: true, fresh: true, deadAddress: "a", freshAddress: "b"},
		"new server at its address":     {fresh: true, deadAddress: "a", freshAddress: "a"},
		"new server without signals":    {fresh: true, deadAddress: "a", freshAddress: "b", pause: 20},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 0, 0, func(t *testing.T, f *fixture) {
				f.rollCalls = c.rollCalls
				asked := f.add(nil)
				f.add(func(d *cluster.Deps) { d.Address = "" })
				leader := f.add(func(d *cluster.Deps) { d.Address, d.Leading = c.deadAddress, func() bool { return true } })
				f.run(12)
				if !f.wantListed(asked)[leader.ID()].Leader {
					t.Error("the running leader is not marked")
				}
				f.kill(leader)
				f.run(c.pause)
				if c.fresh {
					asked = f.add(func(d *cluster.Deps) { d.Address = c.freshAddress })
				}
				f.wantListed(asked)
				start := time.Now()
				f.wantListed(asked)
				if took := time.Since(start); took > 100*time.Millisecond {
					t.Errorf("the second list took %s", took)
				}
			})
		})
	}
}

func TestNewServerDoesNotTrustALeadersRegistration(t *testing.T) {
	withCluster(t, 0, 0, func(t *testing.T, f *fixture) {
		f.kill(f.add(func(d *cluster.Deps) { d.Leading = func() bool { return true } }))
		list, err := f.add(nil).List(t.Context())
		if err != nil || slices.ContainsFunc(list, func(s cluster.ServerStatus) bool { return s.Leader }) {
			t.Errorf("got %+v and %v, want no leader", list, err)
		}
	})
}
