package flood_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// limitedStore has DynamoDB's latencies and its limits per partition key. It keeps no payloads.
type limitedStore struct {
	*storetimes.Table // its Store field is the underlying store, without limits or latencies
	payloads          *payloadRecorder
}

// payloadRecorder records which messages each payload holds, instead of storing it.
type payloadRecorder struct {
	*memmeta.Store

	mu     sync.Mutex // guards bodies
	bodies map[string][]uint64
}

// newLimitedStore returns a store that allows each partition key limit write units per second.
func newLimitedStore(r memmeta.Reporter, limit float64, seed uint64) *limitedStore {
	n := &payloadRecorder{Store: memmeta.New(r), bodies: make(map[string][]uint64)}
	return &limitedStore{Table: storetimes.NewTable(n, storetimes.DynamoDB(), limit, storetimes.NewSource(seed, 1)), payloads: n}
}

// Apply implements meta.Store.
func (n *payloadRecorder) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if p, ok := op.(meta.Put); ok {
		if payload, ok := p.Record.(*record.Payload); ok {
			n.note(payload)
			return meta.Result{}, nil
		}
	}
	return n.Store.Apply(ctx, op)
}

// note records the message bodies of a payload.
func (n *payloadRecorder) note(p *record.Payload) {
	var bodies []uint64
	r, err := batch.Open(p.Data)
	if err != nil {
		panic(fmt.Sprintf("open a payload's batch: %v", err))
	}
	var rec batch.Record
	for r.Next(&rec) {
		bodies = append(bodies, binary.BigEndian.Uint64(rec.Body))
		if rec.Body[len(rec.Body)-1] == sequential {
			break // the other bodies follow from this one
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.bodies[p.ID] = bodies
}

// newIDs returns a reproducible source of IDs for one process.
func newIDs(seed byte) *queue.IDs { return queue.NewIDs(rand.NewChaCha8([32]byte{seed})) }
