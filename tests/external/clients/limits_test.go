//go:build clients

package clients

import (
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/targets"
)

// TestLimits checks the limits on memory, which cost too much for runScenarios. With exact targets, it also checks the limits on speed of
// three scenarios.
func TestLimits(t *testing.T) {
	targets.ParallelUnlessExact(t)
	limits := []scenario{{name: "large body", run: largeBody}}
	if targets.Exact() {
		limits = append(limits,
			scenario{name: "fast jobs", run: fastJobs, cli: true},
			scenario{name: "blocking handlers", run: blockingHandlers},
			scenario{name: "unanswered extension", run: failedExtension(hang()), cli: true})
	}
	server := buildServer(t)
	runWithEach(t, server, allWorkers(t, server), limits, targets.ParallelUnlessExact)
}

// largeBody expects the memory of a transfer not to grow with its body. Both bodies are large enough to fill an SDK's buffers.
func largeBody(t *testing.T, f *fixture) {
	const small, large = 200_000_000, 600_000_000
	f.create(workerTopic, longClaims())
	base, peak := f.peakOfTransfer(small), f.peakOfTransfer(large)
	t.Logf("peak resident memory: %d MB and %d MB", base/1e6, peak/1e6)
	// The allowance covers when the garbage collector happens to run. A worker that kept the body would take four times as much.
	if peak-base > (large-small)/4 {
		t.Errorf("the worker's memory grew from %d MB to %d MB with its body", base/1e6, peak/1e6)
	}
}

// peakOfTransfer has one process send and receive a body of the given size, and returns its peak resident memory in bytes.
func (f *fixture) peakOfTransfer(size int64) int64 {
	t := f.t
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "body"))
	must(t, err)
	digest := sha256.New()
	_, err = io.CopyN(io.MultiWriter(file, digest), rand.NewChaCha8([32]byte{}), size)
	must(t, err)
	must(t, file.Close())

	worker := f.worker.start(t, "transfer", f.URL(), f.handlerURL, file.Name())
	expectEqual(t, "digests", append(f.handle(worker, 1), f.drain(worker)...), []string{fmt.Sprintf("large %x", digest.Sum(nil))})
	return stopAndMeasure(t, worker)
}

// stopAndMeasure stops a program and returns its peak resident memory in bytes.
func stopAndMeasure(t *testing.T, p *program) int64 {
	t.Helper()
	if runtime.GOOS != "linux" {
		p.stop()
		usage, _ := p.cmd.ProcessState.SysUsage().(*syscall.Rusage)
		return usage.Maxrss // bytes on macOS
	}
	// On Linux, Maxrss would include the memory that the test itself had when it started the program.
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	must(t, err)
	_, value, _ := strings.Cut(string(status), "VmHWM:")
	var kibibytes int64
	_, err = fmt.Sscan(value, &kibibytes)
	must(t, err)
	p.stop()
	return kibibytes << 10
}
