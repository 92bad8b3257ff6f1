package client

import (
	"bytes"
	"context"
	"crypto/md5"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// sourceKinds wrap a body in each kind of reader that an upload treats differently.
var sourceKinds = map[string]func([]byte) io.Reader{
	"file":   func(b []byte) io.Reader { return bytes.NewReader(b) },
	"seeker": func(b []byte) io.Reader { return struct{ io.ReadSeeker }{bytes.NewReader(b)} },
	"stream": func(b []byte) io.Reader { return struct{ io.Reader }{bytes.NewReader(b)} },
}

// expectUploaded uploads body, and checks the stored object and the reported progress.
func expectUploaded(t *testing.T, s *fakeStore, c *Client, r io.Reader, body []byte) {
	t.Helper()
	var progress []int64
	size := int64(len(body))
	o, err := c.UploadWith(t.Context(), "orders", r, size, UploadOptions{ContentType: "video/mp4", Progress: func(done, total int64) {
		if total != size {
			t.Errorf("the progress has a total of %d, want %d", total, size)
		}
		progress = append(progress, done)
	}})
	if err != nil || !bytes.Equal(s.stored(o.Name), body) || o.checksum() != checksumOf(body) || s.types[o.Name] != "video/mp4" {
		t.Fatalf("got %+v and %v after the requests %v", o, err, s.requests)
	}
	if !slices.IsSorted(progress) || slices.Index(progress, size) != len(progress)-1 || size > putReadBytes && len(progress) < 2 {
		t.Errorf("the progress must rise, and reach the total last: %d calls, ending with %d", len(progress), progress[len(progress)-1])
	}
	if n, _ := r.Read(make([]byte, 1)); n != 0 {
		t.Error("the reader is not at the end of the body")
	}
	expectIdle(t, c)
}

func TestUploadOverFaultyLink(t *testing.T) {
	t.Parallel()
	const small, parts = 100_000, 17
	data := seed.Bytes(t, largeSize)
	for name, row := range map[string]struct {
		size    int
		link    func(string, int) linkFault
		md5Only bool
		puts    int
	}{
		"one request up to 16 MiB": {size: parallelAbove, puts: 1},
		"slowness":                 {size: small, link: always(linkFault{rate: 100}), puts: 1},
		"silence":                  {size: small, link: firstTimes(1, "put 0", linkFault{after: 5, silent: true}), puts: 2},
		"flipped bit":              {size: small, link: firstTimes(1, "put 0", linkFault{flip: true}), puts: 2},
		"flipped bit with MD5":     {size: small, link: firstTimes(1, "put 0", linkFault{flip: true}), md5Only: true, puts: 2},
		"response after 100 s":     {size: small, link: always(linkFault{late: 100 * time.Second}), puts: 3}, // waits 30, 60 and 120 s
		"slow link drains":         {size: small, link: always(linkFault{rate: 1000, late: 100 * time.Second}), puts: 1},
		"each break comes later": {size: small, puts: 10, link: func(_ string, n int) linkFault {
			return linkFault{after: (n + 1) * (small/10 + 1)}
		}},
		"parts":                     {size: largeSize, puts: parts},
		"broken part":               {size: largeSize, link: firstTimes(2, "put 3", linkFault{after: 5}), puts: parts + 2},
		"flipped bit in part":       {size: largeSize, link: firstTimes(1, "put 17", linkFault{flip: true}), puts: parts + 1},
		"flipped bit in MD5 part":   {size: largeSize, link: firstTimes(1, "put 1", linkFault{flip: true}), md5Only: true, puts: parts + 1},
		"lost response to a part":   {size: largeSize, link: firstTimes(1, "put 2", linkFault{lost: true}), puts: parts + 1},
		"conflict is retried":       {size: largeSize, link: firstTimes(1, "put 2", linkFault{status: 409, code: "OperationAborted"}), puts: parts + 1},
		"URLs expire while waiting": {size: largeSize, link: always(linkFault{rate: 1000}), puts: parts},
	} {
		for kind, source := range sourceKinds {
			t.Run(name+"/"+kind, func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					s := newFakeStore(t)
					s.link, s.md5Only = row.link, row.md5Only
					expectUploaded(t, s, s.client(RetryPolicy{}), source(data[:row.size]), data[:row.size])
					if s.total("put") != row.puts || s.total("abort") != 0 || s.peak > maxParallel {
						t.Errorf("got the requests %v and %d at once, want %d PUTs", s.requests, s.peak, row.puts)
					}
				})
			})
		}
	}
}

