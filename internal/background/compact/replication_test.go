package compact_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// unconfirmedReads is a store whose standby never confirms what was read.
type unconfirmedReads struct{ meta.Store }

func (unconfirmedReads) Barrier() meta.Barrier {
	return func(context.Context) error { return &queue.Error{Kind: queue.KindOutcomeUnknown} }
}

func TestObjectsAreDeletedOnlyWhenTheStandbyKnowsThatTheyAreGarbage(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{Files: record.FilesParquet})
	f.Send("t", large(1)...)
	f.advancePastMidnight()
	f.run()
	f.collectAll()
	objects := f.ObjectKeys()
	if files := len(f.fileKeys(m)); files == 0 || files == len(objects) {
		t.Fatalf("the test needs both a file and a batch, and has %q", objects)
	}

	f.Must(f.Topics.Delete(t.Context(), "t"))
	s := f.compactor(unconfirmedReads{f.Records}, f.Objects)
	for range 4 {
		_, _ = s.Run(t.Context()) // it fails wherever it needs the barrier
		f.Advance(queue.GracePeriod + time.Minute)
	}
	if got := f.ObjectKeys(); !slices.Equal(got, objects) {
		t.Errorf("the store has %q, want all of %q", got, objects)
	}
	f.Advance(24 * time.Hour) // failed work is postponed
	f.collectAll()
	if got := f.ObjectKeys(); len(got) > 0 {
		t.Errorf("with the standby, %q are left", got)
	}
}

// confirmedReads is a store that can fail over, and whose standby has every write.
type confirmedReads struct{ meta.Store }

func (confirmedReads) Barrier() meta.Barrier { return func(context.Context) error { return nil } }

// prepareMerge fills a topic whose pages are due for a merge, and returns its messages.
func (f *fixture) prepareMerge(topic string) map[queue.MessageID]readMessage {
	f.CreateTopic(topic, topics.Config{})
	f.fill(topic, 200, 0)
	f.Advance(24 * time.Hour)
	f.scheduleMerge(topic)
	return f.read(topic)
}

func TestSweepDeletesMergedObjectsWhoseRecordsAFailoverLost(t *testing.T) {
	f := newFixture(t)
	want := f.prepareMerge("one")
	f.putObject(blob.OwnerMarkerKey)
	oldPrimary := f.Records.Clone()
	f.run()
	kept := f.ObjectKeys()
	lost, err := f.compactor(oldPrimary, f.Objects).Run(t.Context())
	if err != nil || lost.Objects == 0 {
		t.Fatalf("the merge on the old primary returned %+v, %v", lost, err)
	}
	for i := range queue.MaxPageSize { // so that the listing has a second page
		f.putObject(fmt.Sprint(blob.PrefixSegments, i))
	}
	f.collectAll()
	kept = slices.DeleteFunc(f.ObjectKeys(), func(key string) bool { return !slices.Contains(kept, key) })

	f.Must(f.compactor(confirmedReads{f.Records}, f.Objects).Sweep(t.Context()))
	if got := f.ObjectKeys(); !slices.Equal(got, kept) {
		t.Errorf("the store has %d objects, want only %q", len(got), kept)
	}
	f.wantMessages("after the sweep", f.read("one"), want)
}

func TestSweepKeepsTheObjectOfAStalledMerge(t *testing.T) {
	f := newFixture(t)
	want := f.prepareMerge("one")
	slow := &stallingStore{Store: f.Records, match: "put page", meanwhile: func() {
		f.Advance(3 * time.Hour)
		if n, err := f.compactor(confirmedReads{f.Records}, f.Objects).Sweep(t.Context()); n != 0 || err != nil {
			t.Errorf("the sweep deleted %d objects with error %v, want none", n, err)
		}
	}}
	f.Must(f.compactor(slow, f.Objects).Run(t.Context()))
	if !slow.stalled {
		t.Fatal("the merge did not stall")
	}
	f.collectAll()
	f.wantMessages("after the merge", f.read("one"), want)
	f.Audit()
}

func TestSweepKeepsMergedObjectsThatOutliveTheirTopic(t *testing.T) {
	for name, share := range map[string]func(*fixture){
		"fork": func(f *fixture) {
			f.Must(f.Topics.Fork(f.T.Context(), "one", "heir", topics.Start{Kind: topics.StartLatest}))
		},
		"dead letters": func(f *fixture) {
			f.CreateTopic("heir", topics.Config{})
			f.Subscribe("one", "sub", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "heir"})
			f.deadLetter(f.Process, "one", 3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.prepareMerge("one")
			merged := f.run().Objects
			share(f)
			want := f.read("heir")
			if merged == 0 || len(want) == 0 {
				t.Fatalf("got %d merged objects and %d shared messages, want some of each", merged, len(want))
			}
			f.Must(f.Topics.Delete(t.Context(), "one"))
			f.collectAll()
			f.Advance(3 * time.Hour)
			f.Must(f.compactor(confirmedReads{f.Records}, f.Objects).CollectAll(t.Context()))
			f.wantMessages("after the sweep", f.readWith(f.NewProcess(), "heir"), want)
			f.Audit()
		})
	}
}
