//go:build unix

package linearizability

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/leases"
)

// leaseName is the lease that holders take.
const leaseName = "history"

// logEntry is a line of a holder's log. It records the start or, under the same number, the end of an operation.
type logEntry struct {
	Number int
	Ended  bool
	// At is the time by the machine's monotonic clock, which all its processes share.
	At time.Duration
	Op history.Lease
}

func monotonic() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(err) // this clock always exists, and a step cannot be checked without its time
	}
	return time.Duration(ts.Nano())
}

// LeaseUsers configures the lease users of one process.
type LeaseUsers struct {
	// Count is the number of users and Process identifies their process. Seed and these numbers determine their
	// actions.
	Count, Process int
	Seed           uint64
	// TTL is the lease's time to live.
	TTL time.Duration
}

// Hold takes leases in a store until ctx ends. It writes what it does to out, a line before and a line after each
// step, so that a kill leaves a record of what was in progress. It stops with an error if a line cannot be written.
func Hold(ctx context.Context, store meta.Store, out io.Writer, k LeaseUsers) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var all sync.WaitGroup
	h := &holder{out: out, stop: stop}
	for i := range k.Count {
		client := k.Process*k.Count + i
		keeper := lease.New(store, queue.NewIDs(nil), time.Now)
		rng := rand.New(rand.NewPCG(k.Seed, uint64(client))) // #nosec G404 -- must be repeatable, not secret
		all.Go(func() {
			for ctx.Err() == nil {
				use, cancel := context.WithTimeout(ctx, 10*time.Second)
				epoch := leases.Use(use, leases.Options{
					Keeper: keeper, Client: client, Name: leaseName, TTL: k.TTL, Attempts: 1, Commits: rng.IntN(6),
					Pause: time.Duration(rng.Int64N(int64(k.TTL / 2))), LetExpire: rng.IntN(2) == 0, Value: rng.Uint64(), Record: h.step,
				})
				cancel()
				if epoch == 0 {
					leases.Sleep(ctx, 20*time.Millisecond)
				}
			}
		})
	}
	all.Wait()
	return h.failed()
}

// holder writes the log of one process.
type holder struct {
	stop   context.CancelFunc
	mu     sync.Mutex // guards what follows
	out    io.Writer
	number int
	broken error
}

func (h *holder) failed() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.broken
}

// step logs the start of an operation, runs it, and logs its result.
func (h *holder) step(op history.Lease, do func(*history.Lease)) {
	h.mu.Lock()
	h.number++
	n := logEntry{Number: h.number, At: monotonic(), Op: op}
	h.write(n)
	h.mu.Unlock()
	do(&n.Op)
	h.mu.Lock()
	defer h.mu.Unlock()
	n.Ended, n.At = true, monotonic()
	h.write(n)
}

func (h *holder) write(n logEntry) {
	line, err := json.Marshal(n)
	if err == nil {
		_, err = h.out.Write(append(line, '\n')) // a single write, so a kill can only truncate the line
	}
	if err != nil {
		// An operation that is missing from the log would be treated as if it had never run.
		h.broken = fmt.Errorf("write a note: %w", err)
		h.stop()
	}
}

// Holder is a process that runs Hold.
type Holder struct {
	t    *testing.T
	cmd  *exec.Cmd
	read sync.WaitGroup
	log  []logEntry
	// broken is the error for the first output that is neither a log entry nor a truncated last entry.
	broken error
}

// StartHolder starts a process that writes Hold's log to its standard output. The process does not outlive the test.
func StartHolder(t *testing.T, cmd *exec.Cmd) *Holder {
	t.Helper()
	h := &Holder{t: t, cmd: cmd}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	h.read.Go(func() {
		h.log, h.broken = readLog(out)
	})
	t.Cleanup(h.Kill)
	return h
}

// readLog reads log entries until EOF. The last line of a killed process may be truncated. Any other invalid line is an
// error, because entries would be missing.
func readLog(out io.Reader) ([]logEntry, error) {
	var entries []logEntry
	for lines := bufio.NewReader(out); ; {
		line, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return entries, nil
		}
		if err != nil {
			return entries, fmt.Errorf("after %d notes: %w", len(entries), err)
		}
		var n logEntry
		if err := json.Unmarshal(line, &n); err != nil {
			return entries, fmt.Errorf("after %d notes: %q: %w", len(entries), line, err)
		}
		entries = append(entries, n)
	}
}

// Signal sends the process a signal.
func (h *Holder) Signal(t *testing.T, sig syscall.Signal) {
	t.Helper()
	if err := h.cmd.Process.Signal(sig); err != nil {
		t.Fatal(err)
	}
}

// Kill kills the process. It fails the test if the process had already exited or its log is unreadable, because the
// history would then be incomplete.
func (h *Holder) Kill() {
	h.t.Helper()
	if h.cmd.ProcessState != nil {
		return
	}
	_ = h.cmd.Process.Kill()
	h.read.Wait()
	err := h.cmd.Wait()
	if status, ok := h.cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || !status.Signaled() || status.Signal() != syscall.SIGKILL {
		h.t.Errorf("a holder ended by itself: %s, %v", h.cmd.ProcessState, err)
	}
	if h.broken != nil {
		h.t.Errorf("a holder's notes: %v", h.broken)
	}
}

// Leases returns the combined history of holders that have exited.
func Leases(holders ...*Holder) *history.History {
	out := &history.History{}
	for _, h := range holders {
		begun := make(map[int]*history.Lease)
		for _, n := range h.log {
			if !n.Ended {
				op := n.Op
				op.Call, op.Return = n.At, history.Open
				begun[n.Number] = &op
				out.Leases = append(out.Leases, &op)
				continue
			}
			op := begun[n.Number]
			call := op.Call
			*op = n.Op
			op.Call, op.Return = call, n.At
		}
	}
	return out
}

// VerifyLeases checks the holders' history against the lease model.
func VerifyLeases(t *testing.T, h *history.History, o history.Options, least int) {
	t.Helper()
	rep, err := history.Check(h, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Log(rep)
	for _, v := range rep.Violations {
		t.Error(v)
	}
	epochs, open := uint64(0), 0
	for _, l := range h.Leases {
		epochs = max(epochs, l.Epoch)
		if l.Return == history.Open {
			open++
		}
	}
	t.Logf("%d epochs; %d steps were cut off", epochs, open)
	if epochs < uint64(least) {
		t.Errorf("%d epochs are fewer than %d", epochs, least)
	}
}
