package local_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const logTopic = "log"

// restoreFixture is a topic with one segment, whose server can be moved to an earlier copy of its folder.
type restoreFixture struct {
	t       *testing.T
	server  *server
	client  *client.Client
	segment queue.SegmentID
	sent    []string
	// backup is that of the next server.
	backup local.ContinuousBackup
	// reachable is the server that the reader connects to, which lags behind server until catchUp.
	reachable atomic.Pointer[server]

	mu      sync.Mutex // guards the fields below
	handled []string
	reports []client.RewoundError
}

func withRestores(t *testing.T, test func(*testing.T, *restoreFixture)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		f := &restoreFixture{t: t}
		f.serve(t.TempDir())
		_, err := f.client.CreateTopic(t.Context(), logTopic, client.TopicConfig{})
		succeeds(t, err)
		for segment, err := range f.client.OpenSegments(t.Context(), logTopic) {
			succeeds(t, err)
			f.segment = segment.ID
		}
		test(t, f)
	})
}

func (f *restoreFixture) serve(dir string) {
	if f.server != nil {
		stop(f.t, f.server)
	}
	f.server = startInMemory(f.t, local.Options{Dir: dir, Backup: f.backup})
	f.client = f.newClient(f.server.client)
}

func (f *restoreFixture) newClient(via *http.Client) *client.Client {
	c, err := client.New(f.server.URL(), client.Options{HTTPClient: via})
	succeeds(f.t, err)
	f.t.Cleanup(c.Close)
	return c
}

// restoredCopy returns a folder with the present state and its segments, like one that is copied back by other means than a restore.
func (f *restoreFixture) restoredCopy() string {
	return f.restoredBy(local.Restorer{Renew: local.RenewNone})
}

// renewedCopy is like restoredCopy, but the topic continues in a new segment.
func (f *restoreFixture) renewedCopy() string {
	return f.restoredBy(local.Restorer{})
}

func (f *restoreFixture) restoredBy(restorer local.Restorer) string {
	var archive bytes.Buffer
	dir := f.t.TempDir()
	succeeds(f.t, f.server.Backup(f.t.Context(), &archive))
	_, err := restorer.Restore(f.t.Context(), &archive, dir)
	succeeds(f.t, err)
	return dir
}

// manualCopy is like restoredCopy, but copies the files while the server is stopped.
func (f *restoreFixture) manualCopy() string {
	dir := f.t.TempDir()
	stop(f.t, f.server)
	succeeds(f.t, os.CopyFS(dir, os.DirFS(f.server.Dir())))
	f.serve(f.server.Dir())
	return dir
}

// send appends messages with distinct keys and bodies.
func (f *restoreFixture) send(n int) {
	messages := make([]client.Message, n)
	for i := range messages {
		body := fmt.Sprintf("message %03d", len(f.sent))
		f.sent, messages[i] = append(f.sent, body), client.Message{Key: []byte(body), Body: []byte(body)}
	}
	results, err := f.client.Produce(f.t.Context(), logTopic, messages, client.Guard{})
	succeeds(f.t, err)
	for _, result := range results {
		succeeds(f.t, result.Err)
	}
}

// RoundTrip sends the reader's requests to the server that it can reach.
func (f *restoreFixture) RoundTrip(r *http.Request) (*http.Response, error) {
	if s := f.reachable.Load(); s != nil {
		return s.client.Transport.RoundTrip(r)
	}
	return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
}

// startReader runs a reader until the returned function is called.
func (f *restoreFixture) startReader(group string) (stop func()) {
	reader, err := client.NewReader(f.newClient(&http.Client{Transport: f}), logTopic, client.ReaderOptions{Group: group, OnError: func(err error) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if rewound, ok := errors.AsType[*client.RewoundError](err); ok {
			f.reports = append(f.reports, *rewound)
		}
	}})
	succeeds(f.t, err)
	ctx, cancel := context.WithCancel(f.t.Context())
	done := make(chan error, 1)
	go func() {
		done <- reader.Run(ctx, func(_ context.Context, m *client.Received) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.handled = append(f.handled, string(m.Body))
			return nil
		})
	}()
	return func() {
		cancel()
		succeeds(f.t, <-done)
	}
}

