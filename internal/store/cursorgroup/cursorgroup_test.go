package cursorgroup_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

const segment queue.SegmentID = "seg0000000000000"

type (
	offsets = map[queue.SubscriptionID]queue.Offset
	ids     = []queue.SubscriptionID
)

// fixture is a group whose members a, b and c have joined at offset 5 and advanced to 10.
type fixture struct {
	*teststore.Stores
	store *cursorgroup.Store
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Stores: teststore.New(t, teststore.Options{})}
	f.store = cursorgroup.New(f.Meta, f.IDs)
	f.join(offsets{"a": 5, "b": 5, "c": 5})
	f.advance(cursorgroup.AllMembers, 10)
	return f
}

func keyOf(id queue.SubscriptionID) meta.Key { return record.CursorKey(id, segment) }

func cursorAt(id queue.SubscriptionID, offset queue.Offset) *record.Cursor {
	return &record.Cursor{Subscription: id, Segment: segment, Committed: offset, Next: offset}
}

func claimOne(id queue.SubscriptionID, offset queue.Offset) record.ClaimUpdate {
	part := record.Part{OffsetRange: record.OffsetRange{Lo: offset, Hi: offset + 1}, Expires: 1}
	return record.ClaimUpdate{
		Subscription: id, Segment: segment, From: part.Lo, To: part.Hi,
		Add: []record.Claim{{ID: queue.ClaimID{1}, Attempt: 1, Parts: []record.Part{part}}},
	}
}

func (f *fixture) group() *cursorgroup.Group {
	f.T.Helper()
	g, err := f.store.Read(f.T.Context(), segment)
	f.Must(err)
	return g
}

// join adds subscriptions that have no cursors yet.
func (f *fixture) join(at offsets) {
	f.T.Helper()
	var joins []record.ClaimUpdate
	for id, offset := range at {
		join := cursorAt(id, offset).JoinGroup()
		join.Create = cursorAt(id, offset)
		joins = append(joins, join)
	}
	f.Must(f.store.Change(f.T.Context(), f.group(), joins, nil))
}

func (f *fixture) leave(leaving ...queue.SubscriptionID) {
	f.T.Helper()
	f.Must(f.store.Change(f.T.Context(), f.group(), nil, leaving))
}

func (f *fixture) advance(through queue.SubscriptionID, end queue.Offset) {
	f.T.Helper()
	guard, _ := f.store.Advance(f.group(), through, end, f.Millis())
	f.Must(f.store.Apply(f.T.Context(), guard))
}

func (f *fixture) remove(key meta.Key) { f.Must(f.Records.Apply(f.T.Context(), meta.Delete{Key: key})) }

func (f *fixture) cursor(store meta.Store, id queue.SubscriptionID) *record.Cursor {
	f.T.Helper()
	cur, _, err := meta.Fetch[*record.Cursor](f.T.Context(), store, keyOf(id))
	f.Must(err)
	f.Must(cur.Check())
	return cur
}

// wantCommitted checks the offsets that a new process reads, and that the cursors agree with the group.
func (f *fixture) wantCommitted(want offsets) {
	f.T.Helper()
	fresh := cursorgroup.New(f.Records, f.IDs)
	for id, offset := range want {
		if cur := f.cursor(fresh, id); cur.Committed != offset || cur.InGroup() {
			f.T.Errorf("got %+v, want an ordinary cursor at %d", cur, offset)
		}
		if f.cursor(f.Records, id).InGroup() != f.group().Has(id) {
			f.T.Errorf("the cursor of %s disagrees with the members %v", id, f.group().Members())
		}
	}
}

func (f *fixture) wantMembers(want ...queue.SubscriptionID) {
	f.T.Helper()
	if got := f.group().Members(); !slices.Equal(got, want) {
		f.T.Errorf("got members %v, want %v", got, want)
	}
}

