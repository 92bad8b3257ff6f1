// Package process runs a peer's server as a child process and reports its resource usage.
//
// The child stays in its parent's process group, so killing a run's group also kills its servers. Usage comes from
// /proc, so the package works only on Linux.
package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// startTime is the readiness timeout. It allows for a JVM on a busy machine.
	startTime = 60 * time.Second
	// logShown is the number of bytes from the end of the log that an error includes.
	logShown = 2000
	// ticks is the number of /proc CPU ticks per second: USER_HZ, which is 100 on every Linux that Go supports.
	ticks = 100
)

// Process is a running server.
type Process struct {
	cmd  *exec.Cmd
	log  string
	done chan struct{}
	err  error
}

// Options describe a process.
type Options struct {
	// Name is used for the log file in Dir.
	Name, Dir string
	Path      string
	Args      []string
	// Env is added to the current environment.
	Env []string
}

// Start runs a program.
func Start(o Options) (*Process, error) {
	cmd := exec.Command(o.Path, o.Args...) //nolint:gosec,noctx // a peer of the list; Stop ends it
	cmd.Dir, cmd.Env = o.Dir, append(os.Environ(), o.Env...)
	return StartCommand(cmd, filepath.Join(o.Dir, o.Name+".log"))
}

// StartCommand runs cmd with its output in the file logPath.
func StartCommand(cmd *exec.Cmd, logPath string) (*Process, error) {
	p := &Process{cmd: cmd, log: logPath, done: make(chan struct{})}
	log, err := os.Create(p.log)
	if err != nil {
		return nil, err
	}
	defer func() { _ = log.Close() }()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); errors.Is(err, fs.ErrNotExist) || errors.Is(err, exec.ErrNotFound) {
		return nil, fmt.Errorf("%s is not installed (tools/peers): %w", filepath.Base(cmd.Path), err)
	} else if err != nil {
		return nil, fmt.Errorf("start %s: %w", filepath.Base(cmd.Path), err)
	}
	go func() {
		defer close(p.done)
		p.err = p.cmd.Wait()
	}()
	return p, nil
}

// Pids returns the process ID. It implements part of peer.Server.
func (p *Process) Pids() []int { return []int{p.cmd.Process.Pid} }

// Stop kills the process and waits for it. Its data is disposable, and some servers take 10 seconds to shut down
// gracefully.
func (p *Process) Stop() { p.StopWith(os.Kill) }

// StopWith sends a signal that ends the process, and waits for it.
func (p *Process) StopWith(signal os.Signal) {
	_ = p.cmd.Process.Signal(signal)
	<-p.done
}

