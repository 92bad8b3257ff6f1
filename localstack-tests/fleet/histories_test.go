//go:build localstack

package fleet

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// These environment variables make the test binary act as a holder. They contain the table, the process number and the
// seed.
const (
	envTable  = "SPILLWAY_HOLD_TABLE"
	envNumber = "SPILLWAY_HOLD_NUMBER"
	envSeed   = "SPILLWAY_SEED"
)

// leaseTTL is as short as a slow emulator allows, so that the lease expires often.
const leaseTTL = 2 * time.Second

func TestMain(m *testing.M) {
	if table := os.Getenv(envTable); table != "" {
		if err := holdTable(table); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// holdTable holds leases in a table until the process is killed.
func holdTable(table string) error {
	number, err := strconv.Atoi(os.Getenv(envNumber))
	if err != nil {
		return err
	}
	runSeed, err := strconv.ParseUint(os.Getenv(envSeed), 10, 64)
	if err != nil {
		return err
	}
	ctx := context.Background()
	cfg, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		return err
	}
	store := dynamometa.New(dynamodb.NewFromConfig(cfg), table, dynamometa.Options{})
	return linearizability.Hold(ctx, store, os.Stdout, linearizability.LeaseUsers{Count: 2, Process: number, Seed: runSeed, TTL: leaseTTL})
}

// proxiedProcess is a process, server or holder, with a proxy between it and its stores.
type proxiedProcess struct {
	proxy  *proxy.Proxy
	signal func(syscall.Signal)
	kill   func()
}

// cluster is a set of server processes and a set of lease holder processes.
type cluster struct {
	*launcher
	t        *testing.T
	seed     uint64
	emulator *url.URL
	made     int
	// servers and holders are the running processes. allHolders lists every holder ever started.
	servers, holders []*proxiedProcess
	allHolders       []*linearizability.Holder

	mu   sync.Mutex // guards urls
	urls []string   // of the servers
}

// throughProxy starts a proxy to the emulator, and returns it with a copy of environment that points to it.
func (s *cluster) throughProxy(environment []string) (*proxy.Proxy, []string) {
	p := proxy.New(s.t, s.emulator.Host)
	at := *s.emulator
	at.Host = p.Addr
	return p, append(environment[:len(environment):len(environment)], "AWS_ENDPOINT_URL="+at.String(), "AWS_ENDPOINT_URL_S3="+at.String())
}

// startServer starts a server at index n and waits until it is ready.
func (s *cluster) startServer(n int) {
	way, environment := s.throughProxy(s.environment)
	p := s.startAs(s.t, environment)
	s.servers[n] = &proxiedProcess{proxy: way, kill: p.kill, signal: func(sig syscall.Signal) { s.signal(p.cmd, sig) }}
	client := newClient(s.t)
	wait.For(s.t, p.name+" to become ready", func() bool { return p.ready(s.t.Context(), client) })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.urls[n] = p.url
}

// startHolder starts a holder at index n.
func (s *cluster) startHolder(n int) {
	self, err := os.Executable()
	if err != nil {
		s.t.Fatal(err)
	}
	way, environment := s.throughProxy(os.Environ())
	cmd := exec.CommandContext(s.t.Context(), self)
	environment = append(environment, envTable+"="+s.table, fmt.Sprintf("%s=%d", envNumber, s.made), fmt.Sprintf("%s=%d", envSeed, s.seed))
	cmd.Env = environment
	s.made++
	h := linearizability.StartHolder(s.t, cmd)
	s.allHolders = append(s.allHolders, h)
	s.holders[n] = &proxiedProcess{proxy: way, kill: h.Kill, signal: func(sig syscall.Signal) { s.signal(cmd, sig) }}
}

func (s *cluster) signal(cmd *exec.Cmd, sig syscall.Signal) {
	s.t.Helper()
	if err := cmd.Process.Signal(sig); err != nil {
		s.t.Fatal(err)
	}
}

// endpoint returns the URL of the process that currently serves the given client.
func (s *cluster) endpoint(client int) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.urls[client%len(s.urls)]
}