func TestMembersKeepTheirOffsetsAcrossChanges(t *testing.T) {
	f := newFixture(t)
	f.advance("b", 20)
	f.wantCommitted(offsets{"a": 20, "b": 20, "c": 10})
	f.join(offsets{"aa": 7, "d": 30}) // aa sorts before the end of the partial batch
	f.wantCommitted(offsets{"a": 20, "aa": 7, "b": 20, "c": 10, "d": 30})
	f.leave("a")
	for _, limit := range []queue.Offset{10, 20, 30} {
		if g := f.group(); g.Limit() != limit || g.Partial() {
			t.Fatalf("got limit %d and partial %v, want %d and false", g.Limit(), g.Partial(), limit)
		}
		f.advance(cursorgroup.AllMembers, limit)
	}
	f.wantCommitted(offsets{"a": 20, "aa": 30, "b": 30, "c": 30, "d": 30})
	if got := f.cursor(f.Records, "a").LastClaim; got != f.Millis() {
		t.Errorf("the last claim of a former member is at %v, want the time of the last advance", got)
	}
}

func TestChangeOfManyMembersTakesSeveralTransactions(t *testing.T) {
	f, many := newFixture(t), offsets{}
	for i := range queue.Offset(250) {
		many[queue.SubscriptionID(fmt.Sprint("m", i))] = i
	}
	f.join(many)
	f.wantCommitted(many)
	f.leave(slices.Collect(maps.Keys(many))...)
	f.wantCommitted(many)
	f.wantMembers("a", "b", "c")
}

// DynamoDB bills and limits the size of a record.
func TestMembersRecordHasOnlyTheOffsetsThatAreAhead(t *testing.T) {
	f := newFixture(t)
	f.join(offsets{"d": 30})
	members, _, err := meta.Fetch[*record.GroupMembers](t.Context(), f.Records, record.GroupMembersKey(segment))
	f.Must(err)
	if !maps.Equal(members.Ahead, offsets{"d": 30}) {
		t.Errorf("got the offsets %v, want only that of d", members.Ahead)
	}
}

func TestStoreCalls(t *testing.T) {
	f := newFixture(t)
	f.WantOps("a member", "get cursor 1, get group position 1", func() { f.cursor(f.store, "a") })
	f.WantOps("all members in a new process", "get all cursor 1, get group members 1, get group position 1", func() {
		items, err := cursorgroup.New(f.Meta, f.IDs).GetAll(t.Context(), []meta.Key{keyOf("a"), keyOf("none"), keyOf("b")})
		f.Must(err)
		if items[1].Record != nil || items[2].Record.(*record.Cursor).Next != 10 {
			t.Errorf("unexpected items: %+v", items)
		}
	})
	const leaveAndClaim = "get cursor 1, get group position 1, put cursor 1, put group members 1, put group position 1, take 2, transact 1"
	f.WantOps("a claim from a member", leaveAndClaim, func() { f.Must(f.store.Apply(t.Context(), claimOne("a", 10))) })
	f.WantOps("an ordinary cursor", "get cursor 1", func() { f.cursor(f.store, "a") })
	f.WantOps("the group after its own change", "get group position 1", func() { f.group() })
	f.store = cursorgroup.New(f.Meta, f.IDs)
	f.WantOps("the group twice in a new process", "get group members 1, get group position 2", func() { f.group(); f.group() })
}

func TestClaimAndAdvanceExcludeEachOther(t *testing.T) {
	f := newFixture(t)
	guard, _ := f.store.Advance(f.group(), cursorgroup.AllMembers, 20, f.Millis())
	f.Must(f.store.Transact(t.Context(), []meta.Op{claimOne("a", 10)}))
	if _, err := f.store.Apply(t.Context(), guard); !meta.IsConditionFailed(err, meta.ReasonVersion) {
		t.Errorf("an advance after a claim: got %v, want a failed condition", err)
	}
	_, err := f.store.Change(t.Context(), f.group(), []record.ClaimUpdate{cursorAt("a", 10).JoinGroup()}, nil)
	if !meta.IsConditionFailed(err, meta.ReasonNext) {
		t.Errorf("a join after a claim: got %v, want a failed condition", err)
	}
	f.advance(cursorgroup.AllMembers, 20)
	_, err = f.store.Apply(t.Context(), claimOne("b", 10))
	if failed, ok := meta.AsConditionFailed(err); !ok || failed.Current.Record.(*record.Cursor).Next != 20 {
		t.Errorf("a claim after an advance: got %v, want a failed condition with the ordinary cursor", err)
	}
	f.wantCommitted(offsets{"a": 10, "b": 20, "c": 20})
}

