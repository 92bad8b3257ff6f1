package compat

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// deletionGate stores the gate's record and token as they are some minutes after a restart of the store, when the token has the most
// fields. It returns the steps with which a later version must publish the committed token, and open the gate.
func (s *scenario) deletionGate() []step {
	ctx := s.t.Context()
	// Advancing the node's clock would age the other data.
	earlier := func() time.Time { return s.now().Add(-6 * time.Minute) }
	must(s.t, s.gate("first", earlier).TakeOver(ctx))
	for _, clock := range []queue.Clock{earlier, s.now} {
		_, err := s.gate("second", clock).Maintain(ctx)
		must(s.t, err)
	}
	return []step{
		{Do: "gate second"},
		{Do: "maintain-gate second", After: bucketowner.RotationInterval.Seconds()},
		{Do: "maintain-gate second", After: bucketowner.RotationInterval.Seconds()},
		{Do: "gate third"},
	}
}

// gate returns the deletion gate of the node's table. It has the name that the programs give the table, and a run as on PostgreSQL.
func (n *node) gate(run string, clock queue.Clock) *bucketowner.Gate {
	owner := *n.owner
	owner.Blob, owner.Clock, owner.Identity.Run = n.objects, clock, run
	return owner.Gate()
}

// readGate returns the live and the stored status of the gate, in the form of decoded JSON.
func (n *node) readGate(t *testing.T, run string) any {
	t.Helper()
	gate := n.gate(run, n.now)
	live, err := gate.Check(t.Context())
	must(t, err)
	takenOver, err := gate.TakenOverAt(t.Context())
	must(t, err)
	stored, err := bucketowner.ReadStatus(t.Context(), n.records)
	must(t, err)
	return map[string]any{
		"state": string(live.State), "chosen": live.Chosen, "taken_over": float64(takenOver),
		"stored": string(stored.State), "since": float64(stored.Since),
	}
}
