package cursorgroup_test

import (
	"context"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// racing returns a store on which other runs before each call that matches the rule.
func (f *fixture) racing(rule fault.Rule, other func()) meta.Store {
	rule.Fault = fault.Delay
	return fault.Meta(f.Records, fault.NewPlan(fault.Options{Before: func(context.Context) { other() }}, rule))
}

// readOf matches the nth read of a key, or every read if nth is 0.
func readOf(key meta.Key, nth int) fault.Rule {
	return fault.Rule{Op: "get", Key: key.String(), Nth: nth}
}

func (f *fixture) rejoin(id queue.SubscriptionID) {
	f.T.Helper()
	f.Must(f.store.Change(f.T.Context(), f.group(), []record.ClaimUpdate{f.cursor(f.Records, id).JoinGroup()}, nil))
}

func (f *fixture) wantKind(err error, kind queue.Kind) {
	f.T.Helper()
	if !queue.Is(err, kind) {
		f.T.Errorf("got the error %v, want the kind %v", err, kind)
	}
}

// A failed read must not look like a missing cursor, which would restart the subscription.
func TestReadOfChangingMemberReturnsItsOffsetOrTheStoreError(t *testing.T) {
	reads := map[string]func(context.Context, meta.Store) (meta.Item, error){
		"get": func(ctx context.Context, s meta.Store) (meta.Item, error) {
			item, err := s.Get(ctx, keyOf("a"))
			if queue.Is(err, queue.KindNotFound) {
				return meta.Item{}, nil
			}
			return item, err
		},
		"get all": func(ctx context.Context, s meta.Store) (meta.Item, error) {
			items, err := s.GetAll(ctx, []meta.Key{keyOf("a"), keyOf("b")})
			if err != nil {
				return meta.Item{}, err
			}
			return items[0], nil
		},
	}
	for change, want := range map[string]queue.Offset{"leaves": 10, "is removed": 0, "rejoins": 20} {
		for name, read := range reads {
			t.Run(change+"/"+name, func(t *testing.T) {
				fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
					f := newFixture(t)
					records := f.racing(readOf(record.GroupPositionKey(segment), 1), func() {
						f.leave("a")
						switch change {
						case "is removed":
							f.remove(keyOf("a"))
						case "rejoins":
							f.rejoin("a")
							f.advance(cursorgroup.AllMembers, 20)
						}
					})
					if change == "rejoins" { // the first read of the group falls between the two changes
						between := newFixture(t)
						between.leave("a")
						records = &tornStore{records, between.Records, map[meta.Key]int{record.GroupPositionKey(segment): 1, record.GroupMembersKey(segment): 1}}
					}
					item, err := read(t.Context(), cursorgroup.New(fault.Meta(records, plan), f.IDs))
					if len(plan.Fired()) > 0 {
						f.wantKind(err, queue.KindUnavailable)
						return
					}
					f.Must(err)
					if cur, found := item.Record.(*record.Cursor); found != (want != 0) || found && cur.Next != want {
						t.Errorf("got %+v, want offset %d", item.Record, want)
					}
				}, fault.FailBefore)
			})
		}
	}
}

func TestReadOfGroupThatKeepsChangingIsNotCorrupt(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f, everyRead := newFixture(t), readOf(record.GroupMembersKey(segment), 0)
		change := func() { f.leave("a"); f.rejoin("a") }
		_, err := cursorgroup.New(f.racing(everyRead, change), f.IDs).Read(t.Context(), segment)
		f.wantKind(err, queue.KindUnavailable)

		f.remove(record.GroupMembersKey(segment))
		ctx, cancel := context.WithTimeout(t.Context(), 1) // ends during the first backoff
		defer cancel()
		_, err = cursorgroup.New(f.Records, f.IDs).Read(ctx, segment)
		f.wantKind(err, queue.KindCanceled)
	})
}

// eachWrite runs a test for both ways to apply an op.
func eachWrite(t *testing.T, test func(f *fixture, write func(meta.Store, meta.Op) (meta.Result, error))) {
	t.Helper()
	for _, name := range []string{"apply", "transact"} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFixture(t)
				test(f, func(records meta.Store, op meta.Op) (meta.Result, error) {
					store := cursorgroup.New(records, f.IDs)
					if name == "apply" {
						return store.Apply(t.Context(), op)
					}
					results, err := store.Transact(t.Context(), []meta.Op{op})
					if err != nil {
						return meta.Result{}, err
					}
					return results[0], nil
				})
			})
		})
	}
}

// The stored cursor would look like an endless backlog.
func TestUpdateThatChangesNoMessageReturnsAnOrdinaryCursor(t *testing.T) {
	eachWrite(t, func(f *fixture, write func(meta.Store, meta.Op) (meta.Result, error)) {
		result, err := write(f.Records, record.ClaimUpdate{Subscription: "a", Segment: segment, ClaimedAt: f.Millis()})
		f.Must(err)
		if cur := result.Item.Record.(*record.Cursor); !cur.Settled() || cur.Next != 5 {
			f.T.Errorf("got %+v, want the cursor as it was before joining", cur)
		}
		f.wantMembers("a", "b", "c")
	})
}

func TestClaimFromMemberOutlastsAConcurrentChange(t *testing.T) {
	eachWrite(t, func(f *fixture, write func(meta.Store, meta.Op) (meta.Result, error)) {
		late := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put group members", Nth: 1, Times: 8, Fault: fault.Late})
		f.Must(write(f.racing(readOf(record.GroupPositionKey(segment), 1), func() { f.leave("a") }), claimOne("a", 10)))
		f.Must(write(f.racing(readOf(keyOf("b"), 1), func() { f.advance(cursorgroup.AllMembers, 10) }), claimOne("b", 10)))
		f.Must(write(fault.Meta(f.Records, late), claimOne("c", 10)))
		late.Release()
		for _, id := range (ids{"a", "b", "c"}) {
			if cur := f.cursor(f.store, id); cur.InFlight() != 1 {
				f.T.Errorf("got %+v, want one claimed message", cur)
			}
		}
	})
}

func TestClaimFromMemberSaysWhyItFails(t *testing.T) {
	eachWrite(t, func(f *fixture, write func(meta.Store, meta.Op) (meta.Result, error)) {
		busy := f.racing(readOf(keyOf("a"), 0), func() { f.advance(cursorgroup.AllMembers, 10) })
		f.wantKind(teststore.LastError(write(busy, claimOne("a", 10))), queue.KindUnavailable)

		throttled := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put group members", Fault: fault.Throttle})
		f.wantKind(teststore.LastError(write(fault.Meta(f.Records, throttled), claimOne("a", 10))), queue.KindThrottled)
		f.wantMembers("a", "b", "c")

		removed := f.racing(readOf(record.GroupPositionKey(segment), 1), func() { f.leave("a"); f.remove(keyOf("a")) })
		_, got := write(removed, claimOne("a", 10))
		_, want := write(f.Records, claimOne("a", 10))
		if got == nil || want == nil || got.Error() != want.Error() {
			f.T.Errorf("a cursor that is removed meanwhile: got %v, want %v", got, want)
		}
	})
}