// catchUp lets the reader reach the server, checks that it has then handled each message once, and returns its reports.
func (f *restoreFixture) catchUp() []client.RewoundError {
	f.t.Helper()
	f.reachable.Store(f.server)
	time.Sleep(2 * queue.MaxWait)
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Equal(slices.Sorted(slices.Values(f.handled)), f.sent) {
		f.t.Fatalf("the reader has handled %d messages, want each of %d once; reports: %v", len(f.handled), len(f.sent), f.reports)
	}
	return slices.Clone(f.reports)
}

func (f *restoreFixture) read(offset queue.Offset, history string) (*client.Records, error) {
	return f.client.ReadRecords(f.t.Context(), logTopic, client.RecordsOptions{Segment: f.segment, Offset: offset, History: history})
}

// The reader is at offset 100 when the folder goes back to 80.
func TestReadersSkipNothingAfterARestore(t *testing.T) {
	for name, tc := range map[string]struct {
		copy func(*restoreFixture) string
		// early is how many messages are sent before the reader returns.
		early int
	}{
		"the offsets are reused first": {(*restoreFixture).restoredCopy, 40},
		"the reader returns first":     {(*restoreFixture).restoredCopy, 1},
		"the folder is copied by hand": {(*restoreFixture).manualCopy, 40},
		"the segment is renewed":       {(*restoreFixture).renewedCopy, 40},
	} {
		for _, group := range []string{"", "index"} {
			t.Run(name+"/group="+group, func(t *testing.T) {
				t.Parallel()
				withRestores(t, func(t *testing.T, f *restoreFixture) {
					defer f.startReader(group)()
					f.send(80)
					f.catchUp()
					earlier := tc.copy(f)
					f.send(20)
					if reports := f.catchUp(); len(reports) > 0 {
						t.Errorf("got the reports %v before anything was lost", reports)
					}
					f.serve(earlier)
					f.send(tc.early)
					f.catchUp()
					f.send(5)
					if got, want := f.catchUp(), []client.RewoundError{{Segment: f.segment, From: 100, To: 80}}; !slices.Equal(got, want) {
						t.Errorf("got the reports %v, want %v", got, want)
					}
				})
			})
		}
	}
}

// A program saves its position at offset 100 and stops. Then the folder goes back to 80.
func TestSavedPositionSkipsNothingAfterARestore(t *testing.T) {
	for name, copyFolder := range map[string]func(*restoreFixture) string{
		"the offsets are reused": (*restoreFixture).restoredCopy,
		"the segment is renewed": (*restoreFixture).renewedCopy,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withRestores(t, func(t *testing.T, f *restoreFixture) {
				var saved string
				resume := func() {
					reader, err := client.NewReader(f.client, logTopic, client.ReaderOptions{
						Start: client.Position{Saved: saved}, StopAtEnd: true,
						OnError: func(err error) {
							if rewound, ok := errors.AsType[*client.RewoundError](err); ok {
								f.reports = append(f.reports, *rewound)
							}
						},
					})
					succeeds(t, err)
					succeeds(t, reader.Run(t.Context(), func(_ context.Context, m *client.Received) error {
						f.handled = append(f.handled, string(m.Body))
						saved = m.Position()
						return nil
					}))
				}
				f.send(80)
				earlier := copyFolder(f)
				f.send(20)
				resume()
				f.serve(earlier)
				f.send(40)
				resume()
				resume()
				if got, want := f.catchUp(), []client.RewoundError{{Segment: f.segment, From: 100, To: 80}}; !slices.Equal(got, want) {
					t.Errorf("got the reports %v, want %v", got, want)
				}
			})
		})
	}
}

