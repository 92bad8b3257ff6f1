package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	// largeSize is just enough for parallel pieces: 3 ranges, or 17 parts of fakePartSize.
	largeSize    = parallelAbove + 1000
	fakePartSize = 1 << 20
)

// linkFault is what happens to one request to a fakeStore's objects.
type linkFault struct {
	// status and code, if set, are the response of S3.
	status int
	code   string
	// After this many bytes of the body, the link breaks, or stays silent if silent is set. 0 means never.
	after  int
	silent bool
	// rate, if set, limits the link to this many bytes per second.
	rate int
	flip bool
	// late delays the response to a PUT that was stored, and lost loses it.
	late time.Duration
	lost bool
}

// fakeStore adds what transfers need to a fakeServer: multipart uploads, renewals, URLs that expire, and a faulty link over
// which bodies move byte by byte.
type fakeStore struct {
	*fakeServer
	// link, if not nil, chooses the fault for a request, such as "put 3" for a part, "put 0" for a whole object or "get 0" for the
	// range at byte 0. n counts the requests with that name from 0.
	link func(name string, n int) linkFault
	// md5Only emulates a store that ignores CRCs.
	md5Only bool
	// renewed returns the reference for a renewal. The fakeServer's mutex is held.
	renewed func() *wire.Reference

	// The fakeServer's mutex guards the fields below.
	requests      map[string]int
	parts         map[string]map[int][]byte // by object
	types         map[string]string         // by object
	headers       []map[string]string       // of the submitted references
	active, peak  int                       // PUTs
	namesAssigned int
}

func newFakeStore(t *testing.T) *fakeStore {
	return &fakeStore{fakeServer: newFake(t), requests: map[string]int{}, parts: map[string]map[int][]byte{}, types: map[string]string{}}
}

func (s *fakeStore) client(retry RetryPolicy) *Client {
	c := s.fakeServer.client(Options{Retry: retry})
	c.http.Transport = s
	return c
}

// record counts a request, and returns how many came before it.
func (s *fakeStore) record(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests[name]++
	return s.requests[name] - 1
}

// total returns the number of requests whose names begin with prefix.
func (s *fakeStore) total(prefix string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, count := range s.requests {
		if strings.HasPrefix(name, prefix) {
			n += count
		}
	}
	return n
}

func (s *fakeStore) stored(name string) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.objects[name]
}

// presign returns a URL that lasts for queue.PresignTTL.
func presign(object, query string) (string, wire.Time) {
	expires := queue.MillisOf(time.Now().Add(queue.PresignTTL))
	return fmt.Sprintf("http://fake%s?secret=%d&%s", object, expires, query), wire.Time(expires)
}

// referenceOf returns a fresh reference to a body at offset of an object.
func referenceOf(object string, offset int, body []byte) *wire.Reference {
	url, expires := presign(object, "")
	return &wire.Reference{
		URL: url, ExpiresAt: expires, Offset: int64(offset), Length: int64(len(body)), Checksum: checksumOf(body), Format: wire.FormatPayload,
	}
}

func checksumOf(b []byte) string { return formatCRC(crc32.Checksum(b, castagnoli())) }

// deliver stores a body of this size, and returns it with a claimed message that refers to it.
func (s *fakeStore) deliver(c *Client, size int) (*Received, []byte) {
	body := seed.Bytes(s.t, size)
	s.objects["/objects/body"] = body
	s.renewed = func() *wire.Reference { return referenceOf("/objects/body", 0, body) }
	m := referenceTo(s.t, c, *s.renewed())
	m.origin.subscription, m.Receipt = "worker", Receipt{Segment: fakeSegment, Claim: queue.ClaimID{1}, Hi: 1}
	return m, body
}

// RoundTrip implements http.RoundTripper.
func (s *fakeStore) RoundTrip(req *http.Request) (*http.Response, error) {
	if err := req.Context().Err(); err != nil {
		return nil, err
	}
	w := httptest.NewRecorder()
	switch path := req.URL.Path; {
	case req.Method == http.MethodPut:
		return s.put(w, req)
	case strings.HasPrefix(path, "/objects/"):
		return s.get(w, req), nil
	case strings.HasSuffix(path, "/uploads"):
		var in wire.UploadsRequest
		s.decode(req, &in)
		s.serveUploads(w, &in)
	case strings.HasSuffix(path, "/extend") && s.renewed != nil:
		s.serveRenewal(w, req)
	case strings.Contains(path, "/messages/"):
		s.record("message")
		s.mu.Lock()
		defer s.mu.Unlock()
		writeFake(w, 200, map[string]any{"reference": s.renewed()})
	case strings.HasSuffix(path, "/references"):
		var in wire.ReferencesRequest
		s.decode(req, &in)
		s.mu.Lock()
		for _, reference := range in.References {
			s.headers = append(s.headers, reference.Headers)
		}
		s.mu.Unlock()
		fallthrough
	default:
		return s.fakeServer.RoundTrip(req)
	}
	return w.Result(), nil
}

