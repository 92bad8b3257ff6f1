package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	// The first messages are blockedRounds rounds of blockedKeys keys. The others have different keys.
	blockedKeys, blockedRounds, freeKeys = 32, 6, 200
	sortedTotal                          = blockedKeys*blockedRounds + freeKeys
)

// sortedFixture is a system on the Lambda profile, in which claims of orders/billing have sorted a cursor with a limit of one for each key.
type sortedFixture struct {
	*distributedFixture
	// held has the messages in flight.
	held []consumetest.Received
}

func simulateSorted(t *testing.T, name string, test func(t *testing.T, f *sortedFixture)) {
	t.Run(name, func(t *testing.T) {
		faketime.Test(t, func(t *testing.T) { test(t, newSortedFixture(t)) })
	})
}

// newUnsortedFixture returns the fixture before its first claim.
func newUnsortedFixture(t *testing.T) *sortedFixture {
	stores := teststore.New(t, teststore.Options{RealTime: true})
	base := &damageFixture{t: t, System: testsys.New(stores, system.Deps{Profile: system.Lambda()})}
	f := &sortedFixture{distributedFixture: &distributedFixture{damageFixture: base}}
	f.CreateTopic("orders", topics.Config{})
	f.Subscribe("orders", "billing", topics.SubscriptionConfig{MaxInFlightPerKey: 1, VisibilityTimeout: 3 * time.Hour})
	for range blockedRounds {
		f.sendKeys(0, blockedKeys)
	}
	f.sendKeys(blockedKeys, blockedKeys+freeKeys)
	m := f.Topic("orders")
	f.sub, f.seg = m.Subscriptions["billing"], m.Open[0]
	return f
}

func newSortedFixture(t *testing.T) *sortedFixture {
	f := newUnsortedFixture(t)
	f.hold(blockedKeys)
	f.Advance(cursors.MaxActiveTime)
	for i := 0; i < 10 && len(f.keys(meta.KindKeyList)) == 0; i++ { // the first sort stops among the blocked messages
		f.hold(2)
		f.Advance(time.Second)
	}
	if len(f.keys(meta.KindKeyList)) == 0 || len(f.shardedKeys()) == 0 {
		t.Fatalf("no sort has left a key list and leaves in shards: %+v", f.firstRecord().Leaves)
	}
	f.Restart()
	return f
}

// hold claims up to n more messages, and checks that no key is in flight twice.
func (f *sortedFixture) hold(n int) {
	for _, m := range consumetest.Messages(f.t, f.Claim("orders", "billing", n).Deliveries) {
		if slices.ContainsFunc(f.held, func(other consumetest.Received) bool { return other.Body == m.Body }) {
			f.t.Fatalf("the key %s is in flight twice", m.Body)
		}
		f.held = append(f.held, m)
	}
}

// wantLimitAndAllMessages checks that exactly one message of each key can be in flight, and that the others follow.
func (f *sortedFixture) wantLimitAndAllMessages() {
	f.t.Helper()
	for range 40 {
		f.hold(20)
		f.Advance(time.Second)
	}
	if len(f.held) != blockedKeys+freeKeys {
		f.t.Errorf("%d messages are in flight, want one of each of the %d keys", len(f.held), blockedKeys+freeKeys)
	}
	f.Ack("orders", "billing", consumetest.Receipts(f.held)...)
	f.Advance(cursors.DistributionTime)
	f.wantDrained("orders", "billing", sortedTotal-len(f.held))
}

func TestDistributedKeyListsAreRemovedWithTheirCursor(t *testing.T) {
	for name, remove := range map[string]func(f *sortedFixture){
		"topic":        func(f *sortedFixture) { f.Must(f.Topics.Delete(f.t.Context(), "orders")) },
		"subscription": func(f *sortedFixture) { f.Must(f.Topics.DeleteSubscription(f.t.Context(), "orders", "billing")) },
		"seek": func(f *sortedFixture) {
			f.Must(f.Topics.Seek(f.t.Context(), "orders", "billing", topics.Start{Kind: topics.StartEarliest}))
			f.wantLimitAndAllMessages() // the seek keeps the live claims
		},
	} {
		simulateSorted(t, name, func(t *testing.T, f *sortedFixture) {
			remove(f)
			f.collect() // the memory store removes nothing that has expired until it is swept
			if left := f.QueryAll(record.CursorPK(f.sub.ID, f.seg.ID)); len(left) > 0 {
				t.Errorf("%d records of the cursor are left, such as %s", len(left), left[0].Record.Key())
			}
			f.wantEmptyShards()
			f.Audit()
		})
	}
}

