package record_test

import (
	"bytes"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// TestSharedTailsChangeNothing compares appends with and without shared tails. It sometimes continues from an older
// head, as a store does after a failed transaction.
func TestSharedTailsChangeNothing(t *testing.T) {
	rng := seed.Rand(t)
	for round := range 50 {
		tails := make(record.Tails)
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
				t.Fatalf("round %d, step %d: the frames differ, or error %v", round, n, err)
			}
			made = append(made, got)
		}
		for n, e := range made[1:] {
			if now, _ := record.Encode(nil, e.Item); !bytes.Equal(now, e.Frame) {
				t.Fatalf("round %d: the head of step %d has changed since", round, n)
			}
		}
	}
}