func TestClaimFromMemberSurvivesFaults(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		_, err := cursorgroup.New(fault.Meta(f.Records, plan), f.IDs).Apply(t.Context(), claimOne("a", 10))
		plan.Release()
		claimed := f.cursor(f.store, "a").InFlight() == 1
		if claimed != (err == nil) && !queue.Is(err, queue.KindOutcomeUnknown) && !plan.Crashed() {
			t.Errorf("the claim returned %v, but took effect: %v", err, claimed)
		}
		f.wantCommitted(offsets{"a": 10, "b": 10, "c": 10})
	}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
}

func TestLeavingDoesNotBringBackRemovedCursor(t *testing.T) {
	f := newFixture(t)
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Fault: fault.Late})
	_, err := cursorgroup.New(fault.Meta(f.Records, plan), f.IDs).Change(t.Context(), f.group(), nil, ids{"a"})
	teststore.WantCode(t, err, queue.CodeOutcomeUnknown)
	f.remove(keyOf("a"))
	plan.Release()
	f.leave("a")
	if _, err := f.store.Get(t.Context(), keyOf("a")); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("reading the removed cursor returns %v", err)
	}
	f.wantMembers("b", "c")
}

// tornStore shows some records as they were before a transaction, for a number of reads.
type tornStore struct {
	meta.Store
	before     meta.Store
	staleReads map[meta.Key]int
}

func (s *tornStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.staleReads[key] == 0 {
		return s.Store.Get(ctx, key)
	}
	s.staleReads[key]--
	return s.before.Get(ctx, key)
}

func TestReadsDuringTransactionSeeCurrentOffset(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		for step, transaction := range []func(){func() { f.leave("a") }, func() { f.rejoin("a") }} {
			before := f.Records.Clone()
			transaction()
			for n := range 4 * 4 * 4 {
				stale := map[meta.Key]int{keyOf("a"): n % 4, record.GroupPositionKey(segment): n / 4 % 4, record.GroupMembersKey(segment): n / 16}
				reader := cursorgroup.New(&tornStore{f.Records, before, maps.Clone(stale)}, f.IDs)
				if cur := f.cursor(reader, "a"); !cur.Settled() || cur.Next != 10 {
					t.Errorf("step %d with the stale reads %v: got %+v, want offset 10", step, stale, cur)
				}
			}
		}
	})
}

func TestLastingDisagreementIsCorrupt(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		for _, key := range []meta.Key{record.GroupPositionKey(segment), record.GroupMembersKey(segment)} {
			f := newFixture(t)
			f.remove(key)
			store := cursorgroup.New(f.Records, f.IDs)
			_, readErr := store.Get(t.Context(), keyOf("a"))
			_, writeErr := store.Apply(t.Context(), claimOne("a", 10))
			if !queue.Is(readErr, queue.KindCorrupt) || !queue.Is(writeErr, queue.KindCorrupt) {
				t.Errorf("without %s: got the errors %v and %v", key, readErr, writeErr)
			}
		}
	})
}

func TestDissolveSurvivesFaults(t *testing.T) {
	for key, want := range map[meta.Key]offsets{
		record.GroupPositionKey(segment): {"a": 5, "b": 5, "c": 5, "d": 30},
		record.GroupMembersKey(segment):  {"a": 20, "b": 10, "c": 10, "d": 30},
		keyOf("a"):                       {"a": 20, "b": 10, "c": 10, "d": 30},
	} {
		t.Run("damaged "+key.SK, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f, subs := newFixture(t), ids{"a", "b", "c", "d"}
				f.join(offsets{"d": 30})
				f.advance("a", 20)
				f.Records.Damage(key)
				dissolve := func(plan *fault.Plan) error {
					return cursorgroup.Dissolve(t.Context(), fault.Meta(f.Records, plan), f.IDs, segment, subs)
				}
				if err := dissolve(plan); err != nil {
					f.Must(plan.Recover(dissolve))
				}
				f.wantCommitted(want)
				f.wantMembers()
			})
		})
	}
}
