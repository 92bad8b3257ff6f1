package produce_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// The request after the one that triggered a roll stores its payload during the roll and appends after it, at no extra
// store call. It does not wait indefinitely for a slow roll.
func TestRequestWaitsForBackgroundRoll(t *testing.T) {
	for _, tc := range []struct {
		name       string
		roll, want time.Duration
		tail       int
	}{
		{"a roll", 30 * time.Millisecond, 30 * time.Millisecond, 1},
		{"a slow roll", time.Minute, 250 * time.Millisecond, queue.RollRefs + 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				slowly := func(work func()) {
					go func() {
						time.Sleep(tc.roll)
						work()
					}()
				}
				f := &fixture{testsys.New(teststore.New(t, teststore.Options{}), system.Deps{Profile: system.Profile{PayloadTTL: true}, Background: slowly}), t}
				f.createTopic("t", topics.Config{})
				send := func(n int) (took time.Duration) {
					began := time.Now()
					result := f.mustProduce(produce.Request{Topic: "t", Messages: messages(1, "x", 0)})
					if id := result.Runs[0].ID; int(id.Offset) != n {
						t.Fatalf("got offset %d, want %d", id.Offset, n)
					}
					return time.Since(began)
				}
				for n := range queue.RollRefs {
					if took := send(n); took != 0 {
						t.Fatalf("request %d took %v, want 0", n, took)
					}
				}
				before := f.Meter.Snapshot()
				if took := send(queue.RollRefs); took != tc.want {
					t.Errorf("the request during the roll took %v, want %v", took, tc.want)
				}
				cost := f.Meter.Snapshot().Sub(before)
				if puts := cost.Ops("put payload"); cost.Ops("append") != 1 || puts != 1 {
					t.Errorf("got store calls\n%s\nwant one append and one put payload", cost)
				}
				m, err := f.Catalog.Open(t.Context(), "t")
				if err != nil {
					t.Fatal(err)
				}
				head, err := f.Produce.Log.Head(t.Context(), m.Open[0].ID)
				if err != nil {
					t.Fatal(err)
				}
				if len(head.Tail) != tc.tail {
					t.Errorf("the tail holds %d refs, want %d", len(head.Tail), tc.tail)
				}
				if got := f.bodies("t"); len(got) != queue.RollRefs+1 {
					t.Errorf("got %d messages, want %d", len(got), queue.RollRefs+1)
				}
				time.Sleep(2 * tc.roll)
			})
		})
	}
}
