package sim

import (
	"math/rand/v2"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// failoverBug is a protection against failovers that a mutation removes.
type failoverBug uint8

const (
	// keptSystem makes a process keep its services and their caches, and bind their stores to the new primary.
	keptSystem failoverBug = iota + 1
	// admittedClaims lets a claim that was planned on one primary be written on the next.
	admittedClaims
	// noBarrier makes meta.Barrier do nothing.
	noBarrier
	// noReaderBarrier does that only in the requests of readers.
	noReaderBarrier
	// noPositionTokens makes readers drop the tokens of their positions.
	noPositionTokens
)

func failoverMutations() []Mutation {
	all := []Mutation{
		{Name: "caches are kept", failoverBug: keptSystem, Rule: ruleLostOffsets, Often: []string{Asynchronous}},
		{Name: "caches are kept, with a synchronous standby", failoverBug: keptSystem, Rule: ruleLostOffsets, Often: []string{Synchronous}},
		{Name: "an old claim is admitted", failoverBug: admittedClaims, Rule: ruleLostOffsets, Often: []string{Synchronous}},
		{Name: "an owner's old claim is admitted", failoverBug: admittedClaims, Rule: ruleLostOffsetsAtOwner, Often: []string{Synchronous, Ownership}},
		{Name: "a produce gets no barrier", failoverBug: noBarrier, Rule: "acknowledged", Often: []string{Synchronous}},
		{Name: "the outbox gets no barrier", failoverBug: noBarrier, Rule: ruleOutbox, Often: []string{Synchronous}},
		{Name: "a reader gets no barrier", failoverBug: noReaderBarrier, Rule: ruleReaderSkips, Often: []string{Synchronous}},
		{Name: "a reader group gets no barrier", failoverBug: noReaderBarrier, Rule: ruleGroupSkips, Often: []string{Synchronous}},
		{Name: "a reader drops its tokens", failoverBug: noPositionTokens, Rule: ruleReaderSkips, Often: []string{Asynchronous}},
		{Name: "a reader group drops its tokens", failoverBug: noPositionTokens, Rule: ruleGroupSkips, Often: []string{Asynchronous}},
		{Name: "a lost claim's receipt acks another claim", Records: acceptLostReceipts, Rule: "left", Often: []string{Asynchronous}},
	}
	for i := range all {
		all[i].Name = "failover: " + all[i].Name
		all[i].Workload = failoverWorkload
	}
	return all
}

// acceptLostReceipts applies the ack of a claim that a failover has lost to the claim that now holds its first offset.
func acceptLostReceipts(s meta.Store, rng *rand.Rand) meta.Store {
	watched, _ := s.(*watchedMeta)
	return onCursor("", func(ack *record.AckUpdate, c *record.Cursor) {
		if _, survived := watched.model.claims[ack.Claim]; survived || len(ack.Done) == 0 {
			return
		}
		if holder := offsetStates(c)[ack.Done[0].Lo].claim; holder != nil {
			ack.Claim = holder.ID
		}
	}).Records(s, rng)
}

// rebind implements keptSystem. The ops in progress fail, so that only a cache can carry something to the new primary.
func (d *database) rebind(i *instance) {
	for _, o := range d.w.ops {
		if o.inst == i {
			o.killed = true
		}
	}
	i.binding = i.pool.bind()
	i.firstOp = opLabel(d.w.opCount + 1)
	d.relays[i].listening = false
	d.w.logf("i%d keeps its system", i.number)
}
