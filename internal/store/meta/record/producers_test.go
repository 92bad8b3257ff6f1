package record_test

import (
	"cmp"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestProducersModel compares Producers with a map, and checks that With and Without never modify their receiver.
func TestProducersModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var list record.Producers
		model := make(map[string]record.ProducerState)
		same := func(list record.Producers) {
			t.Helper()
			if len(list) != len(model) || !slices.IsSortedFunc(list, func(a, b record.Producer) int { return cmp.Compare(a.ID, b.ID) }) {
				t.Fatalf("%v is not %v in order", list, model)
			}
			for id, want := range model {
				if got, ok := list.Get(id); !ok || got != want {
					t.Fatalf("%q is %+v, want %+v", id, got, want)
				}
			}
		}
		for range rapid.IntRange(0, 40).Draw(t, "steps") {
			before, was := list, slices.Clone(list)
			id := rapid.StringMatching("[a-d]{1,2}").Draw(t, "id")
			if rapid.IntRange(0, 4).Draw(t, "op") == 0 {
				list = list.Without(func(p *record.Producer) bool { return p.ID == id })
				delete(model, id)
			} else {
				state := record.ProducerState{Sequence: rapid.Uint64().Draw(t, "sequence"), At: 7}
				list = list.With(id, state)
				model[id] = state
			}
			same(list)
			if !slices.Equal(before, was) {
				t.Fatalf("%v became %v", was, before)
			}
			if _, known := list.Get(id + "x"); known {
				t.Fatalf("%q is known", id+"x")
			}
		}
	})
}

// TestProducersOutOfOrder checks that unsorted producers are corrupt, because lookups rely on the order.
func TestProducersOutOfOrder(t *testing.T) {
	head := &record.Head{Segment: segID, Range: queue.Ring()}
	for name, list := range map[string]record.Producers{"unsorted": {{ID: "p"}, {ID: "o"}}, "twice": {{ID: "p"}, {ID: "p"}}} {
		head.Producers = list
		data, err := record.Encode(nil, &meta.Item{Record: head})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := record.Decode(head.Key(), data); !queue.Is(err, queue.KindCorrupt) {
			t.Errorf("%s: %v, want KindCorrupt", name, err)
		}
	}
}
