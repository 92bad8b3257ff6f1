package client

import (
	"bytes"
	"context"
	"errors"
	"hash/crc32"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// readWays are the ways to read a whole body.
var readWays = map[string]func(*testing.T, *Received) ([]byte, error){
	"bytes": func(t *testing.T, m *Received) ([]byte, error) { return m.Bytes(t.Context()) },
	"stream": func(t *testing.T, m *Received) ([]byte, error) {
		r, err := m.Open(t.Context())
		if err != nil {
			return nil, err
		}
		defer func() { _ = r.Close() }()
		return io.ReadAll(r)
	},
	"file": func(t *testing.T, m *Received) ([]byte, error) {
		path := filepath.Join(t.TempDir(), "body")
		if err := m.Save(t.Context(), path); err != nil {
			if left, _ := os.ReadDir(filepath.Dir(path)); len(left) > 0 {
				t.Errorf("a failed download has left %v", left)
			}
			return nil, err
		}
		return os.ReadFile(path)
	},
}

func TestDownloadOverFaultyLink(t *testing.T) {
	t.Parallel()
	const small = 10_000
	expiredToken := linkFault{status: 400, code: "ExpiredToken"}
	for name, row := range map[string]struct {
		size           int
		link           func(string, int) linkFault
		gets, renewals int
		want           queue.Code // empty for success
	}{
		"empty":                      {size: 0},
		"one request up to 16 MiB":   {size: parallelAbove, gets: 1},
		"ranges":                     {size: largeSize, gets: 3},
		"more breaks than attempts":  {size: small, link: always(linkFault{after: 1000}), gets: 10},
		"break in a range":           {size: largeSize, link: firstTimes(1, "get 8388608", linkFault{after: 5}), gets: 4},
		"silence":                    {size: small, link: firstTimes(1, "get 0", linkFault{after: 5, silent: true}), gets: 2},
		"slowness":                   {size: small, link: always(linkFault{rate: 20}), gets: 1},
		"expired token":              {size: small, link: firstTimes(1, "get 0", expiredToken), gets: 2, renewals: 1},
		"store always fails":         {size: small, link: always(linkFault{status: 503, code: "ServiceUnavailable"}), gets: 5, want: queue.CodeUnavailable},
		"store refuses every URL":    {size: small, link: always(expiredToken), gets: 5, renewals: 4, want: queue.CodeForbidden},
		"object stays missing":       {size: small, link: always(linkFault{status: 404, code: "NoSuchKey"}), gets: 2, renewals: 1, want: queue.CodeObjectNotFound},
		"response has another range": {size: small, link: always(linkFault{status: http.StatusPartialContent}), gets: 1, want: queue.CodeCorrupt},
		"resumed range is ignored":   {size: small, link: always(linkFault{status: http.StatusOK, after: 5}), gets: 2, want: queue.CodeCorrupt},
	} {
		for way, read := range readWays {
			t.Run(name+"/"+way, func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					s := newFakeStore(t)
					s.link = row.link
					c := s.client(RetryPolicy{})
					m, body := s.deliver(c, row.size)
					got, err := read(t, m)
					switch {
					case row.want == "" && (err != nil || !bytes.Equal(got, body)):
						t.Errorf("got %d bytes and %v, want the body", len(got), err)
					case row.want != "" && (queue.CodeOf(err) != row.want || strings.Contains(err.Error(), "secret")):
						t.Errorf("got %v, want %s without the URL", err, row.want)
					}
					if s.total("get") != row.gets || s.total("extend") != row.renewals {
						t.Errorf("got the requests %v, want %d gets and %d renewals", s.requests, row.gets, row.renewals)
					}
					expectIdle(t, c)
				})
			})
		}
	}
}

func TestDownloadThatIsUnderWayOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		retry  RetryPolicy
		outage time.Duration
		whole  bool
	}{
		"restart of a server": {outage: 50 * time.Second, whole: true},
		"long outage":         {outage: 2 * time.Minute},
		"retries are off":     {retry: RetryPolicy{Attempts: 1}, outage: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s, start := newFakeStore(t), time.Now()
				s.link = func(request string, _ int) linkFault {
					switch {
					case request == "get 0":
						return linkFault{after: 5}
					case time.Since(start) < row.outage:
						return linkFault{status: 503, code: "ServiceUnavailable"}
					}
					return linkFault{}
				}
				m, body := s.deliver(s.client(row.retry), 1000)
				if got, err := m.Bytes(t.Context()); (err == nil) != row.whole || row.whole && !bytes.Equal(got, body) {
					t.Errorf("got %d bytes and %v, want the body: %v", len(got), err, row.whole)
				}
			})
		})
	}
}

// A download to a file or to memory is repeated once. A stream cannot be, and withholds its end.
func TestDownloadDetectsFlippedBit(t *testing.T) {
	t.Parallel()
	for way, read := range readWays {
		for _, size := range []int{100, largeSize} {
			for flips := 1; flips <= 2; flips++ {
				faketime.Test(t, func(t *testing.T) {
					s := newFakeStore(t)
					s.link = firstTimes(flips, "get 0", linkFault{flip: true})
					m, body := s.deliver(s.client(RetryPolicy{}), size)
					got, err := read(t, m)
					if flips == 1 && way != "stream" {
						if err != nil || !bytes.Equal(got, body) {
							t.Errorf("%s of %d bytes was not repeated: %v", way, size, err)
						}
					} else if !queue.Is(err, queue.KindCorrupt) || len(got) >= size {
						t.Errorf("%s yields %d of %d damaged bytes, and %v", way, len(got), size, err)
					}
				})
			}
		}
	}
}

// The bodies of a batch are cached for its other messages, but not if they arrived damaged.
func TestDownloadRepeatsADamagedRecord(t *testing.T) {
	t.Parallel()
	for flips := 1; flips <= 2; flips++ {
		faketime.Test(t, func(t *testing.T) {
			s := newFakeStore(t)
			s.fill(2)
			s.byRef = true
			s.link = func(_ string, n int) linkFault { return linkFault{flip: n < flips} }
			messages, err := s.client(RetryPolicy{}).Claim(t.Context(), "orders", "worker", ClaimOptions{MaxMessages: 2, VisibilityTimeout: time.Minute})
			if err != nil {
				t.Fatal(err)
			}
			messages[0].source.url, _ = presign("/objects/run-0", "")
			first, err := messages[0].Bytes(t.Context())
			if flips == 1 && string(first) != "0" || flips == 2 && !queue.Is(err, queue.KindCorrupt) {
				t.Errorf("after %d flips: got %q and %v", flips, first, err)
			}
			if second, err := messages[1].Bytes(t.Context()); err != nil || string(second) != "1" || s.total("get") != flips+1 {
				t.Errorf("after %d flips, the second body is %q with %v after the requests %v", flips, second, err, s.requests)
			}
		})
	}
}

func TestDownloadLeavesAnEndpointThatStallsInTheBody(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		var hosts []string
		c, err := New("http://a,http://b", Options{HTTPClient: &http.Client{Transport: roundTripFunc(func(req *http.Request) *http.Response {
			hosts = append(hosts, req.URL.Host)
			w := httptest.NewRecorder()
			http.ServeContent(w, req, "", time.Time{}, strings.NewReader("body"))
			resp := w.Result()
			resp.Body = io.NopCloser(&faultyLink{ctx: req.Context(), body: resp.Body, fault: linkFault{after: 2, silent: true}})
			return resp
		})}})
		if err != nil {
			t.Fatal(err)
		}
		got, err := referenceTo(t, c, wire.Reference{URL: "http://a" + objectsPath + "key", Length: 4}).Bytes(t.Context())
		if err != nil || string(got) != "body" || !slices.Equal(hosts, []string{"a", "b"}) {
			t.Errorf("got %q and %v from %v", got, err, hosts)
		}
	})
}

type roundTripFunc func(*http.Request) *http.Response

func (f roundTripFunc) RoundTrip(req *http.Request) (*http.Response, error) { return f(req), nil }