func (s *fakeStore) decode(req *http.Request, v any) {
	data, _ := io.ReadAll(req.Body)
	req.Body = io.NopCloser(bytes.NewReader(data))
	if err := json.Unmarshal(data, v); err != nil {
		s.t.Error(err)
	}
}

func (s *fakeStore) serveRenewal(w http.ResponseWriter, req *http.Request) {
	var in wire.ExtendRequest
	s.decode(req, &in)
	if !in.References || in.VisibilityTimeout != nil {
		s.t.Errorf("a renewal must not change the claim: %+v", in)
	}
	s.record("extend")
	s.mu.Lock()
	defer s.mu.Unlock()
	result := wire.ReceiptResult{Error: &wire.Error{Code: queue.CodeClaimLost}}
	if reference := s.renewed(); reference != nil {
		result = wire.ReceiptResult{OK: true, Reference: reference}
	}
	writeFake(w, 200, wire.ReceiptsAnswer{Results: []wire.ReceiptResult{result}})
}

func (s *fakeStore) serveUploads(w http.ResponseWriter, in *wire.UploadsRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := wire.UploadsAnswer{Uploads: []wire.Upload{}, MD5Required: s.md5Only}
	sign := func(object string, part int, checksum, digest string) {
		url, expires := presign(object, "part="+strconv.Itoa(part))
		headers := map[string]string{"Checksum": checksum, "Content-MD5": digest}
		out.Uploads = append(out.Uploads, wire.Upload{Object: object, URL: url, Method: http.MethodPut, Headers: headers, ExpiresAt: expires})
	}
	s.namesAssigned++
	name := fmt.Sprint("/objects/", s.namesAssigned)
	switch {
	case in.Objects != nil:
		s.requests["objects"]++
		sign(name, 0, in.Objects[0].Checksum, in.Objects[0].MD5)
	case in.Start != nil:
		s.requests["start"]++
		s.parts[name], s.types[name] = map[int][]byte{}, in.Start.ContentType
		out.Multipart = &wire.Multipart{Object: name, PartSize: fakePartSize, Parts: int((in.Start.Size + fakePartSize - 1) / fakePartSize)}
	case in.Sign != nil:
		s.requests["sign"]++
		for _, p := range in.Sign.Parts {
			sign(in.Sign.Object, p.Number, p.Checksum, p.MD5)
		}
	case in.Complete != nil:
		s.requests["complete"]++
		var whole []byte
		for number := range len(s.parts[in.Complete.Object]) {
			whole = append(whole, s.parts[in.Complete.Object][number+1]...)
		}
		if checksumOf(whole) != in.Complete.Checksum {
			failFake(w, queue.CodeObjectInvalid, "another checksum")
			return
		}
		s.objects[in.Complete.Object] = whole
		delete(s.parts, in.Complete.Object)
	default:
		s.requests["abort"]++
		delete(s.parts, in.Abort.Object)
	}
	writeFake(w, 200, out)
}

// faultOf counts a request to an object, and returns its fault. An expired URL is refused.
func (s *fakeStore) faultOf(req *http.Request, name string) (f linkFault) {
	n := s.record(name)
	if s.link != nil {
		f = s.link(name, n)
	}
	if expires, _ := strconv.ParseInt(req.URL.Query().Get("secret"), 10, 64); time.Now().UnixMilli() >= expires {
		s.record("expired")
		return linkFault{status: http.StatusForbidden, code: "AccessDenied"}
	}
	return f
}

func s3Error(w *httptest.ResponseRecorder, status int, code string) *http.Response {
	w.WriteHeader(status)
	_, _ = fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
	return w.Result()
}