// Await polls ready until it succeeds. On failure, the error includes the end of the log.
func (p *Process) Await(ctx context.Context, ready func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	for {
		one, stop := context.WithTimeout(ctx, 5*time.Second)
		err := ready(one)
		stop()
		if err == nil {
			return nil
		}
		select {
		case <-p.done:
			return fmt.Errorf("it ended: %w; its log ends: %s", errors.Join(p.err, err), p.logEnd())
		case <-ctx.Done():
			return fmt.Errorf("not ready after %s: %w; its log ends: %s", startTime, err, p.logEnd())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (p *Process) logEnd() string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return string(bytes.TrimSpace(text[max(0, len(text)-logShown):]))
}

// Listening returns a check for Await that succeeds once address accepts connections.
func Listening(address string) func(context.Context) error {
	return func(ctx context.Context) error {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return err
		}
		return c.Close()
	}
}

// Configure writes a configuration file that uses free ports.
func Configure(ctx context.Context, file string, n int, text func(ports []int) string) (ports []int, err error) {
	if ports, err = FreePorts(ctx, n); err != nil {
		return nil, err
	}
	return ports, os.WriteFile(file, []byte(text(ports)), 0o600)
}

// FreePorts returns n unused loopback ports. They are below the ephemeral range, so that no outgoing connection takes
// one before its server listens.
func FreePorts(ctx context.Context, n int) ([]int, error) {
	const firstPort, portCount, maxFailures = 12000, 20000, 100
	var ports []int
	// Keep every listener open until all ports are found, so that the ports are distinct.
	var held []net.Listener
	defer func() {
		for _, l := range held {
			_ = l.Close()
		}
	}()
	for failures := 0; len(ports) < n; {
		port := firstPort + rand.IntN(portCount) // #nosec G404 -- not a secret
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err == nil {
			held, ports = append(held, l), append(ports, port)
		} else {
			failures++
			if failures == maxFailures {
				return nil, fmt.Errorf("find a free port: %w", err)
			}
		}
	}
	return ports, nil
}

// Use is the resource usage of a set of processes.
type Use struct {
	CPU time.Duration
	// Peak is the maximum resident memory so far, including mapped files. Anonymous is the current resident memory
	// without them. Both are in bytes.
	Peak, Anonymous int64
}

// Used returns the total usage of the processes, including their terminated children.
func Used(pids []int) (Use, error) {
	var sum Use
	for _, pid := range pids {
		one, err := used(pid)
		if err != nil {
			return Use{}, err
		}
		sum.CPU += one.CPU
		sum.Peak += one.Peak
		sum.Anonymous += one.Anonymous
	}
	return sum, nil
}

// ExactCPU returns the CPU time of one process without its children. Unlike Used, it is not rounded to 10 ms.
func ExactCPU(pid int) (time.Duration, error) {
	// This is the clock that clock_getcpuclockid returns.
	var used unix.Timespec
	err := unix.ClockGettime(^int32(pid)<<3|2, &used)
	return time.Duration(used.Nano()), err
}

// ChildrenCPU returns the CPU time of the running children of the processes, which Used does not include.
func ChildrenCPU(pids []int) (time.Duration, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return 0, err
	}
	var sum time.Duration
	for _, entry := range entries {
		if _, err := strconv.Atoi(entry.Name()); err != nil {
			continue
		}
		// An error means that the process has ended since the listing.
		if parent, cpu, err := readStat("/proc/" + entry.Name()); err == nil && slices.Contains(pids, parent) {
			sum += cpu
		}
	}
	return sum, nil
}

// readStat returns the parent and the CPU time of the process whose directory in /proc is dir.
func readStat(dir string) (parent int, cpu time.Duration, err error) {
	stat, err := os.ReadFile(filepath.Join(dir, "stat"))
	if err != nil {
		return 0, 0, err
	}
	// The command name, in parentheses, may contain any character. Field 3 is the first after it, field 4 is the parent,
	// and fields 14 to 17 are the user and system time of the process and of its terminated children.
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) < 15 {
		return 0, 0, fmt.Errorf("read %s/stat: %d fields", dir, len(fields))
	}
	if parent, err = strconv.Atoi(fields[1]); err != nil {
		return 0, 0, fmt.Errorf("read %s/stat: %w", dir, err)
	}
	for _, field := range fields[11:15] {
		n, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return 0, 0, fmt.Errorf("read %s/stat: %w", dir, err)
		}
		cpu += time.Duration(n) * time.Second / ticks
	}
	return parent, cpu, nil
}

func used(pid int) (u Use, err error) {
	dir := "/proc/" + strconv.Itoa(pid)
	if _, u.CPU, err = readStat(dir); err != nil {
		return u, err
	}
	status, err := os.ReadFile(filepath.Join(dir, "status"))
	if err != nil {
		return u, err
	}
	for line := range strings.Lines(string(status)) {
		name, value, _ := strings.Cut(line, ":")
		target := map[string]*int64{"VmHWM": &u.Peak, "RssAnon": &u.Anonymous}[name]
		if target == nil {
			continue
		}
		kilobytes, err := strconv.ParseInt(strings.Fields(value)[0], 10, 64)
		if err != nil {
			return u, fmt.Errorf("read %s/status: %w", dir, err)
		}
		*target = kilobytes << 10
	}
	return u, nil
}