func TestRefusedPartGetsANewURL(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s, body := newFakeStore(t), seed.Bytes(t, largeSize)
		signed := 0
		s.link = func(name string, n int) linkFault {
			if name == "put 1" && n == 0 {
				time.Sleep(time.Second) // the other parts finish
				signed = s.total("sign")
				return linkFault{status: 400, code: "ExpiredToken"}
			}
			return linkFault{}
		}
		expectUploaded(t, s, s.client(RetryPolicy{}), bytes.NewReader(body), body)
		if s.total("sign") != signed+1 {
			t.Errorf("got the requests %v, want one more than %d to sign", s.requests, signed)
		}
	})
}

func TestVanishedUploadStartsOnceMore(t *testing.T) {
	t.Parallel()
	body := seed.Bytes(t, largeSize)
	for kind, source := range sourceKinds {
		for times := 1; times <= 2; times++ {
			faketime.Test(t, func(t *testing.T) {
				s := newFakeStore(t)
				s.link = firstTimes(times, "put 9", linkFault{status: 404, code: "NoSuchUpload"})
				c, starts := s.client(RetryPolicy{}), 2
				if kind == "stream" {
					starts = 1
				}
				if times < starts {
					expectUploaded(t, s, c, source(body), body)
				} else if _, err := c.Upload(t.Context(), "orders", source(body), largeSize); queue.CodeOf(err) != queue.CodeObjectNotFound {
					t.Errorf("%s: got %v", kind, err)
				}
				if s.total("start") != starts {
					t.Errorf("%s: got the requests %v, want %d starts", kind, s.requests, starts)
				}
			})
		}
	}
}

// changingFile flips a bit after the first pass over it.
type changingFile struct {
	*bytes.Reader
	once sync.Once
}

func (f *changingFile) ReadAt(b []byte, pos int64) (int, error) {
	n, err := f.Reader.ReadAt(b, pos)
	if pos == 0 {
		f.once.Do(func() { b[0] ^= 1 })
	}
	return n, err
}

func TestFailedUploadIsAborted(t *testing.T) {
	t.Parallel()
	body := seed.Bytes(t, largeSize)
	hasCode := func(code queue.Code) func(error) bool {
		return func(err error) bool { return queue.CodeOf(err) == code }
	}
	for name, row := range map[string]struct {
		source func(t *testing.T) io.Reader
		link   func(string, int) linkFault
		want   func(error) bool
	}{
		"store always fails": {nil, always(linkFault{status: 503, code: "ServiceUnavailable"}), hasCode(queue.CodeUnavailable)},
		"link stays silent":  {nil, always(linkFault{after: 5, silent: true}), hasCode(queue.CodeUnavailable)},
		"part always breaks": {nil, firstTimes(99, "put 4", linkFault{after: 5}), func(err error) bool { return errors.Is(err, errLost) }},
		"canceled":           {nil, always(linkFault{rate: 100}), hasCode(queue.CodeCanceled)},
		"file changes": {
			func(*testing.T) io.Reader { return &changingFile{Reader: bytes.NewReader(body)} }, nil,
			func(err error) bool { return errors.Is(err, errSourceChanged) },
		},
		"stream is too short": {
			func(*testing.T) io.Reader { return sourceKinds["stream"](body[1:]) }, nil,
			func(err error) bool { return errors.Is(err, io.ErrUnexpectedEOF) },
		},
		"stream blocks": {func(t *testing.T) io.Reader {
			r, w := io.Pipe()
			t.Cleanup(func() { _ = w.Close() })
			return r
		}, nil, hasCode(queue.CodeCanceled)},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFakeStore(t)
				s.link = row.link
				c, source := s.client(RetryPolicy{}), io.Reader(bytes.NewReader(body))
				if row.source != nil {
					source = row.source(t)
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				_, err := c.Upload(ctx, "orders", source, largeSize)
				if !row.want(err) || strings.Contains(err.Error(), "secret") || s.total("abort") != 1 || len(s.parts) != 0 || len(s.objects) != 0 {
					t.Errorf("got %v after the requests %v", err, s.requests)
				}
				expectIdle(t, c)
			})
		})
	}
}

