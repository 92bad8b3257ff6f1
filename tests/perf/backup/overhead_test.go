//go:build unix

package backup

import (
	"bytes"
	"context"
	"crypto/md5" // #nosec G501 -- S3 uses it as a checksum
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	topic     = "orders"
	bodyBytes = 1000

	maxRequestsPerSecond = 3
)

func isFull() bool { return os.Getenv("SPILLWAY_BACKUP") == "full" }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// workload is a number of senders, each of which waits for its response and then for pause.
type workload struct {
	senders, batch int
	pause          time.Duration
	// plainHTTP turns TLS off for the bucket.
	plainHTTP bool
	// sent, unless nil, counts the bytes of the acknowledged bodies.
	sent *atomic.Int64
}

// figures are per second, except for p99.
type figures struct {
	messages, requests, shippedBytes float64
	p99                              time.Duration
}

func (f figures) String() string {
	return fmt.Sprintf("%.0f messages/s, p99 %v, %.1f requests/s and %.1f MB/s to the bucket", f.messages, f.p99, f.requests, f.shippedBytes/1e6)
}

// mode says what happens beside the workload.
type mode int

const (
	off mode = iota
	on
	// floor does the least that any backup must do: the server ships nothing, and the test uploads as many bytes as it has sent, in
	// large requests, without reading or signing them. TLS or Content-MD5 protects them in transit.
	floor
	modes
)

// TestOverhead compares servers with and without a backup. The runs of a round follow each other, in rotating order, and the
// result is the median of the rounds' ratios, so a drift of the machine cancels out. Timing is only reported; the rate of requests is
// checked.
func TestOverhead(t *testing.T) {
	binary, rounds, duration := process.Build(t), 1, 200*time.Millisecond
	if isFull() {
		rounds, duration = 7, 3*time.Second
	}
	compare := func(t *testing.T, w workload) {
		var throughput, p99 [modes][]float64
		for round := range mode(rounds) {
			var results [modes]figures
			for i := range modes {
				m := (round + i) % modes
				results[m] = measure(t, binary, w, m, duration)
			}
			for m, r := range results {
				throughput[m] = append(throughput[m], r.messages/results[off].messages)
				p99[m] = append(p99[m], float64(r.p99)/float64(results[off].p99))
			}
			t.Logf("off: %v; on: %v; floor: %v", results[off], results[on], results[floor])
		}
		t.Logf("on against off: throughput %.2f×, p99 %.2f×", median(throughput[on]), median(p99[on]))
		t.Logf("floor against off: throughput %.2f×, p99 %.2f×", median(throughput[floor]), median(p99[floor]))
	}
	t.Run("single", func(t *testing.T) { compare(t, workload{senders: 16, batch: 1}) })
	t.Run("batch", func(t *testing.T) { compare(t, workload{senders: 4, batch: 100}) })
	t.Run("batch without TLS", func(t *testing.T) { compare(t, workload{senders: 4, batch: 100, plainHTTP: true}) })
	t.Run("requests", func(t *testing.T) {
		got := measure(t, binary, workload{senders: 20, batch: 1, pause: 10 * time.Millisecond}, on, 3*time.Second)
		t.Logf("%.1f requests/s to the bucket at %.0f messages/s", got.requests, got.messages)
		if got.requests == 0 || got.requests > maxRequestsPerSecond {
			t.Errorf("want more than 0 and at most %d", maxRequestsPerSecond)
		}
	})
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// discardingBucket keeps only the names of files, which a server lists.
type discardingBucket struct {
	store           http.Handler
	requests, bytes atomic.Int64
}

// ServeHTTP implements http.Handler.
func (b *discardingBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.requests.Add(1)
	if r.Method == http.MethodPut {
		n, _ := io.Copy(io.Discard, r.Body) // fails only if the server was killed
		b.bytes.Add(n)
		r.Body, r.ContentLength, r.Header = http.NoBody, 0, http.Header{"Content-Length": {"0"}}
	}
	b.store.ServeHTTP(w, r)
}

// measure runs a workload on a new server.
func measure(t *testing.T, binary string, w workload, m mode, duration time.Duration) figures {
	store, _ := fakes3.New(t)
	sink := &discardingBucket{store: store}
	bucket, data := fakes3.Serve(t, sink), t.TempDir()
	uploader, env := http.DefaultClient, []string(nil)
	if !w.plainHTTP {
		secure, authority := httptest.NewTLSServer(sink), filepath.Join(t.TempDir(), "authority.pem")
		defer secure.Close()
		must(t, os.WriteFile(authority, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600))
		bucket.Endpoint, uploader, env = secure.URL, secure.Client(), []string{"AWS_CA_BUNDLE=" + authority}
	}
	s := process.NewWith(t, process.Options{Binary: binary, Data: data, Env: append(env, bucket.Env()...), Args: func(addr, data string) []string {
		args := []string{"serve", "--listen", addr, "--data", data}
		if m == on {
			args = append(args, "--backup-to", "s3://"+bucket.Name, "--bucket-endpoint", bucket.Endpoint)
		}
		return args
	}})
	s.Start()
	defer func() { s.Kill(); must(t, os.RemoveAll(data)) }()
	c, err := client.New(s.URL(), client.Options{HTTPClient: &http.Client{Transport: s.Pool}})
	must(t, err)
	_, err = c.CreateTopic(t.Context(), topic, client.TopicConfig{})
	must(t, err)
	wait.For(t, "the first snapshot", func() bool { return m != on || sink.bytes.Load() > 0 })
	if m == floor {
		w.sent = new(atomic.Int64)
		defer uploadEverySecond(t, uploader, bucket.Endpoint+"/"+bucket.Name+"/floor", w.sent)()
	}

	w.run(t, c, min(duration, time.Second)) // so that uploads are under way when the measurement begins
	requests, shipped, began := sink.requests.Load(), sink.bytes.Load(), time.Now()
	latencies := w.run(t, c, duration)
	seconds := time.Since(began).Seconds()
	slices.Sort(latencies)
	return figures{
		messages: float64(len(latencies)*w.batch) / seconds, p99: latencies[len(latencies)*99/100].Round(time.Microsecond),
		requests: float64(sink.requests.Load()-requests) / seconds, shippedBytes: float64(sink.bytes.Load()-shipped) / seconds,
	}
}

// uploadEverySecond sends to url as many bytes as were added to pending, until stop is called.
func uploadEverySecond(t *testing.T, c *http.Client, url string, pending *atomic.Int64) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var uploader sync.WaitGroup
	uploader.Go(func() {
		file, ticks := make([]byte, 8<<20), time.Tick(time.Second)
		for ctx.Err() == nil {
			select {
			case <-ticks:
			case <-ctx.Done():
			}
			for rest := int(pending.Swap(0)); rest > 0; rest -= len(file) {
				if err := upload(t.Context(), c, url, file[:min(rest, len(file))]); err != nil {
					t.Error(err)
				}
			}
		}
	})
	return func() { cancel(); uploader.Wait() }
}

