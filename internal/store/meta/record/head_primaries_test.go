package record_test

import (
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// appendOn returns the head after count messages were appended on the primary with the given start time.
func appendOn(t *testing.T, h *record.Head, started int64, count uint32) *record.Head {
	t.Helper()
	op := record.Append{Refs: []record.Ref{{Count: count}}, Rolled: &h.Next, Primary: primary.ID{Started: started}}
	next, _, err := op.Change(&meta.Item{Record: h})
	if err != nil {
		t.Fatal(err)
	}
	head, _ := next.Record.(*record.Head)
	return head
}

// Each failover returns to a random earlier version of the segment. Every version that ever existed is then compared with
// the last one, message by message.
func TestCommonPrefixEndsAtTheFirstDifferentMessage(t *testing.T) {
	type version struct {
		head     *record.Head
		messages []int
	}
	rng := seed.Rand(t)
	for range 200 {
		history := []version{{head: &record.Head{}}}
		all := slices.Clone(history)
		started := int64(0) // the first primary is not recorded
		for range 8 {
			history = history[:len(history)-rng.IntN(min(len(history), 5))]
			for range rng.IntN(5) {
				last := history[len(history)-1]
				next := version{appendOn(t, last.head, started, 1), append(slices.Clip(last.messages), len(all))}
				history, all = append(history, next), append(all, next)
			}
			started = rng.Int64()
		}
		now := history[len(history)-1]
		for _, seen := range all {
			end, want := rng.IntN(len(seen.messages)+1), 0
			for want < min(end, len(now.messages)) && seen.messages[want] == now.messages[want] {
				want++
			}
			if got, known := now.head.CommonPrefix(seen.head.Primaries, queue.Offset(end)); got != queue.Offset(want) || !known {
				t.Fatalf("%v and %v up to %d: common prefix = %d, %t, want %d", now.head.Primaries, seen.head.Primaries, end, got, known, want)
			}
		}
	}
}

func TestHeadForgetsItsOldestPrimaries(t *testing.T) {
	seen := appendOn(t, &record.Head{}, 1, 5)
	head := seen
	for started := int64(2); started <= record.MaxHeadPrimaries; started++ {
		head = appendOn(t, appendOn(t, head, started, 1), started, 1)
	}
	if got, known := head.CommonPrefix(seen.Primaries, 5); got != 5 || !known {
		t.Errorf("with the oldest entry: common prefix = %d, %t, want 5", got, known)
	}
	head = appendOn(t, head, 100, 1)
	if got, known := head.CommonPrefix(seen.Primaries, 5); got != 0 || known || len(head.Primaries) != record.MaxHeadPrimaries {
		t.Errorf("with a forgotten entry: common prefix = %d, %t in %d entries", got, known, len(head.Primaries))
	}
}