func TestDownloadRenewsItsURL(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		prepare           func(*fakeStore, *Received)
		extends, messages int
		want              error
	}{
		"claimed":     {func(*fakeStore, *Received) {}, 1, 0, nil},
		"not claimed": {func(_ *fakeStore, m *Received) { m.origin.subscription = "" }, 0, 1, nil},
		"claim lost":  {func(s *fakeStore, _ *Received) { s.renewed = func() *wire.Reference { return nil } }, -1, 0, ErrClaimLost},
		"another body": {func(s *fakeStore, _ *Received) {
			s.renewed = func() *wire.Reference { return referenceOf("/objects/body", 0, make([]byte, largeSize)) }
		}, 1, 0, CodeError(queue.CodeCorrupt)},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFakeStore(t)
				m, body := s.deliver(s.client(RetryPolicy{}), largeSize)
				row.prepare(s, m)
				time.Sleep(queue.PresignTTL)
				got, err := m.Bytes(t.Context())
				if row.want != nil {
					if string(queue.CodeOf(err)) != row.want.Error() {
						t.Errorf("got %v, want %v", err, row.want)
					}
					return
				}
				if err != nil || !bytes.Equal(got, body) || s.total("extend") != row.extends || s.total("message") != row.messages || s.total("expired") > 0 {
					t.Errorf("got %v after the requests %v", err, s.requests)
				}
			})
		})
	}
}

// The ranges that fail together share one renewal, and continue where they were, wherever the body is now.
func TestDownloadFollowsAMovedBody(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(t *testing.T, body []byte) ([]byte, *wire.Reference){
		"to another offset": func(_ *testing.T, body []byte) ([]byte, *wire.Reference) {
			return append([]byte("neighbour"), body...), referenceOf("/objects/moved", len("neighbour"), body)
		},
		"into a batch": func(t *testing.T, body []byte) ([]byte, *wire.Reference) {
			encoder := batch.NewEncoder(batch.Options{})
			if err := errors.Join(encoder.Add(&batch.Record{Body: []byte("neighbour")}), encoder.Add(&batch.Record{Body: body})); err != nil {
				t.Fatal(err)
			}
			object, err := encoder.Finish(nil, [batch.NonceSize]byte{})
			if err != nil {
				t.Fatal(err)
			}
			reference := referenceOf("/objects/moved", 0, object)
			reference.Format, reference.Record, reference.Checksum = wire.FormatBatch, Of(1), ""
			return object, reference
		},
	} {
		for _, size := range []int{1000, largeSize} {
			t.Run(name, func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					s := newFakeStore(t)
					m, body := s.deliver(s.client(RetryPolicy{}), size)
					s.link = func(name string, _ int) linkFault {
						if s.total("extend") > 0 {
							return linkFault{}
						}
						return linkFault{after: 100, silent: true}
					}
					time.AfterFunc(time.Second, func() {
						object, reference := move(t, body)
						s.mu.Lock()
						defer s.mu.Unlock()
						s.objects = map[string][]byte{"/objects/moved": object}
						s.renewed = func() *wire.Reference { return reference }
					})
					if got, err := m.Bytes(t.Context()); err != nil || !bytes.Equal(got, body) || s.total("extend") != 1 {
						t.Errorf("%d bytes: got %v after the requests %v", size, err, s.requests)
					}
				})
			})
		}
	}
}

func TestReaderMayPause(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		link           func(string, int) linkFault
		gets, renewals int
	}{
		"the connection survives":              {nil, 1, 0},
		"the server drops it, the URL expires": {firstTimes(1, "get 0", linkFault{after: 100}), 3, 1},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFakeStore(t)
				s.link = row.link
				m, body := s.deliver(s.client(RetryPolicy{}), 1000)
				r, err := m.Open(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = r.Close() }()
				var got bytes.Buffer
				for _, n := range []int64{10, 990} {
					time.Sleep(time.Hour)
					if _, err := io.CopyN(&got, r, n); err != nil {
						t.Fatal(err)
					}
				}
				if !bytes.Equal(got.Bytes(), body) || s.total("get") != row.gets || s.total("extend") != row.renewals {
					t.Errorf("got %d bytes after the requests %v", got.Len(), s.requests)
				}
			})
		})
	}
}