func (s *fakeStore) put(w *httptest.ResponseRecorder, req *http.Request) (*http.Response, error) {
	object, number := req.URL.Path, req.URL.Query().Get("part")
	f := s.faultOf(req, "put "+number)
	if f.status != 0 {
		return s3Error(w, f.status, f.code), nil
	}
	s.mu.Lock()
	s.active++
	s.peak = max(s.peak, s.active)
	s.mu.Unlock()
	body, err := io.ReadAll(&faultyLink{ctx: req.Context(), body: req.Body, fault: f})
	s.mu.Lock()
	s.active--
	s.mu.Unlock()
	if err != nil {
		return nil, err
	}
	digest := md5.Sum(body)
	header, want := "Checksum", checksumOf(body)
	if s.md5Only {
		header, want = "Content-MD5", base64.StdEncoding.EncodeToString(digest[:])
	}
	if cmp.Or(req.Header.Get(header), want) != want {
		return s3Error(w, http.StatusBadRequest, "BadDigest"), nil
	}
	part, _ := strconv.Atoi(number)
	s.mu.Lock()
	switch parts := s.parts[object]; {
	case part == 0:
		s.objects[object], s.types[object] = body, req.Header.Get("Content-Type")
	case parts == nil:
		w.WriteHeader(http.StatusNotFound)
	case parts[part] != nil:
		w.WriteHeader(http.StatusPreconditionFailed)
	default:
		parts[part] = body
	}
	s.mu.Unlock()
	if f.late > 0 && !sleepUntilDone(req.Context(), f.late) || f.lost {
		return nil, errLost
	}
	return w.Result(), nil
}

func (s *fakeStore) get(w *httptest.ResponseRecorder, req *http.Request) *http.Response {
	from, _, _ := strings.Cut(strings.TrimPrefix(req.Header.Get("Range"), "bytes="), "-")
	if req.Header.Get("Accept-Encoding") != "identity" {
		s.t.Error("a download accepts compression")
	}
	f := s.faultOf(req, "get "+from)
	data := s.stored(req.URL.Path)
	switch {
	case f.status == http.StatusOK: // a proxy that ignores ranges
		req.Header.Del("Range")
	case f.status == http.StatusPartialContent:
		req.Header.Set("Range", "bytes=1-")
	case f.status != 0:
		return s3Error(w, f.status, f.code)
	case data == nil:
		return s3Error(w, http.StatusNotFound, "NoSuchKey")
	}
	http.ServeContent(w, req, "", time.Time{}, bytes.NewReader(data))
	resp := w.Result()
	resp.Body = io.NopCloser(&faultyLink{ctx: req.Context(), body: resp.Body, fault: f})
	return resp
}

// faultyLink passes a body as its fault says.
type faultyLink struct {
	ctx    context.Context
	body   io.Reader
	fault  linkFault
	passed int
}

func (l *faultyLink) Read(b []byte) (int, error) {
	f := l.fault
	if f.after > 0 {
		if l.passed == f.after && f.silent {
			<-l.ctx.Done()
		}
		if l.passed == f.after {
			return 0, errLost
		}
		b = b[:min(len(b), f.after-l.passed)]
	}
	if f.rate > 0 {
		b = b[:min(len(b), f.rate)]
	}
	n, err := l.body.Read(b)
	if f.rate > 0 && n > 0 {
		sleepUntilDone(l.ctx, time.Duration(n)*time.Second/time.Duration(f.rate))
	}
	if l.ctx.Err() != nil {
		return 0, l.ctx.Err()
	}
	if f.flip && l.passed == 0 && n > 0 {
		b[0] ^= 1
	}
	l.passed += n
	return n, err
}

// firstTimes returns a value for fakeStore.link that applies f to the first requests with this name.
func firstTimes(times int, request string, f linkFault) func(string, int) linkFault {
	return func(name string, n int) linkFault {
		if name == request && n < times {
			return f
		}
		return linkFault{}
	}
}

func always(f linkFault) func(string, int) linkFault {
	return func(string, int) linkFault { return f }
}

// expectIdle checks that the client's transfers have returned every buffer and every turn.
func expectIdle(t *testing.T, c *Client) {
	t.Helper()
	for _, l := range []*fairLimiter{c.parts, c.buffers.fairLimiter} {
		l.mu.Lock()
		if l.used != 0 || len(l.held) != 0 || len(l.waiting) != 0 {
			t.Errorf("%d units are still held, and %d awaited", l.used, len(l.waiting))
		}
		l.mu.Unlock()
	}
}
