package faultylink

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const size, at = 300_000, 100_001

// start returns a link to a server that responds to GET with zeros, and that passes on what it has read of each PUT.
func start(t *testing.T) (*Link, <-chan []byte) {
	t.Helper()
	stored := make(chan []byte, 2)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			data, _ := io.ReadAll(r.Body) // the test notices a truncated body
			stored <- data
			return
		}
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(make([]byte, size)))
	}))
	t.Cleanup(server.Close)
	link, err := Start(t.Context(), server.URL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(link.Close)
	return link, stored
}

func send(ctx context.Context, method, url string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	return (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
}

func exchange(t *testing.T, method, url string, body []byte) (status int, received []byte, err error) {
	t.Helper()
	resp, err := send(wait.Context(t), method, url, body)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	received, err = io.ReadAll(resp.Body)
	return resp.StatusCode, received, err
}

func TestBreakHitsOneDownloadAtItsPosition(t *testing.T) {
	link, _ := start(t)
	link.Inject(Fault{Kind: Break, At: at})
	if _, got, err := exchange(t, http.MethodGet, link.URL+"/a", nil); err == nil || len(got) != at {
		t.Errorf("got %d bytes and the error %v, want %d bytes and an error", len(got), err, at)
	}
	if _, got, err := exchange(t, http.MethodGet, link.URL+"/a", nil); err != nil || len(got) != size {
		t.Errorf("the second download got %d bytes and the error %v", len(got), err)
	}
	if _, _, err := exchange(t, http.MethodGet, link.URL+"/a?uploadId=1", nil); err != nil {
		t.Fatal(err)
	}
	if _, _, err := exchange(t, http.MethodGet, link.URL+"/b", nil); err != nil {
		t.Fatal(err)
	}
	traffic := link.TakeTraffic()
	if traffic.Downloaded() != at+2*size || traffic.OfObjectsIn(traffic[:1]).Downloaded() != at+size || len(link.TakeTraffic()) != 0 {
		t.Errorf("the traffic is %+v", traffic)
	}
}

func TestBreakHitsAnUpload(t *testing.T) {
	link, _ := start(t)
	link.Inject(Fault{Kind: Break, At: at})
	if status, _, err := exchange(t, http.MethodPut, link.URL, make([]byte, size)); err == nil {
		t.Errorf("got status %d, want a closed connection", status)
	}
	if got := link.TakeTraffic().Uploaded(); got != at {
		t.Errorf("the link carried %d bytes, want %d", got, at)
	}
}

func TestFlipBitChangesOneBitInEitherDirection(t *testing.T) {
	link, stored := start(t)
	want := make([]byte, size)
	want[at] = 1
	link.Inject(Fault{Kind: FlipBit, At: at}, Fault{Kind: FlipBit, At: at})
	if _, _, err := exchange(t, http.MethodPut, link.URL, make([]byte, size)); err != nil || !bytes.Equal(<-stored, want) {
		t.Errorf("the upload does not have exactly the flipped bit; the error is %v", err)
	}
	if _, got, err := exchange(t, http.MethodGet, link.URL, nil); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the download does not have exactly the flipped bit; the error is %v", err)
	}
}

func TestSilenceLastsUntilConnectionsBreak(t *testing.T) {
	link, _ := start(t)
	link.Inject(Fault{Kind: Silence, At: at})
	resp, err := send(wait.Context(t), http.MethodGet, link.URL, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	if _, err := io.CopyN(io.Discard, resp.Body, at); err != nil {
		t.Fatal(err)
	}
	rest := make(chan int64, 1)
	go func() {
		n, _ := io.Copy(io.Discard, resp.Body) // it ends with the break
		rest <- n
	}()
	if _, got, err := exchange(t, http.MethodGet, link.URL, nil); err != nil || len(got) != size {
		t.Errorf("another connection got %d bytes and the error %v", len(got), err)
	}
	if len(rest) > 0 {
		t.Error("the silent download ended by itself")
	}
	link.BreakConnections()
	if n := wait.Receive(t, "the end of the silent download", rest); n != 0 {
		t.Errorf("%d bytes arrived after the silence began", n)
	}
}

func TestRejections(t *testing.T) {
	t.Parallel()
	link, _ := start(t)
	expect := func(path string, want int) {
		t.Helper()
		if status, _, err := exchange(t, http.MethodGet, link.URL+path, nil); err != nil || status != want {
			t.Errorf("GET %s: got status %d and the error %v, want %d", path, status, err, want)
		}
	}
	link.Inject(Fault{Kind: ExpireURL}, Fault{Kind: Outage})
	expect("/a?old", http.StatusForbidden)
	expect("/a?new", http.StatusServiceUnavailable)
	expect("/a?new", http.StatusServiceUnavailable)
	link.Inject()
	expect("/a?old", http.StatusForbidden)
	expect("/a?new", http.StatusOK)
}

func TestRates(t *testing.T) {
	for name, c := range map[string]struct {
		rates Rates
		want  time.Duration
	}{
		"per connection": {Rates{PerConnection: 1000}, time.Second},
		"total":          {Rates{Total: 1000}, 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				link := &Link{rates: c.rates}
				var count int64
				link.admit(&body{count: &count}, 1000)
				if got := link.admit(&body{count: &count}, 1000); got != c.want {
					t.Errorf("the second of two bodies waits for %v, want %v", got, c.want)
				}
			})
		})
	}
}