// disturb injects one temporary fault into a process. If it kills the process, again starts a replacement.
func (s *cluster) disturb(rng *rand.Rand, list []*proxiedProcess, again func(n int)) {
	n := rng.IntN(len(list))
	b := list[n]
	switch rng.IntN(5) {
	case 0:
		b.kill()
		again(n)
	case 1:
		b.signal(syscall.SIGSTOP)
		time.Sleep(2 * leaseTTL)
		b.signal(syscall.SIGCONT)
	case 2:
		b.proxy.Cut()
		time.Sleep(leaseTTL)
	case 3:
		b.proxy.Stall(proxy.ToServer)
		time.Sleep(3 * leaseTTL / 2)
	default:
		b.proxy.Stall(proxy.ToClient)
		time.Sleep(3 * leaseTTL / 2)
	}
	b.proxy.Heal()
}

// TestHistories kills, pauses and partitions three servers and two holders, each behind its own proxy to the emulator,
// for SPILLWAY_HISTORY_SECONDS (default 30). It checks the histories of clients and holders against the models of
// tests/support/history. SPILLWAY_SEED determines the actions, but not their timing.
func TestHistories(t *testing.T) {
	runSeed := seed.Fresh(t)
	seconds, err := strconv.ParseUint(cmp.Or(os.Getenv("SPILLWAY_HISTORY_SECONDS"), "30"), 10, 64)
	if err != nil {
		t.Fatalf("SPILLWAY_HISTORY_SECONDS: %v", err)
	}
	s := &cluster{launcher: newLauncher(t), t: t, seed: runSeed, servers: make([]*proxiedProcess, 3), urls: make([]string, 3), holders: make([]*proxiedProcess, 2)}
	if s.emulator, err = url.Parse(os.Getenv("AWS_ENDPOINT_URL")); err != nil || !strings.Contains(s.emulator.Host, ":") {
		t.Fatalf("AWS_ENDPOINT_URL: %q has no port, %v", s.emulator, err)
	}
	for n := range s.servers {
		s.startServer(n)
	}
	for n := range s.holders {
		s.startHolder(n)
	}
	c := linearizability.New(linearizability.Options{
		Seed: runSeed, Endpoint: s.endpoint, Interval: 150 * time.Millisecond, Timeout: 5 * time.Second, Visibility: visibility, NameLifetime: 4 * time.Second,
		HTTPClient: newClient(t), // trusts the emulator's certificate, for uploads
	})
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute+time.Duration(seconds)*time.Second)
	defer cancel()
	c.SetUp(ctx, t, 2)
	c.Start(ctx, len(s.servers))
	rng := rand.New(rand.NewPCG(runSeed, 1<<32))
	for began := time.Now(); time.Since(began) < time.Duration(seconds)*time.Second; {
		if rng.IntN(3) > 0 {
			s.disturb(rng, s.servers, s.startServer)
		} else {
			s.disturb(rng, s.holders, s.startHolder)
		}
		time.Sleep(time.Duration(rng.Int64N(int64(time.Second))))
	}
	c.Split(ctx, t)
	c.Stop()
	for _, h := range s.allHolders {
		h.Kill()
	}
	o := history.Options{
		Tolerance: 5 * time.Millisecond, Stale: 2 * time.Second, LossyStores: true,
		Dir: filepath.Join("..", "..", "out", "histories"), Label: fmt.Sprintf("fleet-%d", runSeed),
	}
	c.Verify(ctx, t, o, fmt.Sprintf("repeat: %s=%d make test SUITE=aws TESTFLAGS='-run TestHistories'", envSeed, runSeed))
	linearizability.VerifyLeases(t, linearizability.Leases(s.allHolders...), o, 3)
}
