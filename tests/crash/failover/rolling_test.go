//go:build postgres

package failover

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/features"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestRollingUpdate_Smoke replaces three processes one at a time, with the load and the checks of the kill loop. While only the
// first has been replaced, each side finishes work that the other has begun.
func TestRollingUpdate_Smoke(t *testing.T) {
	targets.ParallelUnlessExact(t)
	k := startKillLoop(t, process.Build(t), newPeerNetwork())
	k.awaitLoad()
	replaced, remaining := k.processes[0], k.processes[1]
	k.replace(replaced)
	features.Begin(t, remaining, "forward")(replaced)
	features.Begin(t, replaced, "backward")(remaining)
	k.clients.Split(t.Context(), t)
	for _, s := range k.processes[1:] {
		k.replace(s)
	}
	k.finish(fmt.Sprintf("repeat: SPILLWAY_SEED=%d go test -tags postgres -run %s ./tests/crash/failover", k.seed, t.Name()))
}

// replace restarts a process as a rolling update does: the load balancer sends it no new requests meanwhile.
func (k *killLoop) replace(s *process.Server) {
	k.excluded.Store(s)
	if err := s.Stop(wait.Limit); err != nil {
		k.t.Fatal(err)
	}
	s.Start()
	k.excluded.Store(nil)
	k.awaitService(k.clients)
	k.awaitLoad()
}