// The reader is at offset 100 when the folder is lost, and the restore from the bucket has 80 messages.
func TestReadersSkipNothingAfterARestoreFromABucket(t *testing.T) {
	for name, toTime := range map[string]bool{"the last messages were not shipped": false, "an earlier time is restored": true} {
		for _, group := range []string{"", "index"} {
			t.Run(name+"/group="+group, func(t *testing.T) {
				t.Parallel()
				withRestores(t, func(t *testing.T, f *restoreFixture) {
					bucket := newFakeBucket()
					f.backup.Bucket = bucket
					f.serve(f.server.Dir())
					defer f.startReader(group)()
					f.send(80)
					f.catchUp()
					var selection local.RestoreSelection
					if toTime {
						selection.Time = queue.MillisOf(time.Now())
						time.Sleep(time.Second)
					} else {
						bucket.setFault(failing("put"))
					}
					f.send(20)
					f.catchUp()
					// The stop of the old server ships everything, so the test continues with the files that a kill would leave.
					left, dir := newFakeBucket(), t.TempDir()
					bucket.mu.Lock()
					left.files = maps.Clone(bucket.files)
					bucket.mu.Unlock()
					bucket.setFault(nil)
					f.backup.Bucket = left
					_, err := new(local.Restorer).RestoreFromBucket(t.Context(), left, local.RestoreOptions{Selection: selection}, dir)
					succeeds(t, err)
					f.serve(dir)
					f.send(40)
					if got, want := f.catchUp(), []client.RewoundError{{Segment: f.segment, From: 100, To: 80}}; !slices.Equal(got, want) {
						t.Errorf("got the reports %v, want %v", got, want)
					}
				})
			})
		}
	}
}

// A head remembers only record.MaxHeadPrimaries starts.
func TestStoredPositionsAfterManyRestarts(t *testing.T) {
	withRestores(t, func(t *testing.T, f *restoreFixture) {
		f.send(2)
		kept, err := f.read(0, "")
		succeeds(t, err)
		earlier := f.manualCopy()
		f.send(2)
		lost, err := f.read(0, "")
		succeeds(t, err)
		for range record.MaxHeadPrimaries + 1 {
			f.serve(earlier)
			f.send(1)
		}
		for name, stored := range map[string]*client.Records{"kept": kept, "lost": lost} {
			if page, err := f.read(stored.NextOffset, stored.History); err != nil || page.NextOffset != 2 {
				t.Errorf("the position after the %s messages: got %+v, error %v; want offset 2", name, page, err)
			}
		}
	})
}

func TestOffsetPastTheEndWithoutAHistoryIsRejected(t *testing.T) {
	withRestores(t, func(t *testing.T, f *restoreFixture) {
		f.send(2)
		topic, err := f.client.GetTopic(t.Context(), logTopic)
		succeeds(t, err)
		for offset, want := range map[queue.Offset]int{2: http.StatusOK, 3: http.StatusBadRequest} {
			for path, body := range map[string]string{
				"poll":   fmt.Sprintf(`{"topic_id": %q, "segments": [{"segment": %q, "offset": %d}]}`, topic.ID, f.segment, offset),
				"follow": fmt.Sprintf(`{"start": {%q: %d}}`, f.segment, offset),
			} {
				request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, f.server.URL()+"/v1/topics/log/"+path, strings.NewReader(body))
				succeeds(t, err)
				request.Header.Set("Content-Type", "application/json")
				response, err := f.server.client.Do(request)
				succeeds(t, err)
				text, err := io.ReadAll(response.Body)
				succeeds(t, errors.Join(err, response.Body.Close()))
				if response.StatusCode != want {
					t.Errorf("%s at offset %d: got %d %s, want %d", path, offset, response.StatusCode, text, want)
				}
			}
		}
	})
}

// Without a renewal, the offset would become valid again, and a read from it would skip the first new messages.
func TestOffsetOfALostMessageStaysInvalidAfterARenewal(t *testing.T) {
	withRestores(t, func(t *testing.T, f *restoreFixture) {
		f.serve(f.renewedCopy())
		f.send(3)
		if _, err := f.read(2, ""); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("got %v, want an invalid argument", err)
		}
	})
}

