package transfers

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faultylink"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

const (
	// inlineBytes is the size up to which a server reads a body in order to deliver it in the response to a claim.
	inlineBytes = 32 << 20
	// runLimit ends a worker that hangs.
	runLimit = 20 * time.Minute
)

// body is a file of random bytes.
type body struct {
	path, digest string
	size         int64
}

func writeBody(path string, size int64) (body, error) {
	file, err := os.Create(path)
	if err != nil {
		return body{}, err
	}
	digest := sha256.New()
	_, err = io.CopyN(io.MultiWriter(file, digest), rand.NewChaCha8([32]byte{}), size)
	// Without the sync, the kernel would write the file back during the first run.
	return body{path: path, digest: fmt.Sprintf("%x", digest.Sum(nil)), size: size}, errors.Join(err, file.Sync(), file.Close())
}

// plan describes a round trip.
type plan struct {
	body body
	// mode is how the handler gets the body: "stream" or "file".
	mode string
	// breakInterval is 0 for a link that does not break.
	breakInterval time.Duration
}

// roundTrip is an upload and the download of the same body.
type roundTrip struct {
	client   string
	up, down run
	// serverRead is the number of bytes of the body that the server has read from the bucket.
	serverRead int64
}

// run is the measurement of one worker process.
type run struct {
	// duration is the time from the worker's first request until it reported the end of the transfer.
	duration   time.Duration
	traffic    faultylink.Traffic
	peakMemory int64
	breaks     int
	// digest is the SHA-256 of a download.
	digest string
}

// roundTrip uploads and downloads the body, verifies it, and empties the bucket again.
func (b *benchmark) roundTrip(ctx context.Context, worker sdkworker.Worker, endpoint string, p plan) (trip roundTrip, err error) {
	trip.client = worker.Name
	if trip.up, err = b.runWorker(ctx, worker, p.breakInterval, "upload", endpoint, p.body.path); err != nil {
		return trip, fmt.Errorf("upload with %s: %w", worker.Name, err)
	}
	if trip.down, err = b.runWorker(ctx, worker, p.breakInterval, "download", endpoint, p.mode); err != nil {
		return trip, fmt.Errorf("download with %s: %w", worker.Name, err)
	}
	if trip.down.digest != p.body.digest {
		return trip, fmt.Errorf("%s received a body with the SHA-256 %q, but sent %q", worker.Name, trip.down.digest, p.body.digest)
	}
	trip.serverRead = b.stack.backend.TakeTraffic().OfObjectsIn(trip.up.traffic).Downloaded()
	_, _ = fmt.Fprintf(b.Log, "%s: %s up in %.2f s, down in %.2f s\n", worker.Name, formatSize(p.body.size), trip.up.duration.Seconds(), trip.down.duration.Seconds())
	return trip, b.stack.deleteUploads(ctx)
}

func (b *benchmark) runWorker(ctx context.Context, worker sdkworker.Worker, breakInterval time.Duration, args ...string) (r run, err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	cmd, err := worker.Command(ctx, map[string]any{}, args...)
	if err != nil {
		return r, err
	}
	cmd.Env = append(cmd.Env, "TMPDIR="+b.Start.Dir)
	output, err := cmd.StdoutPipe()
	if err != nil {
		return r, err
	}
	cmd.Stderr = cmd.Stdout
	// The disk may still be busy with the writes and deletions of the previous run.
	syscall.Sync()
	if err := cmd.Start(); err != nil {
		return r, err
	}
	stopBreaking := breakEvery(b.stack.objects, breakInterval)
	report := readReport(output, cancel)
	r.breaks = stopBreaking()
	if err := cmd.Wait(); err != nil || report.finished.IsZero() {
		return r, fmt.Errorf("the worker ended with %s, after this output:\n%s", cmd.ProcessState, report.other.String())
	}
	r.traffic = b.stack.objects.TakeTraffic()
	// Spillway's clients begin with a request to the API, and boto3 with one to the bucket.
	requests := append(b.stack.api.TakeTraffic(), r.traffic...)
	if len(requests) == 0 {
		return r, errors.New("the worker did not use the link")
	}
	r.duration = report.finished.Sub(requests[0].Arrived)
	r.digest = report.digest
	if usage, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage); ok {
		r.peakMemory = int64(usage.Maxrss) << 10 //nolint:unconvert // it has 32 bits on some systems
	}
	return r, nil
}

// breakEvery breaks the link's connections periodically. The returned function ends that, and returns the number of breaks.
func breakEvery(link *faultylink.Link, interval time.Duration) (stop func() int) {
	var (
		breaks  int
		breaker sync.WaitGroup
	)
	stopped := make(chan struct{})
	breaker.Go(func() {
		ticks := time.Tick(interval) // nil if the interval is 0
		for {
			select {
			case <-ticks:
				link.BreakConnections()
				breaks++
			case <-stopped:
				return
			}
		}
	})
	return func() int {
		close(stopped)
		breaker.Wait()
		return breaks
	}
}

// report is what a worker has printed.
type report struct {
	finished time.Time
	digest   string
	other    strings.Builder
}

// readReport reads a worker's output to its end. It calls abort if a delivery fails, because the worker would try again forever.
func readReport(output io.Reader, abort func()) *report {
	var r report
	for lines := bufio.NewScanner(output); lines.Scan(); {
		word, rest, _ := strings.Cut(lines.Text(), " ")
		switch word {
		case "progress":
		case "sent", "downloaded", "sha256":
			if r.finished.IsZero() {
				r.finished = time.Now()
			}
			if word == "sha256" {
				r.digest = rest
			}
		default:
			r.other.WriteString(lines.Text() + "\n")
			if word == "failed" {
				abort()
			}
		}
	}
	return &r
}
