package bucketbackup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestCutHasTheLastValueOfEachRecord(t *testing.T) {
	tracker, buffer := NewTracker(time.Now), []byte("new")
	tracker.Changed("replaced", []byte("longer"))
	tracker.Changed("replaced", buffer)
	tracker.Changed("deleted", buffer)
	tracker.Changed("deleted", nil)
	tracker.Changed("empty", []byte{})
	clear(buffer)
	tracker.addEarlier(cut{records: map[string][]byte{"replaced": {1}, "deleted": {1}, "earlier": {1}}, created: map[string]bool{"object": true}})
	want := map[string][]byte{"replaced": []byte("new"), "deleted": nil, "empty": {}, "earlier": {1}}
	if got, complete := tracker.take(); !complete || !reflect.DeepEqual(got.records, want) || !got.created["object"] {
		t.Errorf("got %#v, complete: %t", got, complete)
	}
}

func TestTrackerCountsTheMemoryOfEachKeyOnce(t *testing.T) {
	tracker := NewTracker(time.Now)
	for range 3 {
		tracker.Changed("record", nil)
		tracker.objectCreated("object")
	}
	if got, _ := tracker.take(); got.bytes != 2*entryOverhead+len("record")+len("object") {
		t.Errorf("counted %d bytes", got.bytes)
	}
}

func TestDroppedChangesLagUntilTheNextGenerationHasShipped(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		tracker, interrupts := NewTracker(time.Now), 0
		tracker.begin(func() { interrupts++ })
		tracker.shipped()
		changed := now()
		tracker.Changed("before", nil)
		for range 2 {
			time.Sleep(time.Second)
			tracker.Changed("later", nil)
			tracker.Interrupted()
		}
		tracker.Changed("after", nil)
		tracker.shipped() // a cut from before the interruption
		if _, complete := tracker.take(); complete || interrupts != 1 || !tracker.mayHaveDeleted("any") {
			t.Errorf("complete: %t, after %d interrupts", complete, interrupts)
		}
		if tracker.begin(func() {}) {
			t.Error("the next generation is told that it needs no snapshot")
		}
		if got, complete := tracker.take(); !complete || len(got.records) > 0 || tracker.unshippedSince() != changed {
			t.Errorf("got %+v, complete: %t, unshipped since %v", got, complete, tracker.unshippedSince())
		}
		tracker.shipped()
		if since := tracker.unshippedSince(); since != 0 {
			t.Errorf("unshipped since %v", since)
		}
	})
}

// hookedWrites calls write in place of each write.
type hookedWrites struct {
	blob.Store
	write func() error
}

func (s hookedWrites) Put(context.Context, string, io.Reader, blob.Expected) (blob.Info, error) {
	return blob.Info{}, s.write()
}

func (s hookedWrites) CompleteMultipart(context.Context, blob.Multipart, uint32) (blob.Info, error) {
	return blob.Info{}, s.write()
}

func (s hookedWrites) Delete(context.Context, ...string) error { return s.write() }

func TestFailedPutIsTrackedIfItsObjectMayExist(t *testing.T) {
	for kind, want := range map[queue.Kind]bool{queue.KindOutcomeUnknown: true, queue.KindExists: true, queue.KindUnavailable: false} {
		tracker := NewTracker(time.Now)
		objects := tracker.Objects(hookedWrites{write: func() error { return &queue.Error{Op: "put", Kind: kind} }})
		_, err := objects.Put(t.Context(), "key", strings.NewReader(""), blob.Expected{})
		if got, _ := tracker.take(); !queue.Is(err, kind) || got.created["key"] != want {
			t.Errorf("%v: tracked %v, want %t", err, got.created, want)
		}
	}
}

func TestCompletedUploadIsTrackedIfItsObjectMayExist(t *testing.T) {
	for result, want := range map[error]bool{
		nil: true, &queue.Error{Kind: queue.KindOutcomeUnknown}: true, &queue.Error{Kind: queue.KindCorrupt}: false,
	} {
		tracker := NewTracker(time.Now)
		_, err := tracker.Objects(hookedWrites{write: func() error { return result }}).CompleteMultipart(t.Context(), blob.Multipart{Key: "key"}, 0)
		if got, _ := tracker.take(); !errors.Is(err, result) || got.created["key"] != want {
			t.Errorf("%v: tracked %v, want %t", err, got.created, want)
		}
	}
}

func TestDeletionIsInTheCutsOnBothSidesOfIt(t *testing.T) {
	tracker := NewTracker(time.Now)
	var during cut
	must(0, tracker.Objects(hookedWrites{write: func() error {
		during, _ = tracker.take()
		return nil
	}}).Delete(t.Context(), "key"))
	after, _ := tracker.take()
	if got := fmt.Sprint(during.deleted, after.deleted); got != "map[key:true] map[key:true]" {
		t.Errorf("got %s", got)
	}
}
