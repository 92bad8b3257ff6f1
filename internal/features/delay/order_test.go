package delay

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// putOneKey puts an entry of n messages that have one slot.
func (f *fixture) putOneKey(t teststore.TB, name string, n int) {
	t.Helper()
	f.put(t, entrySpec{visible: f.in(60), slots: slices.Repeat([]queue.Slot{7}, n), name: name})
}

// editBody appends to the body of a listed message, and returns the new body.
func (f *fixture) editBody(t teststore.TB, m Message) string {
	t.Helper()
	body := string(m.Body) + " edited"
	if _, err := f.Edit(t.Context(), topicName, m.ID, Edit{Body: new([]byte(body))}); err != nil {
		t.Fatal(err)
	}
	return body
}

// wantOrder checks the order of the listing, and then that of the segment after promotions of about step messages each.
func (f *fixture) wantOrder(t teststore.TB, want []string, step int) {
	t.Helper()
	var listed, promoted []string
	for _, m := range f.waiting(t) {
		listed = append(listed, string(m.Body))
	}
	f.stores.Advance(time.Minute)
	for more := true; more; {
		_, next, err := f.Promote(t.Context(), f.open(t), f.stores.Millis(), step)
		if err != nil {
			t.Fatal(err)
		}
		more = next != 0
	}
	for _, m := range f.contents(t) {
		promoted = append(promoted, m.body)
	}
	if !slices.Equal(listed, want) || !slices.Equal(promoted, want) {
		t.Fatalf("listed %q\npromoted %q\nwant %q", listed, promoted, want)
	}
	if entries, redirects := len(f.stored(t)), f.redirects(t); entries+redirects > 0 {
		t.Errorf("%d entries and %d redirects are left", entries, redirects)
	}
}

func TestEditsAndCancellationsKeepTheOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := newFixture(t, delayedTopic(1))
		for i, n := range rapid.SliceOfN(rapid.IntRange(1, 6), 1, 4).Draw(t, "entries") {
			f.putOneKey(t, fmt.Sprint("e", i), n)
		}
		var want []string
		for _, m := range f.waiting(t) {
			for range rapid.IntRange(0, 2).Draw(t, "edits") {
				m.Body = []byte(f.editBody(t, m))
			}
			if rapid.IntRange(0, 3).Draw(t, "cancel") < 3 {
				want = append(want, string(m.Body))
			} else if err := f.Cancel(t.Context(), topicName, m.ID, ""); err != nil {
				t.Fatal(err)
			}
		}
		f.wantOrder(t, want, all)
	})
}

// The annexes here fill several scans and transactions, and the scans end at different positions among them.
func TestEditsKeepTheOrderAcrossScans(t *testing.T) {
	for _, step := range []int{1, all} {
		for _, before := range []int{0, probeSize + scanSize - 2, probeSize + scanSize - 1} {
			f := newFixture(t, delayedTopic(1))
			for i := range before {
				f.put(t, entrySpec{visible: f.in(59), name: fmt.Sprint("early", i)})
			}
			f.putOneKey(t, "a", 300)
			var want []string
			for i, m := range f.waiting(t) {
				if i >= before && (i-before)%3 > 0 {
					m.Body = []byte(f.editBody(t, m))
				}
				want = append(want, string(m.Body))
			}
			f.wantOrder(t, want, step)
		}
	}
}

func TestAnnexesArePromotedInOneTransaction(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	f.putOneKey(t, "a", 6)
	waiting := f.waiting(t)
	f.editBody(t, waiting[1])
	f.editBody(t, waiting[3])
	f.stores.Advance(time.Minute)
	p := promotion{service: f.Service, topic: f.open(t), promotionResult: promotionResult{now: f.stores.Millis()}}
	due, _ := p.selectDue(f.stored(t))
	parts, _ := p.inOrder(due, false)
	// Three entries and two redirects are deleted, and there is one append.
	if c := p.newChunk(parts); c.messages != 6 || len(c.ops) != 6 {
		t.Errorf("the first transaction has %d messages and %d ops, want 6 and 6", c.messages, len(c.ops))
	}
}

func TestAnnexIsInTheShardOfItsFirstEntry(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	for i := range uint32(100) {
		home := queue.DelayedID{Visible: 1, Entry: f.IDs.Entry(), Index: i * 101}
		id := annexID(home)
		for shards := 1; shards <= queue.DelayShards; shards *= 2 {
			if record.DelayShard(id, shards) != record.DelayShard(home.Entry, shards) {
				t.Errorf("%s is in another one of %d shards", id, shards)
			}
		}
		if place, isAnnex := placeOf(1, id); place != home || !isAnnex {
			t.Errorf("%s has the place %s, want %s", id, place, home)
		}
	}
}

func TestEditWithAnOutdatedVersionChangesNothing(t *testing.T) {
	for name, other := range map[string]Edit{
		"body": {Body: new([]byte("other"))}, "headers": {Headers: &map[string]string{"a": "b"}}, "time": {Delay: new(90 * time.Second)},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			f.putOneKey(t, "a", 2)
			read := f.waiting(t)
			f.editBody(t, read[1]) // another message of the entry does not count
			other.IfVersion = read[0].Version
			edited, err := f.Edit(t.Context(), topicName, read[0].ID, other)
			if err != nil {
				t.Fatal(err)
			}
			before := f.stored(t)
			mine := Edit{Body: new([]byte("mine")), IfVersion: read[0].Version}
			if _, err := f.Edit(t.Context(), topicName, read[0].ID, mine); queue.CodeOf(err) != queue.CodePreconditionFailed {
				t.Errorf("got %v, want precondition_failed", err)
			}
			if !slices.EqualFunc(before, f.stored(t), func(a, b meta.Item) bool { return a.Version == b.Version }) {
				t.Error("the refused edit has changed the index")
			}
			mine.IfVersion = edited.Version
			if _, err := f.Edit(t.Context(), topicName, read[0].ID, mine); err != nil {
				t.Errorf("with the current version: %v", err)
			}
		})
	}
}

func TestEditWithADelayThatHasPassedIsRefused(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	visible := f.in(60)
	id := f.put(t, entrySpec{visible: visible, name: "a"})[0]
	f.stores.Advance(4 * time.Second)
	if _, err := f.Edit(t.Context(), topicName, id, Edit{Delay: new(3 * time.Second)}); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("got %v, want an invalid argument", err)
	}
	f.stores.Advance(time.Minute)
	if m, err := f.Edit(t.Context(), topicName, id, Edit{Delay: new(time.Minute)}); err != nil || m.Visible != visible {
		t.Errorf("repeating the current delay: got %v, %v; want the time %v", m.Visible, err, visible)
	}
}
