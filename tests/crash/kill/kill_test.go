//go:build unix

package kill

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/forwardload"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/sqsload"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	// pace keeps the load to what the final check can read quickly.
	pace = 4 * time.Millisecond
	// burstProducers is the number of producers that send at the same moment, so that groups form.
	burstProducers = 8
	// maxForwards bounds the forwarding loads of a long run.
	maxForwards = 8
	// clockTolerance is the tolerance for timestamps. The server reports them in milliseconds.
	clockTolerance = 5 * time.Millisecond
)

func serveArgs(addr, data string) []string {
	return []string{"serve", "--listen", addr, "--data", data}
}

// awaitGroup waits until the clients have seen one more group commit.
func awaitGroup(t *testing.T, c *linearizability.Clients) {
	t.Helper()
	before := c.Grouped()
	wait.For(t, "the producers' requests to share a group commit", func() bool { return c.Grouped() != before })
}

// TestKillLoop kills the server SPILLWAY_KILLS times (default 4) while the clients of
// tests/crash/linearizability run, and then checks their history against the models of tests/support/history. SQS
// clients (tests/support/sqsload) use a standard and a FIFO queue at the same time, and messages are forwarded
// natively and through SNS (tests/support/forwardload). Two priority consumers run as well. Each server process must
// commit groups before it is killed, and every second one has a commit interval. The test prints its seed, and
// SPILLWAY_SEED sets it. The exact timing of the kills is not reproducible.
func TestKillLoop(t *testing.T) {
	targets.ParallelUnlessExact(t)
	kills := process.Number(t, "SPILLWAY_KILLS", 4)
	runSeed := seed.Fresh(t)
	t.Logf("%d kills", kills)
	rng := rand.New(rand.NewPCG(runSeed, 0))
	starts := 0
	s := process.NewWith(t, process.Options{Args: func(addr, data string) []string {
		starts++
		if starts%2 == 0 {
			return append(serveArgs(addr, data), "--commit-interval", "10ms")
		}
		return serveArgs(addr, data)
	}})
	s.Start()
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+kills)*wait.Limit)
	defer cancel()
	c := linearizability.New(linearizability.Options{
		Seed: runSeed, Endpoint: func(int) string { return s.URL() },
		Interval: pace * time.Duration(1+kills/30), Timeout: 5 * time.Second, Visibility: 2 * time.Second, NameLifetime: time.Second,
	})
	c.SetUp(ctx, t, 3)
	c.Start(ctx, 4)
	c.StartBursts(ctx, burstProducers)
	var queues []*sqsload.Load
	for _, name := range []string{"sqs", "sqs.fifo"} {
		queues = append(queues, sqsload.Start(ctx, t, sqsload.Options{
			Seed: runSeed, Endpoint: s.URL(), Transport: s.Pool, Queue: name, Interval: 10 * pace, Retry: 5 * pace, Visibility: time.Second,
		}))
	}
	priorities := []*priorityLoad{startPriorityLoad(ctx, t, s, "strict", 0, 0), startPriorityLoad(ctx, t, s, "weighted", 3, 1)}
	var forwards []*forwardload.Load
	for kill := range kills {
		// A killed dispatcher's lease lasts for many restarts, so only a new trigger is certain to be at work.
		if kill < maxForwards {
			forwards = append(forwards, forwardload.Start(ctx, t, forwardload.Options{
				Endpoint: s.URL(), Transport: s.Pool, Name: fmt.Sprint("forward", kill), SNS: kill%2 == 1, Interval: 3 * pace * time.Duration(1+kills/30),
			}))
		}
		for _, p := range priorities {
			p.addRound(ctx, t)
		}
		awaitGroup(t, c)
		time.Sleep(time.Duration(50+rng.IntN(400)) * time.Millisecond)
		s.Kill()
		s.Start()
	}
	for _, f := range forwards {
		f.Stop()
	}
	wait.For(t, "enough produces and settles for a meaningful test", func() bool {
		produces, settles := c.Calls()
		return min(produces, settles) >= 20
	})
	c.Stop()
	t.Logf("at least %d requests shared a group commit", c.Grouped())
	for _, q := range queues {
		t.Logf("%s: %v", q.Queue, q.Finish(targets.Timeout(30*time.Second)))
	}
	c.Verify(ctx, t, history.Options{
		Tolerance: clockTolerance, Dir: filepath.Join("..", "..", "..", "out", "histories"), Label: fmt.Sprintf("kill-%d", runSeed),
	}, fmt.Sprintf("repeat: SPILLWAY_SEED=%d SPILLWAY_KILLS=%d go test ./tests/crash/kill -run TestKillLoop", runSeed, kills))
	for _, f := range forwards {
		if err := f.Verify(); err != nil {
			t.Error(err)
		}
	}
	for _, p := range priorities {
		p.verify(t)
	}
}