func upload(ctx context.Context, c *http.Client, url string, body []byte) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if request.URL.Scheme == "http" {
		sum := md5.Sum(body) // #nosec G401 -- see the import
		request.Header.Set("Content-MD5", base64.StdEncoding.EncodeToString(sum[:]))
	}
	response, err := c.Do(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

// run returns the latency of each request.
func (w workload) run(t *testing.T, c *client.Client, duration time.Duration) []time.Duration {
	var senders errgroup.Group
	latencies, end := make([][]time.Duration, w.senders), time.Now().Add(duration)
	for i := range latencies {
		messages := randomMessages(seed.Source(t), w.batch)
		senders.Go(func() error {
			for len(latencies[i]) == 0 || time.Now().Before(end) {
				began := time.Now()
				if err := send(t.Context(), c, messages); err != nil {
					return err
				}
				latencies[i] = append(latencies[i], time.Since(began))
				if w.sent != nil {
					w.sent.Add(int64(w.batch * bodyBytes))
				}
				time.Sleep(w.pause)
			}
			return nil
		})
	}
	must(t, senders.Wait())
	return slices.Concat(latencies...)
}

func randomMessages(noise *rand.ChaCha8, n int) []client.Message {
	messages := make([]client.Message, n)
	for i := range messages {
		messages[i].Body = randomBody(noise)
	}
	return messages
}

func randomBody(noise *rand.ChaCha8) []byte {
	body := make([]byte, bodyBytes)
	_, _ = noise.Read(body) // never fails
	return body
}

func send(ctx context.Context, c *client.Client, messages []client.Message) error {
	results, err := c.Produce(ctx, topic, messages, client.Guard{})
	for _, r := range results {
		err = errors.Join(err, r.Err)
	}
	return err
}
