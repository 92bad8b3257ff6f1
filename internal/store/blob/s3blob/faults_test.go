package s3blob_test

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
)

// A fault intercepts one request from the driver. Calling send forwards the request to S3.
type fault func(r *http.Request, send func() (*http.Response, error)) (*http.Response, error)

// faults is an http.RoundTripper that injects faults by operation, as named by opOf.
type faults struct {
	mu   sync.Mutex // guards all below
	byOp map[string]fault
	left map[string]int // remaining requests that get the fault; no entry means all
	seen []string       // the ops of all requests
}

// on applies do to the next n requests of op, or to all of them if n is 0.
func (f *faults) on(op string, n int, do fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.byOp[op] = do
	if n > 0 {
		f.left[op] = n
	}
}

// reset removes all faults and clears the recorded requests.
func (f *faults) reset() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.byOp, f.left, f.seen = map[string]fault{}, map[string]int{}, nil
}

// ops returns the operations of the recorded requests, in order.
func (f *faults) ops() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Join(f.seen, " ")
}

func (f *faults) RoundTrip(r *http.Request) (*http.Response, error) {
	op := opOf(r)
	f.mu.Lock()
	f.seen = append(f.seen, op)
	do := f.byOp[op]
	if left, ok := f.left[op]; ok && do != nil {
		if left == 0 {
			do = nil
		} else {
			f.left[op] = left - 1
		}
	}
	f.mu.Unlock()
	send := func() (*http.Response, error) { return http.DefaultTransport.RoundTrip(r) }
	if do == nil {
		return send()
	}
	return do(r, send)
}

func opOf(r *http.Request) string {
	q := r.URL.Query()
	switch {
	case r.Method == http.MethodHead:
		return "head"
	case q.Has("versions"):
		return "versions"
	case r.Method == http.MethodDelete && q.Has("versionId"):
		return "undelete"
	case q.Has("list-type"):
		return "list"
	case r.Method == http.MethodGet && q.Has("uploadId"):
		return "parts"
	case r.Method == http.MethodGet:
		return "get"
	case q.Has("partNumber"):
		return "part"
	case r.Method == http.MethodPut:
		return "put"
	case q.Has("uploads"):
		return "start"
	case q.Has("delete"):
		return "delete"
	case r.Method == http.MethodDelete:
		return "abort"
	case q.Has("uploadId"):
		return "complete"
	}
	return "other"
}

// lost forwards the request and drops the response.
func lost(_ *http.Request, send func() (*http.Response, error)) (*http.Response, error) {
	resp, err := send()
	if err != nil {
		return nil, err
	}
	_, _ = io.Copy(io.Discard, resp.Body)
	_ = resp.Body.Close()
	return nil, &net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET}
}

// cutOff resets the connection before the request reaches S3. The driver cannot know whether it arrived.
func cutOff(r *http.Request, _ func() (*http.Response, error)) (*http.Response, error) {
	if r.Body != nil {
		_ = r.Body.Close()
	}
	return nil, &net.OpError{Op: "write", Net: "tcp", Err: syscall.ECONNRESET}
}

// down refuses the connection.
func down(r *http.Request, _ func() (*http.Response, error)) (*http.Response, error) {
	if r.Body != nil {
		_ = r.Body.Close()
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

// slow blocks until the request's context is done.
func slow(r *http.Request, _ func() (*http.Response, error)) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// respond returns a fault that responds with status and text without forwarding the request.
func respond(status int, text string) fault {
	return func(r *http.Request, _ func() (*http.Response, error)) (*http.Response, error) {
		if r.Body != nil {
			_, _ = io.Copy(io.Discard, r.Body)
			_ = r.Body.Close()
		}
		text := text
		if r.Method == http.MethodHead {
			text = ""
		}
		return &http.Response{
			StatusCode: status, Status: http.StatusText(status), Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
			Header:        http.Header{"Content-Type": {"application/xml"}, "Content-Length": {strconv.Itoa(len(text))}},
			Body:          io.NopCloser(strings.NewReader(text)),
			ContentLength: int64(len(text)), Request: r,
		}, nil
	}
}

// s3Error returns a fault that responds with an S3 error code.
func s3Error(status int, code string) fault { return respond(status, errorText(code)) }

// changeBody returns a fault that modifies the response body.
func changeBody(change func(data []byte) io.Reader) fault {
	return func(_ *http.Request, send func() (*http.Response, error)) (*http.Response, error) {
		resp, err := send()
		if err != nil {
			return nil, err
		}
		data, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		if err != nil {
			return nil, err
		}
		resp.Body = io.NopCloser(change(data))
		return resp, nil
	}
}

// breakOff returns a fault that resets the connection halfway through the body.
func breakOff() fault {
	return changeBody(func(data []byte) io.Reader {
		return io.MultiReader(bytes.NewReader(data[:len(data)/2]), failing{errors.New("connection reset by peer")})
	})
}

// endEarly returns a fault that ends the body halfway with a clean EOF.
func endEarly() fault {
	return changeBody(func(data []byte) io.Reader { return bytes.NewReader(data[:len(data)/2]) })
}

// flip returns a fault that flips one bit of the body.
func flip() fault {
	return changeBody(func(data []byte) io.Reader {
		data[len(data)/2] ^= 1
		return bytes.NewReader(data)
	})
}

type failing struct{ err error }

func (f failing) Read([]byte) (int, error) { return 0, f.err }

// fixture is a store that reaches a fake S3 through a fault-injecting transport.
type fixture struct {
	*s3blob.Store
	faults *faults
	// client bypasses the faults.
	client *s3.Client
	bucket string
}

func newFixture(t testing.TB) *fixture {
	t.Helper()
	return newFixtureAt(t, startFake(t))
}

func newFixtureAt(t testing.TB, e endpoint) *fixture {
	t.Helper()
	f := &faults{}
	f.reset()
	bucket := newBucket(t, e)
	store := newStore(t, e.client(f), bucket, s3blob.Options{PartBytes: s3blob.MinPartBytes})
	return &fixture{Store: store, faults: f, client: e.client(nil), bucket: bucket}
}