// The link breaks every 20 seconds, in which it carries two and a half parts.
func TestUploadFinishesOnASlowLinkThatKeepsBreaking(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s, body := newFakeStore(t), seed.Bytes(t, largeSize)
		const period, rate = 20 * time.Second, fakePartSize / 8
		c, began := s.client(RetryPolicy{}), time.Now()
		s.link = func(string, int) linkFault {
			time.Sleep(time.Millisecond) // the other parts take their turns
			c.parts.mu.Lock()
			defer c.parts.mu.Unlock()
			share := rate / c.parts.used
			return linkFault{rate: share, after: 1 + int((period-time.Since(began)%period).Seconds()*float64(share))}
		}
		expectUploaded(t, s, c, bytes.NewReader(body), body)
	})
}

func TestUploadsShareTheirPartsFairly(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		l, huge, small := newFairLimiter(false), new(transfer), new(transfer)
		for number := range maxParallel {
			l.acquire(t.Context(), huge, number)
		}
		order := make(chan int, 3)
		for _, w := range []limiterWaiter{{owner: huge, number: 21}, {owner: huge, number: 20}, {owner: small, number: 99}} {
			go func() {
				l.acquire(t.Context(), w.owner, w.number)
				order <- w.number
			}()
			synctest.Wait()
		}
		for _, want := range []int{99, 20, 21} {
			if len(order) > 0 {
				t.Fatal("the limit was exceeded")
			}
			l.release(huge)
			synctest.Wait()
			if got := <-order; got != want {
				t.Errorf("part %d got the turn, want %d", got, want)
			}
		}
	})
}

func TestStreamIsReadOnlyAsFarAsItsBuffersReach(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s, stream := newFakeStore(t), bytes.NewReader(make([]byte, largeSize))
		s.link = always(linkFault{rate: 100})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, _ = s.client(RetryPolicy{}).Upload(ctx, "orders", struct{ io.Reader }{stream}, largeSize)
		if read := largeSize - stream.Len(); read != maxParallel*fakePartSize || s.peak != maxParallel {
			t.Errorf("%d bytes were read for %d parts in flight", read, s.peak)
		}
	})
}