// Paused streams may hold every buffer. Another stream still finishes, and the end of their context frees them.
func TestReadAheadIsBounded(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFakeStore(t)
		c := s.client(RetryPolicy{})
		c.buffers.limit = 1
		m, body := s.deliver(c, largeSize)
		ctx, cancel := context.WithCancel(t.Context())
		paused, err := m.Open(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := paused.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if n := s.total("get"); n != 2 {
			t.Errorf("%d ranges were requested, want the first and one ahead", n)
		}
		if got, err := readWays["stream"](t, m); err != nil || !bytes.Equal(got, body) {
			t.Errorf("the second stream has %d bytes and %v", len(got), err)
		}
		cancel()
		synctest.Wait()
		expectIdle(t, c)
		if _, err := paused.Read(make([]byte, 1)); !queue.Is(err, queue.KindCanceled) {
			t.Errorf("got %v after the context has ended", err)
		}
	})
}

func TestBodyURL(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		prepare  func(*Received, *wire.Reference)
		renewals int
		reason   string
	}{
		"fresh":             {func(*Received, *wire.Reference) { time.Sleep(9 * time.Minute) }, 0, ""},
		"about to expire":   {func(m *Received, _ *wire.Reference) { m.source.expires = time.Now().Add(4 * time.Minute) }, 1, ""},
		"delivered inline":  {func(m *Received, _ *wire.Reference) { m.source, m.Body = nil, []byte("x") }, 1, ""},
		"part of an object": {func(m *Received, r *wire.Reference) { m.source, r.Offset = nil, 1 }, 1, "only a part"},
		"needs headers":     {func(m *Received, r *wire.Reference) { m.source, r.Headers = nil, map[string]string{"a": "b"} }, 1, "headers"},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFakeStore(t)
				m, body := s.deliver(s.client(RetryPolicy{}), 1)
				want, renewed := m.source.url, referenceOf("/objects/renewed", 0, body)
				s.renewed = func() *wire.Reference { return renewed }
				row.prepare(m, renewed)
				if row.renewals > 0 {
					want = renewed.URL
				}
				got, err := m.URL(t.Context())
				if row.reason == "" && (err != nil || got != want) || row.reason != "" && (!errors.Is(err, ErrNoURL) || !strings.Contains(err.Error(), row.reason)) {
					t.Errorf("got %q and %v", got, err)
				}
				if s.total("extend") != row.renewals || s.total("get") != 0 {
					t.Errorf("got the requests %v", s.requests)
				}
			})
		})
	}
}

func TestFileIsRemovedWhenTheHandlerEnds(t *testing.T) {
	t.Parallel()
	for _, byReference := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.fill(1)
			s.byRef = byReference
			var paths []string
			r := consume(t, s, ConsumerOptions{FetchBelow: -1}, func(ctx context.Context, m *Received) error {
				path, err := m.File(ctx)
				again, _ := m.File(ctx)
				if body, _ := os.ReadFile(path); err != nil || string(body) != "0" || again != path {
					t.Errorf("got %q in %q, then %q, and %v", body, path, again, err)
				}
				paths = append(paths, path)
				if m.Attempt == 1 {
					panic("the file must be removed all the same")
				}
				return nil
			})
			r.until("done", allDone(1))
			if err := r.stop(); err != nil || len(paths) != 2 {
				t.Errorf("got %v after %d attempts", err, len(paths))
			}
			for _, path := range paths {
				if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
					t.Errorf("the file remains: %v", err)
				}
			}
		})
	}
}

func TestSaveReplacesOnlyRegularFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := (&Received{Body: []byte("x")}).Save(t.Context(), dir); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("saving to a directory: %v", err)
	}
}

func TestCombineCRC(t *testing.T) {
	t.Parallel()
	data := seed.Bytes(t, 70_000)
	for _, cut := range []int{0, 1, 255, 4464, len(data) - 1, len(data)} {
		got := combineCRC(crc32.Checksum(data[:cut], castagnoli()), crc32.Checksum(data[cut:], castagnoli()), int64(len(data)-cut))
		if want := crc32.Checksum(data, castagnoli()); got != want {
			t.Errorf("cut at %d: got %08x, want %08x", cut, got, want)
		}
	}
}
