package bucketbackup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestRestoreOfTheNewestAndOfAnEarlierTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		before := openFolder(t, dir, nil)
		before.set("old", "0")
		before.kill()
		s := startServer(t, dir, bucket)
		s.state()
		settle()
		s.set("a", "1")
		settle()
		earlier := now()
		settle()
		s.set("a", "2")
		s.remove("old")
		settle()
		s.kill()
		wantRestored(t, bucket, 0, "map[a:2]")
		wantRestored(t, bucket, earlier, "map[a:1 old:0]")
		_, _, err := restore(t, bucket, Selection{Time: earlier.Add(-time.Hour)})
		if !queue.Is(err, queue.KindNotFound) || !strings.Contains(err.Error(), "the earliest time that can be restored is 2000-01-01T00:00:0") {
			t.Errorf("got %v, want the earliest time", err)
		}
	})
}

func TestRequestsUnderLoadAndWhenIdle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		settle()
		bucket.takeRequests()
		for i := range 100 {
			s.set("a", fmt.Sprint(i))
			time.Sleep(100 * time.Millisecond)
			if lag := s.shipper.Status().Lag; lag > cutInterval {
				t.Errorf("the lag is %s", lag)
			}
			// A cut can be due at this instant. If the next change deleted its object first, it would be no restore point.
			synctest.Wait()
		}
		settle()
		if got := bucket.takeRequests(); got != "map[put:22]" {
			t.Errorf("ten seconds of load took %s, want a bundle and a log file for each cut", got)
		}
		time.Sleep(maxSnapshotAge + DefaultHistory + 2*inspectInterval) // until the overwritten values have left the bucket
		bucket.takeRequests()
		time.Sleep(30 * 24 * time.Hour)
		if got, files := bucket.takeRequests(), bucket.names(""); got != "map[list:44664]" || len(files) != 4 {
			t.Errorf("an idle month took %s, and left %v; want only the checks, and a marker, a snapshot, a bundle and a log file", got, files)
		}
		wantRestored(t, bucket, 0, "map[a:99]")
	})
}

func TestCloseShipsEverythingOrSaysWhatIsMissing(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		for i, running := range []time.Duration{0, time.Minute} { // before and after the first snapshot
			s := startServer(t, dir, bucket)
			time.Sleep(running)
			s.set("a", fmt.Sprint(i))
			if err := s.stop(time.Minute); err != nil {
				t.Fatal(err)
			}
			wantRestored(t, bucket, 0, fmt.Sprintf("map[a:%d]", i))
		}
		s := startServer(t, dir, bucket)
		settle()
		bucket.setFault(outage)
		s.set("a", "lost")
		if err := s.stop(time.Minute); !errors.Is(err, errOutage) || !strings.Contains(err.Error(), "lacks the changes since") {
			t.Errorf("got %v, want the outage", err)
		}
	})
}

func TestOutageIsReportedAndHeals(t *testing.T) {
	for name, overflow := range map[string]bool{"short": false, "beyond the memory limit": true} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				bucket := newBucket(t)
				s := startServer(t, t.TempDir(), bucket)
				settle()
				bucket.setFault(outage)
				s.set("a", "1")
				time.Sleep(time.Hour)
				s.set("b", "2")
				for i := 0; overflow && i < 2*maxTrackedBytes>>20; i++ {
					s.tracker.Changed(fmt.Sprint("\x00filler", i), make([]byte, 1<<20))
					s.tracker.mu.Lock()
					pending := s.tracker.pending.bytes
					s.tracker.mu.Unlock()
					if pending > maxTrackedBytes {
						t.Fatalf("%d bytes are pending", pending)
					}
				}
				time.Sleep(time.Hour)
				if got := s.shipper.Status(); got.Lag != 2*time.Hour || !errors.Is(got.Err, errOutage) {
					t.Errorf("got %+v during the outage", got)
				}
				bucket.setFault(nil)
				time.Sleep(maxPause + 2*cutInterval)
				if got := s.shipper.Status(); got.Lag != 0 || got.Err != nil {
					t.Errorf("got %+v after the outage", got)
				}
				if got := len(bucket.names(markerPrefix)); got > 1 != overflow {
					t.Errorf("got %d generations", got)
				}
				wantRestored(t, bucket, 0, "map[a:1 b:2]")
			})
		})
	}
}

func TestRestartBackoffIsResetByARestorePoint(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startServer(t, t.TempDir(), newBucket(t))
		settle()
		for i := range 6 { // enough for a doubling pause to outlast the wait
			s.tracker.Interrupted()
			s.set("a", strconv.Itoa(i))
			time.Sleep(4 * cutInterval)
			if got := s.shipper.Status(); got.Err != nil || got.Lag != 0 {
				t.Fatalf("after interruption %d: got %+v, want a backup that has caught up", i, got)
			}
		}
		wantRestored(t, s.bucket, 0, "map[a:5]")
	})
}

