package cursorgroup_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// A dispatcher fails at each of its pending appends, and so does the process that resolves them. The next one may then
// find an append that is already aborted.
func TestMemberAdvancesOnlyIfItsPendingAppendIsStored(t *testing.T) {
	pending := []record.PendingAppend{{Member: "a", Segment: "sega000000000000"}, {Member: "b", Segment: "segb000000000000"}}
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		sequence := f.group().NextSequence(f.Millis())
		announce, _ := f.store.Announce(f.group(), cursorgroup.AllMembers, 20, f.Millis(), pending)
		f.Must(f.store.Apply(t.Context(), announce))
		for _, p := range pending {
			f.PutRecord(&record.Head{Segment: p.Segment, Epoch: 1, Range: queue.SlotRange{Hi: 1}})
			_, _ = fault.Meta(f.Records, plan).Apply(t.Context(), record.Append{
				Segment: p.Segment, Epoch: 1, At: f.Millis(), Producer: &sequence,
				Refs: []record.Ref{{Kind: record.RefBatch, ID: record.RefID(f.IDs.Nonce()), Object: "o", Count: 10, Created: f.Millis()}},
			})
		}
		f.Must(plan.Recover(func(plan *fault.Plan) error {
			_, err := cursorgroup.New(fault.Meta(f.Records, plan), f.IDs).Change(t.Context(), f.group(), nil, nil)
			return err
		}))
		plan.Release()

		want := offsets{"c": 20}
		for _, p := range pending {
			head, _, err := meta.Fetch[*record.Head](t.Context(), f.Records, record.HeadKey(p.Segment))
			f.Must(err)
			want[p.Member] = 10 + head.Next
			if len(plan.Fired()) == 0 && head.Next != 10 {
				t.Errorf("without a fault, %s got %d messages, want 10", p.Member, head.Next)
			}
		}
		f.wantCommitted(want)
		if f.group().HasPending() {
			t.Error("appends are still pending")
		}
	}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
}
