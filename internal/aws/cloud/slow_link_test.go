package cloud

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// backupOverPipes returns a backup's store with the real HTTP transport. Each request has its own connection in memory, which
// stays open after serve has returned.
func backupOverPipes(t *testing.T, serve func(w io.Writer, body io.Reader)) (_ *s3blob.Store, requests *atomic.Int32) {
	requests = new(atomic.Int32)
	dial := func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			if r, err := http.ReadRequest(bufio.NewReader(server)); err == nil {
				requests.Add(1)
				serve(server, r.Body)
			}
		}()
		return client, nil
	}
	store, err := newBucket(t.Context(), aws.Config{
		Credentials: credentials.NewStaticCredentialsProvider("dummy", "dummy", ""),
		HTTPClient: HTTPClient().WithTransportOptions(func(t *http.Transport) {
			t.DialContext, t.DisableKeepAlives, t.ExpectContinueTimeout = dial, true, 0
		}),
	}, BucketConfig{Name: "backups", Endpoint: "http://127.0.0.1:1", Backup: true})
	if err != nil {
		t.Fatal(err)
	}
	return store, requests
}

func TestBackupRequestsTimeOutOnlyWithoutProgress(t *testing.T) {
	const size, chunk = 8 << 20, 64 << 10
	const chunkTime = 8 * time.Second // a sixteenth of 1 Mbit/s
	respond := func(w io.Writer, length int) {
		_, _ = fmt.Fprintf(w, "HTTP/1.1 200 OK\r\nETag: x\r\nContent-Length: %d\r\n\r\n", length)
	}
	trickle := func(w io.Writer, r io.Reader, chunks int) {
		for range chunks {
			time.Sleep(chunkTime)
			_, _ = io.CopyN(w, r, chunk)
		}
	}
	download := func(chunks int) func(io.Writer, io.Reader) {
		return func(w io.Writer, _ io.Reader) {
			respond(w, size)
			trickle(w, strings.NewReader(strings.Repeat("x", size)), chunks)
		}
	}
	swallow := func(_ io.Writer, body io.Reader) { _, _ = io.Copy(io.Discard, body) }
	get := func(ctx context.Context, s *s3blob.Store) error {
		var downloaded atomic.Int64
		_, err := s.Get(stall.CountDownloads(ctx, &downloaded), "file", blob.Span{}, nil)
		if err == nil && downloaded.Load() != size {
			return fmt.Errorf("counted %d bytes, want %d", downloaded.Load(), size)
		}
		return err
	}
	put := func(n int) func(context.Context, *s3blob.Store) error {
		return func(ctx context.Context, s *s3blob.Store) error { return s.Overwrite(ctx, "file", make([]byte, n)) }
	}
	list := func(ctx context.Context, s *s3blob.Store) error {
		_, err := s.List(ctx, "", "", 1)
		return err
	}
	for name, tt := range map[string]struct {
		call  func(context.Context, *s3blob.Store) error
		serve func(io.Writer, io.Reader)
		// timeout is 0 if the call succeeds.
		timeout time.Duration
	}{
		"slow download": {get, download(size / chunk), 0},
		"slow upload": {put(size), func(w io.Writer, body io.Reader) {
			trickle(io.Discard, body, size/chunk)
			respond(w, 0)
		}, 0},
		"upload that drains from a buffer at 1 Mbit/s": {put(size), func(w io.Writer, body io.Reader) {
			swallow(w, body)
			time.Sleep(67 * time.Second)
			respond(w, 0)
		}, 0},
		"slow listing": {list, func(w io.Writer, _ io.Reader) {
			page := "<ListBucketResult>" + strings.Repeat(" ", 10*chunk) + "</ListBucketResult>"
			respond(w, len(page))
			trickle(w, strings.NewReader(page), 11)
		}, 0},
		"stalled download":                {get, download(3), 3*chunkTime + 80*time.Second},
		"download without a response":     {get, swallow, 20 * time.Second},
		"listing without a response":      {list, swallow, 20 * time.Second},
		"small upload without a response": {put(100), swallow, 20 * time.Second},
		"large upload without a response": {put(size), swallow, 140 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				store, requests := backupOverPipes(t, tt.serve)
				began := time.Now()
				ctx, end := stall.Watch(t.Context(), time.Minute) // as in package bucketbackup
				err := ExplainBucketError(tt.call(ctx, store), "use bucket", "backups")
				end(&err)
				timedOut := queue.Is(err, queue.KindUnavailable) && strings.Contains(err.Error(), "no response in time: check --bucket-endpoint")
				if took := time.Since(began); tt.timeout == 0 && err != nil || tt.timeout != 0 && (!timedOut || took != tt.timeout) {
					t.Errorf("got %v after %v, want a timeout of %v", err, took, tt.timeout)
				}
				if n := requests.Load(); n != 1 {
					t.Errorf("got %d requests, want 1", n)
				}
			})
		})
	}
}
