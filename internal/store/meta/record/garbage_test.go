package record_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// TestPageMoveIsStoredAsGarbage checks that a PageMove round-trips as a Garbage record, and that no other Garbage
// record is mistaken for one.
func TestPageMoveIsStoredAsGarbage(t *testing.T) {
	want := record.PageMove{Segment: "0123456789abcdef", First: 7, Next: 1 << 40, Object: "segments/x-f", Pos: 1 << 33, Len: 99}
	g := want.Garbage(5, "id", true)
	data, err := record.Encode(nil, &meta.Item{Record: g, Version: 1})
	if err != nil {
		t.Fatal(err)
	}
	item, err := record.Decode(g.Key(), data)
	if err != nil {
		t.Fatal(err)
	}
	read, ok := item.Record.(*record.Garbage)
	if !ok || !read.Recheck || !read.Pending || read.PageMove() == nil || *read.PageMove() != want {
		t.Errorf("%+v is read as %+v", want, read)
	}
	for _, other := range []record.Garbage{
		{Runs: []record.Run{{Object: "a", Inline: true, Count: 1, Total: 1}}},
		{Recheck: true, Runs: []record.Run{{Object: "a", Inline: true}}},
	} {
		if c := other.PageMove(); c != nil {
			t.Errorf("%+v is mistaken for %+v", other, c)
		}
	}
}
