package compact_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestParseTuning(t *testing.T) {
	want := compact.Tuning{TargetBytes: 4096, Age: time.Minute, Grace: 2 * time.Minute, UploadAge: time.Hour}
	if got, err := compact.ParseTuning("age=1m, grace=2m,target=4096,uploads=1h"); err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	if got, err := compact.ParseTuning(""); err != nil || got != (compact.Tuning{}) {
		t.Errorf("empty text: got %+v, %v; want the zero Tuning", got, err)
	}
	for text, part := range map[string]string{
		"age": "age", "age=x": "age", "age=2h": "age", "grace=1ms": "grace", "grace=2h": "grace", "target=0": "target",
		"target=x": "target", "haste=1": "haste",
	} {
		if _, err := compact.ParseTuning(text); queue.CodeOf(err) != queue.CodeInvalidArgument || !strings.Contains(err.Error(), part) {
			t.Errorf("%s: got %v, want an invalid argument that names %q", text, err, part)
		}
	}
}

// A compactor with a short age and grace period does an hour's work in minutes, and loses nothing.
func TestShortTuningLosesNothing(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	f.fill("one", 300, 0)
	want := f.read("one")
	sys := f.shortTuned()
	f.Advance(time.Minute)
	f.scheduleMerge("one")
	if got, err := sys.Run(t.Context()); err != nil || got.Pages == 0 || got.Deleted != 0 {
		t.Errorf("the first run returned %+v, %v; want merged pages and no deletions", got, err)
	}
	f.Advance(time.Minute + time.Second)
	if got, err := sys.Run(t.Context()); err != nil || got.Deleted == 0 {
		t.Errorf("the second run returned %+v, %v; want deletions", got, err)
	}
	f.wantMessages("after it", f.read("one"), want)
	f.Must(f.Topics.Delete(t.Context(), "one"))
	for range 8 {
		f.Advance(time.Minute + time.Second)
		f.Must(sys.Run(t.Context()))
	}
	f.Audit()
}

func TestFileSizeFollowsMemory(t *testing.T) {
	for memoryMiB, wantMiB := range map[int64]int64{0: 128, 512: 64, 1024: 128, 3008: 128} {
		if got := compact.New(compact.Deps{Tuning: compact.Tuning{}.ForMemory(memoryMiB << 20)}).FileBytes >> 20; got != wantMiB {
			t.Errorf("%d MiB of memory: files of %d MiB, want %d", memoryMiB, got, wantMiB)
		}
	}
}
