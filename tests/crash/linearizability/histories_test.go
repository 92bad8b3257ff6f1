//go:build unix

package linearizability

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// visualizationDir is the directory for visualizations of histories that fail the check.
var visualizationDir = filepath.Join("..", "..", "..", "out", "histories") //checks:state it is never changed

// round is the duration of one round: a fault, then a recovery period.
const round = 800 * time.Millisecond

// TestServer kills, pauses and partitions one server on the embedded store for SPILLWAY_HISTORY_ROUNDS rounds (default
// 6), while clients, each behind its own proxy, record the responses. SPILLWAY_SEED determines the requests and the
// faults, but not their timing.
func TestServer(t *testing.T) {
	t.Parallel()
	runSeed := seed.Fresh(t)
	rounds := process.Number(t, "SPILLWAY_HISTORY_ROUNDS", 6)
	rng := rand.New(rand.NewPCG(runSeed, 1<<32))
	s := process.New(t)
	s.Start()
	const each = 3
	proxies := make([]*proxy.Proxy, Kinds*each+1)
	for i := range proxies {
		proxies[i] = proxy.New(t, s.Addr)
	}
	c := New(Options{
		Seed: runSeed, Endpoint: func(i int) string { return "http://" + proxies[i].Addr },
		Interval: 15 * time.Millisecond, Timeout: time.Second, Visibility: time.Second, NameLifetime: time.Second,
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rounds)*time.Minute)
	defer cancel()
	c.SetUp(ctx, t, 2)
	c.Start(ctx, each)
	for i := range rounds {
		time.Sleep(round / 2)
		switch what := (uint64(i) + runSeed) % 4; what {
		case 0:
			s.Kill()
			s.Start()
		case 1:
			signal(t, s, syscall.SIGSTOP)
			time.Sleep(round)
			signal(t, s, syscall.SIGCONT)
		default:
			partitioned := rng.Perm(len(proxies))[:len(proxies)/2]
			for _, n := range partitioned {
				switch n % 3 {
				case 0:
					proxies[n].Cut()
				case 1:
					proxies[n].Stall(proxy.ToServer)
				default:
					proxies[n].Stall(proxy.ToClient)
				}
			}
			time.Sleep(round)
			if what == 3 {
				s.Kill() // while some clients are partitioned from the server
				s.Start()
			}
			for _, n := range partitioned {
				proxies[n].Heal()
			}
		}
		if i == rounds/2 {
			c.Split(ctx, t)
		}
	}
	c.Stop()
	h := c.Verify(ctx, t, history.Options{Tolerance: clockTolerance, Dir: visualizationDir, Label: fmt.Sprintf("server-%d", runSeed)},
		fmt.Sprintf("repeat: SPILLWAY_SEED=%d SPILLWAY_HISTORY_ROUNDS=%d go test ./tests/crash/linearizability -run TestServer", runSeed, rounds))
	checkCoverage(t, h)
}

func signal(t *testing.T, s *process.Server, sig syscall.Signal) {
	t.Helper()
	if err := s.Signal(sig); err != nil {
		t.Fatal(err)
	}
}

// clockTolerance is the tolerance for timestamps on one machine. The server reports them in milliseconds.
const clockTolerance = 5 * time.Millisecond

// checkCoverage checks that the run was meaningful: requests of every kind got a response, and some requests got none.
func checkCoverage(t *testing.T, h *history.History) {
	t.Helper()
	lost := 0
	for _, p := range h.Produces {
		for _, m := range p.Messages {
			if m.Outcome == history.Unknown {
				lost++
			}
		}
	}
	for _, c := range h.Claims {
		if c.Outcome == history.Unknown {
			lost++
		}
	}
	if len(h.Produces) < 50 || len(h.Reads) < 50 || len(h.Claims) < 50 || len(h.Settles) < 50 || lost == 0 {
		t.Errorf("too little activity: %d produces, %d reads, %d claims, %d settles, %d lost responses", len(h.Produces), len(h.Reads), len(h.Claims), len(h.Settles), lost)
	}
}