// Streams that wait for input hold buffers, but cannot keep another stream from finishing.
func TestBlockedStreamsDoNotStarveAnother(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s, body := newFakeStore(t), seed.Bytes(t, largeSize)
		c := s.client(RetryPolicy{})
		c.buffers.limit = 1
		r, w := io.Pipe()
		done := make(chan error)
		go func() {
			_, err := c.Upload(t.Context(), "orders", r, largeSize)
			done <- err
		}()
		time.Sleep(time.Hour) // slow input is no stall
		if _, err := c.Upload(t.Context(), "orders", sourceKinds["stream"](body), largeSize); err != nil {
			t.Error(err)
		}
		_, _ = w.Write(body)
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestCreateUpload(t *testing.T) {
	t.Parallel()
	s := newFakeStore(t)
	s.md5Only = true
	c, digest := s.client(RetryPolicy{}), md5.Sum([]byte("x"))
	got, err := c.CreateUpload(t.Context(), "orders", 1, CreateUploadOptions{CRC32C: 7, HasCRC: true, MD5: digest[:]})
	if err != nil {
		t.Fatal(err)
	}
	if got.Object != (Object{Name: "/objects/1", Size: 1, CRC32C: 7, HasCRC: true}) || !got.MD5Required || got.Expires.IsZero() ||
		got.Headers["Checksum"] != "crc32c:00000007" || got.Headers["Content-MD5"] != "ndTkYSaMgDT1yFZOFVxnpg==" || s.total("") != 1 {
		t.Errorf("got %+v after the requests %v", got, s.requests)
	}
	_, badDigest := c.CreateUpload(t.Context(), "orders", 1, CreateUploadOptions{MD5: []byte("short")})
	_, badType := c.UploadWith(t.Context(), "orders", strings.NewReader(""), 0, UploadOptions{ContentType: "a/b\n"})
	_, noSubtype := c.UploadWith(t.Context(), "orders", strings.NewReader(""), 0, UploadOptions{ContentType: "mp4"})
	if !queue.Is(badDigest, queue.KindInvalid) || !queue.Is(badType, queue.KindInvalid) || !queue.Is(noSubtype, queue.KindInvalid) {
		t.Errorf("invalid options got %v, %v and %v", badDigest, badType, noSubtype)
	}
}

func newStoreProducer(t *testing.T, s *fakeStore, o ProducerOptions) *Producer {
	t.Helper()
	p, err := NewProducer(s.client(RetryPolicy{}), "orders", o)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func mustSend(t *testing.T, p *Producer, key, body string) *Future {
	t.Helper()
	f, err := p.Send(t.Context(), Message{Key: []byte(key), Body: []byte(body)})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestUploadDelaysOnlyItsKey(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		ordered      bool
		early, final []string
	}{
		"by default": {false, []string{"b1", "none", "b2 large"}, []string{"b1", "none", "b2 large", "a1 slow", "a2", "a3 large"}},
		"ordered":    {true, nil, []string{"a1 slow", "a2", "a3 large", "b1", "none", "b2 large"}},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFakeStore(t)
				p := newStoreProducer(t, s, ProducerOptions{Lanes: 1, ReferenceAbove: 4, Ordered: row.ordered})
				r, w := io.Pipe()
				if _, err := p.SendReader(t.Context(), Message{Key: []byte("a")}, r, 7, UploadOptions{}); err != nil {
					t.Fatal(err)
				}
				for _, m := range [][2]string{{"a", "a2"}, {"a", "a3 large"}, {"b", "b1"}, {"", "none"}, {"b", "b2 large"}} {
					mustSend(t, p, m[0], m[1])
					time.Sleep(time.Second)
				}
				flushed := make(chan error, 1)
				go func() { flushed <- p.Flush(t.Context()) }()
				time.Sleep(time.Hour)
				if got := s.bodies(); !slices.Equal(got, row.early) || len(flushed) > 0 {
					t.Errorf("during the upload, %q are stored and %d flushes have returned; want %q and none", got, len(flushed), row.early)
				}
				_, _ = io.WriteString(w, "a1 slow")
				if err := <-flushed; err != nil || !slices.Equal(s.bodies(), row.final) {
					t.Errorf("got %q and %v, want %q", s.bodies(), err, row.final)
				}
				closeProducer(t, p)
			})
		})
	}
}

// A flush waits for no upload that was accepted after it, and Close for all.
func TestFlushIgnoresLaterUploads(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFakeStore(t)
		s.link = always(linkFault{rate: 1})
		p := newStoreProducer(t, s, ProducerOptions{Lanes: 1, ReferenceAbove: 4})
		mustSend(t, p, "a", "first")
		time.AfterFunc(time.Second, func() { mustSend(t, p, "b", strings.Repeat("x", 100)) })
		if err := p.Flush(t.Context()); err != nil || len(s.bodies()) != 1 {
			t.Errorf("the flush returned %v with %d messages stored", err, len(s.bodies()))
		}
		closeProducer(t, p)
		if len(s.bodies()) != 2 {
			t.Errorf("Close returned with %d messages stored", len(s.bodies()))
		}
	})
}