func TestLargeObjectSpansFiles(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		settle()
		value := strings.Repeat("0123456789", maxFileBytes/8)
		s.set("a", value)
		settle()
		if got, _, err := restore(t, bucket, Selection{}); err != nil || got["a"] != value {
			t.Errorf("restored %d bytes, %v", len(got["a"]), err)
		}
		if files := bucket.names("/objects/"); len(files) != 2 {
			t.Errorf("got %v, want a bundle of two parts", files)
		}
	})
}

// hookedObjects lets a test act between a cut and the upload of its objects.
type hookedObjects struct {
	blob.Store
	beforeOpen func()
}

func (h *hookedObjects) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	h.beforeOpen()
	return h.Store.Open(ctx, key, span)
}

func TestCutWhoseObjectIsDeletedIsNoRestorePoint(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, opening, proceed := newBucket(t), make(chan bool), make(chan bool)
		s := startServer(t, t.TempDir(), bucket, func(o *Options) {
			o.Objects = &hookedObjects{o.Objects, sync.OnceFunc(func() { opening <- true; <-proceed })}
		})
		settle()
		s.set("a", "1")
		<-opening
		cutAt := now()
		s.set("a", "2")
		proceed <- true
		settle()
		wantRestored(t, bucket, cutAt, "map[]")
		wantRestored(t, bucket, 0, "map[a:2]")
	})
}

// Requests are slow, fail before and after their effect, or hang, while the folder changes and its server is killed.
func TestEveryRestorePointIsAStateThatTheServerHad(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir := newBucket(t), t.TempDir()
		var mu sync.Mutex
		calls := 0
		faults, actions := rand.New(rand.NewPCG(1, 1)), rand.New(rand.NewPCG(1, 2))
		bucket.setFault(func(ctx context.Context, _, _ string) error {
			mu.Lock()
			calls++
			n, hangs := faults.IntN(100), calls == 30 // only once, because a timeout takes a minute
			mu.Unlock()
			time.Sleep(time.Duration(n) * 10 * time.Millisecond)
			if hangs {
				<-ctx.Done()
			}
			if n < 20 {
				return errOutage
			}
			return ctx.Err()
		})
		// A cut within the millisecond of a change may have the state before or after it.
		type change struct {
			at    queue.Millis
			state map[string]string
		}
		history := []change{{0, map[string]string{}}}
		s := startServer(t, dir, bucket)
		for i := range 300 {
			time.Sleep(time.Duration(1+actions.IntN(3000)) * time.Millisecond)
			name, state := fmt.Sprint(actions.IntN(5)), maps.Clone(history[len(history)-1].state)
			switch n := actions.IntN(30); {
			case n == 0:
				s.kill()
				s = startServer(t, dir, bucket)
				s.state()
			case n == 1:
				s.tracker.Interrupted()
			case n < 8:
				s.remove(name)
				delete(state, name)
			default:
				state[name] = fmt.Sprint(i)
				s.set(name, state[name])
			}
			history = append(history, change{now(), state})
		}
		if err := s.stop(time.Hour); err != nil {
			t.Fatal(err)
		}
		bucket.setFault(nil)
		points := 0
		for _, f := range must(readCatalog(t.Context(), bucket)).log {
			if f.snapshot == 0 {
				continue
			}
			points++
			got, _, err := restore(t, bucket, Selection{Time: f.time})
			had := false
			for i, c := range history {
				current := c.at <= f.time && (i == len(history)-1 || history[i+1].at >= f.time)
				had = had || current && maps.Equal(got, c.state)
			}
			if err != nil || !had {
				t.Errorf("%s: restored %v, %v", f.name(), got, err)
			}
		}
		if points < 20 {
			t.Errorf("got only %d restore points", points)
		}
		wantRestored(t, bucket, 0, fmt.Sprint(history[len(history)-1].state))
	})
}

func TestHistoryIsBounded(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket, dir, began := newBucket(t), t.TempDir(), now()
		s := startServer(t, dir, bucket)
		const day = 24 * time.Hour
		for i := range 20 {
			if i == 4 {
				s.kill()
				s = startServer(t, dir, bucket)
				s.state()
			}
			s.set("a", fmt.Sprint("secret-", i, "."))
			time.Sleep(day / 2)
		}
		wantRestored(t, bucket, now().Add(-DefaultHistory).Add(time.Minute), "map[a:secret-14.]")
		if _, _, err := restore(t, bucket, Selection{Time: began.Add(5 * day)}); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("got %v for a time before the history", err)
		}
		s.kill()
		for name, data := range bucket.files {
			for i := range 11 { // overwritten before the history, and a snapshot's age before that
				if strings.Contains(string(data), fmt.Sprint("secret-", i, ".")) {
					t.Errorf("%s still has value %d", name, i)
				}
			}
		}
		if markers := bucket.names(markerPrefix); len(markers) != 1 {
			t.Errorf("got the generations %v", markers)
		}
	})
}
