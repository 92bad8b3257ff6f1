package record_test

import (
	"bytes"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestSharedTailsChangeNothing compares appends with and without shared tails. It sometimes continues from an older
// head, as a store does after a failed transaction.
func TestSharedTailsChangeNothing(t *testing.T) {
	for seed := range uint64(50) {
		rng, tails := rand.New(rand.NewPCG(seed, 1)), make(record.Tails)
		made := []driver.Effect{{Item: &meta.Item{Record: &record.Head{Segment: "s", Range: queue.Ring()}}}}
		for n := range 40 {
			cur := made[max(0, n-rng.IntN(6)/5*rng.IntN(5))].Item
			var op meta.Op = record.Append{Segment: "s", Refs: []record.Ref{{Kind: record.RefBatch, ID: record.RefID{byte(n)}, Object: strconv.Itoa(n), Count: 1}}}
			if rng.IntN(5) == 0 {
				op = meta.Put{Record: cur.Record, Version: 2}
			}
			want, _ := driver.Evaluate(op, cur, nil, nil)
			got, err := driver.Evaluate(op, cur, nil, tails)
			if err != nil || !bytes.Equal(got.Frame, want.Frame) {
				t.Fatalf("seed %d, step %d: the frames differ, or error %v", seed, n, err)
			}
			made = append(made, got)
		}
		for n, e := range made[1:] {
			if now, _ := record.Encode(nil, e.Item); !bytes.Equal(now, e.Frame) {
				t.Fatalf("seed %d: the head of step %d has changed since", seed, n)
			}
		}
	}
}