func TestProducerSubmitsFinishedUploadsTogether(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFakeStore(t)
		s.link = always(linkFault{rate: 5})
		s.faults = func(verb string, n int) fault { return fault{delay: 20 * time.Second} }
		p := newStoreProducer(t, s, ProducerOptions{Lanes: 1, ReferenceAbove: 4, Linger: time.Hour})
		futures := []*Future{mustSend(t, p, "", "first")}
		time.Sleep(2 * time.Second)
		for range 10 {
			futures = append(futures, mustSend(t, p, "", "later"))
		}
		time.Sleep(time.Minute) // far less than the linger
		if len(s.bodies()) != len(futures) || s.count("references") != 2 || s.peak != maxUploads {
			t.Errorf("%d messages are stored by %d requests, with %d uploads at once", len(s.bodies()), s.count("references"), s.peak)
		}
		closeProducer(t, p)
	})
}

func TestDeliveryTimeoutFollowsProgress(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]ProducerOptions{"body": {ReferenceAbove: 4}, "batch": {ByReference: true}} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFakeStore(t)
				s.link = func(_ string, n int) linkFault { return linkFault{rate: 1, after: 200 * (n + 1)} }
				p := newStoreProducer(t, s, o)
				retries := 0
				p.OnRetry(func(error) { retries++ })
				if _, err := mustSend(t, p, "a", strings.Repeat("x", 700)).Wait(t.Context()); err != nil || retries != 3 {
					t.Errorf("a slow upload got %v after %d retries", err, retries)
				}
				s.link = always(linkFault{status: 503, code: "ServiceUnavailable"})
				if _, err := mustSend(t, p, "a", "never stored").Wait(t.Context()); !errors.Is(err, ErrUnavailable) || retries <= 3+defaultAttempts {
					t.Errorf("a failing upload got %v after %d retries", err, retries)
				}
				if err := p.Close(t.Context()); !errors.Is(err, ErrUnavailable) {
					t.Errorf("Close returned %v", err)
				}
			})
		})
	}
}

func TestCloseInterruptsUploads(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFakeStore(t)
		s.link = always(linkFault{rate: 1})
		p := newStoreProducer(t, s, ProducerOptions{ReferenceAbove: 4})
		var futures []*Future
		for range maxUploads + 1 {
			futures = append(futures, mustSend(t, p, "a", strings.Repeat("x", 100)), mustSend(t, p, "a", "x"))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := p.Close(ctx); !queue.Is(err, queue.KindCanceled) {
			t.Errorf("Close returned %v", err)
		}
		for i, f := range futures {
			if r, ok := f.Result(); !ok || !queue.Is(r.Err, queue.KindCanceled) {
				t.Errorf("message %d has the result %+v", i, r)
			}
		}
	})
}

func TestSendFile(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s, path := newFakeStore(t), filepath.Join(t.TempDir(), "clip")
		if err := os.WriteFile(path, []byte("frames"), 0o600); err != nil {
			t.Fatal(err)
		}
		p, key := newStoreProducer(t, s, ProducerOptions{Ordered: true}), []byte("k")
		for _, headers := range []map[string]string{nil, {"Content-Type": "video/webm"}} {
			if _, err := p.SendFile(t.Context(), Message{Key: key, Headers: headers}, path, UploadOptions{ContentType: "video/mp4"}); err != nil {
				t.Fatal(err)
			}
		}
		for name, send := range map[string]struct {
			message Message
			path    string
		}{
			"no key": {Message{}, path}, "two bodies": {Message{Key: key, Body: key}, path},
			"directory": {Message{Key: key}, t.TempDir()}, "missing file": {Message{Key: key}, path + "x"},
		} {
			if _, err := p.SendFile(t.Context(), send.message, send.path, UploadOptions{}); err == nil {
				t.Errorf("%s: the message was accepted", name)
			}
		}
		closeProducer(t, p)
		if !slices.Equal(s.bodies(), []string{"frames", "frames"}) || s.headers[0]["content-type"] != "video/mp4" || len(s.headers[1]) != 1 {
			t.Errorf("stored %q with the headers %v", s.bodies(), s.headers)
		}
	})
}
