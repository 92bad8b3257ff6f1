package cursorgroup_test

import (
	"testing"
	"time"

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

const destination queue.SegmentID = "sega000000000000"

func destinationHead() *record.Head {
	return &record.Head{Segment: destination, Epoch: 1, Range: queue.SlotRange{Hi: 1}}
}

// announce advances the group to 20, with a deduplicated append pending for the member a.
func (f *fixture) announce() record.Sequence {
	f.T.Helper()
	sequence := f.group().NextSequence(f.Millis())
	pending := record.PendingAppend{Member: "a", Segment: destination, DedupTopic: "topic", DedupExpires: f.Millis().Add(time.Hour)}
	op, _ := f.store.Announce(f.group(), cursorgroup.AllMembers, 20, f.Millis(), []record.PendingAppend{pending})
	f.Must(f.store.Apply(f.T.Context(), op))
	return sequence
}

func (f *fixture) appendTen(sequence record.Sequence) {
	f.T.Helper()
	f.Must(f.Records.Apply(f.T.Context(), record.Append{
		Segment: destination, Epoch: 1, At: f.Millis(), Producer: &sequence,
		Refs: []record.Ref{{Kind: record.RefBatch, ID: record.RefID(f.IDs.Nonce()), Object: "o", Count: 10, Created: f.Millis()}},
	}))
}

func outcomeKey(sequence record.Sequence) meta.Key {
	return record.DedupCommit{Segment: destination, Producer: sequence}.Outcome("topic").Key()
}

func TestResolveFindsAndRecordsTheOutcome(t *testing.T) {
	const first = 7
	for name, c := range map[string]struct {
		// inHead and inRecord are the producer's last sequence in those places, relative to the pending one.
		inHead, inRecord         *int64
		evicted, sealed, deleted bool
		stored, setsBarrier      bool
	}{
		"arrived":                      {inHead: new(int64(0)), stored: true},
		"arrived before a split":       {inHead: new(int64(0)), sealed: true, stored: true},
		"arrived and evicted":          {inRecord: new(int64(0)), evicted: true, stored: true},
		"arrived after an eviction":    {inHead: new(int64(0)), inRecord: new(int64(-1)), evicted: true, stored: true},
		"only an earlier append":       {inHead: new(int64(-1)), setsBarrier: true},
		"earlier append evicted":       {inRecord: new(int64(-1)), evicted: true, setsBarrier: true},
		"only other producers evicted": {evicted: true, setsBarrier: true},
		"overtaken":                    {inHead: new(int64(1))},
		"sealed":                       {sealed: true},
		"deleted":                      {deleted: true},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f, head := newFixture(t), destinationHead()
				sequence := f.announce()
				state := func(relative int64) record.ProducerState {
					return record.ProducerState{Sequence: uint64(int64(sequence.Number) + relative), First: first, Count: 10, At: f.Millis()}
				}
				head.Sealed, head.ProducersEvicted = c.sealed, c.evicted
				if c.inHead != nil {
					head.Producers = head.Producers.With(sequence.ID, state(*c.inHead))
				}
				if c.inRecord != nil {
					f.PutRecord(&record.ProducerRecord{Segment: destination, ID: sequence.ID, ProducerState: state(*c.inRecord)})
				}
				if !c.deleted {
					f.PutRecord(head)
				}
				g, err := cursorgroup.New(fault.Meta(f.Records, plan), f.IDs).Resolve(t.Context(), f.group(), nil)
				if fired := plan.Fired(); len(fired) > 0 && fired[0].Fault == fault.FailBefore { // a lost response needs no second call
					f.wantKind(err, queue.KindUnavailable)
					g, err = f.store.Resolve(t.Context(), f.group(), nil)
				}
				f.Must(err)
				outcome, _, err := meta.Fetch[*record.DedupOutcome](t.Context(), f.Records, outcomeKey(sequence))
				f.Must(err)
				if g.HasPending() == c.stored || outcome.Stored != c.stored || c.stored && outcome.Offset != first {
					t.Errorf("got the offset %d and the outcome %+v, want stored: %v", g.OffsetOf("a"), outcome, c.stored)
				}
				if c.setsBarrier {
					head, _, err = meta.Fetch[*record.Head](t.Context(), f.Records, head.Key())
					f.Must(err)
					if last, _ := head.Producers.Get(sequence.ID); last.Sequence != sequence.Number {
						t.Errorf("got %+v, want a barrier at %d", last, sequence.Number)
					}
				}
				f.WantOps("a resolved group", "", func() { f.Must(f.store.Resolve(t.Context(), g, nil)) })
			}, fault.FailBefore, fault.FailAfter)
		})
	}
}

func TestResolveSeesAnAppendThatArrivesJustBeforeTheBarrier(t *testing.T) {
	f := newFixture(t)
	f.PutRecord(destinationHead())
	sequence := f.announce()
	records := f.racing(fault.Rule{Op: "append", Nth: 1}, func() { f.appendTen(sequence) })
	f.Must(cursorgroup.New(records, f.IDs).Change(t.Context(), f.group(), nil, nil))
	f.wantCommitted(offsets{"a": 20})
}

func TestResolveCanBeRepeated(t *testing.T) {
	f := newFixture(t)
	f.PutRecord(destinationHead())
	sequence := f.announce()
	g := f.group()
	resolve := func() { f.Must(f.store.Resolve(t.Context(), g, nil)) }
	f.WantOps("the first time", "append 1, get head 1, put dedup outcome 1", resolve)
	f.WantOps("the second time", "get head 1, put dedup outcome 1", resolve)
	f.Records.Damage(outcomeKey(sequence))
	resolve()
}

func TestSequenceIncreasesWithinAMillisecondAndAfterARepair(t *testing.T) {
	f := newFixture(t)
	first := f.announce().Number
	f.leave("c")
	second := f.announce().Number
	f.Records.Damage(record.GroupPositionKey(segment))
	f.Must(cursorgroup.Dissolve(t.Context(), f.Records, f.IDs, segment, ids{"a", "b"}))
	f.Advance(time.Second)
	if third := f.group().NextSequence(f.Millis()).Number; first >= second || second >= third {
		t.Errorf("got the sequences %d, %d and %d", first, second, third)
	}
}