func TestDistributedKeyListsAreOnlyCopies(t *testing.T) {
	for name, lose := range map[string]func(f *sortedFixture){
		"intact":  func(f *sortedFixture) { f.wantHealthy() },
		"damaged": func(f *sortedFixture) { f.damage(f.keys(meta.KindKeyList)[0]) },
		"repaired": func(f *sortedFixture) {
			key := f.keys(meta.KindKeyList)[0]
			f.damage(key)
			if got := f.repair(key); !got.Repaired || got.Subscription != "billing" {
				f.t.Errorf("got the finding %+v, want a repair of billing", got)
			}
			f.wantHealthy()
		},
		"expired": func(f *sortedFixture) {
			f.Advance(time.Hour + time.Second)
			f.Records.Sweep(f.Millis())
			if left := f.keys(meta.KindKeyList); len(left) > 0 {
				f.t.Errorf("the lists %v have not expired", left)
			}
		},
	} {
		simulateSorted(t, name, func(_ *testing.T, f *sortedFixture) {
			lose(f)
			f.wantLimitAndAllMessages()
		})
	}
}

func TestDistributedKeyListsHaveTheKeysOfTheirMessages(t *testing.T) {
	simulateSorted(t, "limit", func(t *testing.T, f *sortedFixture) {
		search := cursors.LeafSearch{Map: f.Topic("orders"), Subscription: f.sub, Segment: f.seg}
		for _, key := range f.keys(meta.KindKeyList) {
			list, _, err := meta.Fetch[*record.KeyList](t.Context(), f.Records, key)
			f.Must(err)
			for i, hash := range list.Keys {
				off := list.First() + queue.Offset(i)
				if want, err := f.Consume.Cursors.ChainAt(t.Context(), search, off); cursors.ChainOf(hash, off) != want || err != nil {
					t.Fatalf("message %d is listed with the key %x, but has the chain %q; error %v", off, hash, want, err)
				}
			}
		}
	})
}

// A process may stop at any time between two sorts.
func TestDistributedCursorThatIsSorting(t *testing.T) {
	sorting := func(f *sortedFixture) {
		f.Must(f.Consume.Cursors.SetDistribution(f.t.Context(), f.firstRecord(), record.DistributionSorting))
		f.wantHealthy()
	}
	simulateSorted(t, "is consumed", func(_ *testing.T, f *sortedFixture) {
		sorting(f)
		f.wantLimitAndAllMessages()
	})
	simulateSorted(t, "is removed", func(t *testing.T, f *sortedFixture) {
		sorting(f)
		f.Must(f.Topics.DeleteSubscription(t.Context(), "orders", "billing"))
		f.collect()
		f.wantEmptyShards()
	})
}

func TestDistributedCursorWithoutShards(t *testing.T) {
	for name, test := range map[string]func(f *sortedFixture){
		"is consumed": func(f *sortedFixture) {
			f.Restart()
			f.wantLimitAndAllMessages()
		},
		"is removed": func(f *sortedFixture) {
			f.Must(f.Topics.DeleteSubscription(f.t.Context(), "orders", "billing"))
			f.collect()
			if left := f.keys(meta.KindCursor); len(left) > 0 {
				f.t.Errorf("the records %v are left", left)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newUnsortedFixture(t)
				for range blockedKeys { // so many claims that they spill
					f.hold(1)
				}
				if l := f.firstRecord().Leaves; l.Distribution.State != record.DistributionUnsharded || l.End == 0 {
					t.Fatalf("the running messages have not spilled: %+v", l)
				}
				f.wantHealthy()
				test(f)
				f.wantEmptyShards()
			})
		})
	}
}