func TestReadersLeaveSegmentsThatARestoreHasLost(t *testing.T) {
	for _, group := range []string{"", "index"} {
		t.Run("group="+group, func(t *testing.T) {
			t.Parallel()
			withRestores(t, func(t *testing.T, f *restoreFixture) {
				defer f.startReader(group)()
				f.send(80)
				f.catchUp()
				earlier := f.restoredCopy()
				_, err := f.client.Split(t.Context(), logTopic, f.segment, client.SplitOptions{})
				succeeds(t, err)
				f.send(40)
				f.catchUp()
				f.serve(earlier)
				f.send(40)
				var lost queue.Offset
				for _, report := range f.catchUp() {
					lost += report.From - report.To
				}
				if lost != 40 {
					t.Errorf("the reports cover %d lost messages, want 40", lost)
				}
			})
		})
	}
}

func TestStoredPositionsAndReceiptsAfterARestore(t *testing.T) {
	withRestores(t, func(t *testing.T, f *restoreFixture) {
		_, err := f.client.CreateSubscription(t.Context(), logTopic, "work", client.SubscriptionConfig{})
		succeeds(t, err)
		claim := func() *client.Received {
			claimed, err := f.client.Claim(t.Context(), logTopic, "work", client.ClaimOptions{})
			if err != nil || len(claimed) == 0 {
				t.Fatalf("claimed %v, error %v", claimed, err)
			}
			return claimed[0]
		}
		earlier := f.restoredCopy()
		f.send(2)
		lost := claim()
		stored, err := f.read(0, "")
		succeeds(t, err)

		f.serve(earlier)
		if _, err := f.read(stored.NextOffset, ""); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("an offset past the end without a history: got %v, want an invalid argument", err)
		}
		f.send(3)
		if page, err := f.read(stored.NextOffset, stored.History); err != nil || !page.PrimaryChanged || page.NextOffset != 0 {
			t.Errorf("an offset with its history: got %+v, error %v; want a rewind to 0", page, err)
		}
		successor := claim()
		results, err := f.client.Ack(t.Context(), logTopic, "work", []client.Receipt{lost.Receipt})
		succeeds(t, err)
		if lost.ID != successor.ID || !errors.Is(results[0], client.ErrClaimLost) {
			t.Errorf("the ack of the lost %v returned %v while the new %v was claimed, want a lost claim", lost.ID, results, successor.ID)
		}
	})
}

// A start records itself in a head with the first append, and so adds no commit to a send or a read.
func TestStoreCallsOfSendsAndReadsAfterAStart(t *testing.T) {
	withRestores(t, func(t *testing.T, f *restoreFixture) {
		f.send(1)
		stored, err := f.read(0, "")
		succeeds(t, err)
		f.serve(f.server.Dir())
		synctest.Wait() // for the leader's first run
		read := func() {
			stored, err = f.read(stored.NextOffset, stored.History)
			succeeds(t, err)
		}
		for _, step := range []struct {
			name, want string
			do         func()
		}{
			{"the first send", "append 1, get activity 1", func() { f.send(1) }},
			{"the second send", "append 1", func() { f.send(1) }},
			{"the first read", "get head 1", read},
			{"the second read", "get head 1", read},
		} {
			before := f.server.Meter()
			step.do()
			var calls []string
			for _, row := range f.server.Meter().Sub(before).Rows {
				if row.Calls > 0 {
					calls = append(calls, fmt.Sprint(row.Op, " ", row.Calls))
				}
			}
			if got := strings.Join(calls, ", "); got != step.want {
				t.Errorf("%s made the calls %q, want %q", step.name, got, step.want)
			}
		}
		if stored.NextOffset != 3 {
			t.Errorf("the reader is at offset %d, want 3", stored.NextOffset)
		}
	})
}
