//go:build localstack

package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/restclient"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	// visibility is how long the load's claims last. longestPause is the longest interval between two reads of a long
	// poll (see internal/core/consume). slack allows for the requests in between.
	visibility   = 4 * time.Second
	longestPause = 5 * time.Second
	slack        = 6 * time.Second
	// pace keeps the load within the emulator's capacity, so that messages wait only for leases.
	pace = 600 * time.Millisecond
)

// TestFleet runs a load through four processes, kills and replaces two, and restarts the others one by one. Every
// acknowledged message must be stored once and in order, and be consumed. No message may wait longer than a lease, and
// only requests to killed processes may fail. SPILLWAY_SEED determines the load.
func TestFleet(t *testing.T) {
	runSeed := seed.Fresh(t)
	w, b := newLauncher(t), newBalancer(t, runSeed)
	var fleet []*process
	add := func() {
		p := w.start(t)
		b.add(t, p)
		fleet = append(fleet, p)
	}
	for range 4 {
		add()
	}
	c := linearizability.New(linearizability.Options{
		Seed: runSeed, Endpoint: func(int) string { return b.url() }, HTTPClient: b.client,
		Interval: pace, Timeout: patience, Visibility: visibility, NameLifetime: 4 * time.Second, MaxMessages: 200,
	})
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	c.SetUp(ctx, t, 3)
	t.Run("a long poll sees messages from other processes", func(t *testing.T) { foreignMessage(t, fleet[0], fleet[1]) })
	t.Run("startup errors", func(t *testing.T) { startupErrors(t, w) })
	t.Run("presigned", func(t *testing.T) { presigned(t, b) })

	began := time.Now()
	c.Start(ctx, 1)
	var returns sync.WaitGroup
	for _, victim := range fleet[:2] { // the first process is the leader
		time.Sleep(2 * time.Second)
		orphaned := claimAndForget(t, victim)
		victim.kill()
		add()
		last := fleet[len(fleet)-1]
		heir := &restclient.Client{HTTP: b.client, URL: func() string { return last.url }} // this process is never stopped
		returns.Go(func() {
			t.Run("claims of "+victim.name+" come back", func(t *testing.T) { orphaned.comeBack(t, heir, b) })
		})
	}
	for _, old := range fleet[2:4] {
		add()
		old.stop(t)
		time.Sleep(time.Second)
	}
	returns.Wait()
	c.Stop()
	h := c.Verify(ctx, t, history.Options{Tolerance: 5 * time.Millisecond, Stale: 2 * time.Second, LossyStores: true}, fmt.Sprintf("SPILLWAY_SEED=%d", runSeed))
	b.check(t)
	waited, which := longestWait(h)
	// On a busy machine an emulator call takes seconds, and a message may wait for several calls. An expired claim
	// is redelivered in ever smaller runs, so the message waits for the poll in progress, for the claim and the ack of
	// each run before it, and for its own claim.
	const calls = 6
	bound := visibility + longestPause + slack + calls*b.slowestCall()
	t.Logf("the load took %v; the slowest call %v; the longest that a message waited though it could be delivered: %v", time.Since(began), b.slowestCall(), waited)
	if waited > bound {
		t.Errorf("a message waited %v, longer than a lease of %v and the longest pause of a poll: %s", waited, visibility, which)
	}
	t.Run("SQS", func(t *testing.T) { sqsAPI(t, w) })
}

// longestWait returns the longest time for which a deliverable message was not delivered, and that message. A message
// counts as held only during the last claim that a consumer received, so a claim whose response was lost counts as
// waiting.
func longestWait(h *history.History) (longest time.Duration, which string) {
	free := make(map[string]time.Duration) // deliverable since, by body or by subscription and body
	for _, p := range h.Produces {
		for _, m := range p.Messages {
			if m.Outcome == history.OK {
				free[m.Body] = p.Return
			}
		}
	}
	ends := make(map[string]time.Duration) // new end of an extended or released claim, by claim and message
	for _, s := range h.Settles {
		for _, r := range s.Receipts {
			ends[r.Claim.String()+r.ID.String()] = s.Return + s.For
		}
	}
	for _, c := range slices.SortedFunc(slices.Values(h.Claims), func(a, b *history.Claim) int { return cmp.Compare(a.Return, b.Return) }) {
		for _, d := range c.Got {
			key := c.Subscription + " " + d.Body
			since, ok := free[key]
			if !ok {
				since, ok = free[d.Body]
			}
			if waited := c.Return - since; ok && waited > longest {
				longest, which = waited, fmt.Sprintf("%s of %s/%s, attempt %d", d.ID, c.Topic, c.Subscription, d.Attempt)
			}
			free[key] = max(d.Ends, ends[d.Claim.String()+d.ID.String()])
		}
	}
	return longest, which
}
