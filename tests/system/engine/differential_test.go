package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// requestPath is one way in which the engine can serve a workload. The zero value serves each request alone.
type requestPath struct {
	name string
	// concurrent makes the requests of a round overlap, so that claims are coalesced and sends share a commit.
	concurrent bool
	// piggyback sends acks with the consumer's next claim.
	piggyback bool
	// longPoll starts the claims of a round before its sends, so that these can hand their messages off.
	longPoll bool
	// forward sends all requests to servers that do not own the topic.
	forward bool
	// commitInterval paces commits. Acks then overlap with claims, so that they can share an update.
	commitInterval time.Duration
	// testMode sets system.Deps.Repeatable.
	testMode bool
	// lambda gives each client a process of its own, with the profile of a function.
	lambda bool
}

// requestPaths must have an entry for every path of sends, claims and acks, and pathEvidence must be able to recognize it.
var requestPaths = []requestPath{
	{name: "alone"},
	{name: "piggybacked", piggyback: true},
	{name: "coalesced", concurrent: true},
	{name: "coalesced and piggybacked", concurrent: true, piggyback: true},
	{name: "paced", concurrent: true, commitInterval: 20 * time.Millisecond},
	{name: "handed off", longPoll: true},
	{name: "forwarded", forward: true},
	{name: "forwarded with all others", forward: true, concurrent: true, piggyback: true, longPoll: true},
	{name: "test mode", testMode: true},
	{name: "lambda", lambda: true, concurrent: true, piggyback: true},
}

func (p *requestPath) profile() system.Profile {
	switch {
	case p.lambda:
		return system.Lambda()
	case p.forward:
		return system.PostgreSQL()
	}
	return system.Embedded().WithCommitInterval(p.commitInterval)
}

// yields reports whether a claim may leave a cursor record to a competing process, and respond without its messages.
func (p *requestPath) yields() bool { return p.lambda && p.concurrent }

func TestAllPathsKeepTheGuarantees(t *testing.T) { runOnAllPaths(t, 1) }

func TestAllPathsKeepTheGuarantees_Slow(t *testing.T) {
	for _, scale := range []int{1, 2, 4} {
		t.Run(fmt.Sprint("scale ", scale), func(t *testing.T) { runOnAllPaths(t, scale) })
	}
}

// runOnAllPaths generates one workload of each kind, and runs it on every path. scale multiplies the number of messages.
func runOnAllPaths(t *testing.T, scale int) {
	for _, kind := range workloadKinds {
		t.Run(kind.name, func(t *testing.T) {
			w := newPathWorkload(seed.Rand(t), scale)
			kind.generate(w)
			for _, path := range requestPaths {
				t.Run(path.name, func(t *testing.T) {
					faketime.Test(t, func(t *testing.T) {
						r := newPathRun(t, w, path)
						r.run()
						r.checkGuarantees()
						r.checkPathTaken()
					})
				})
			}
		})
	}
}
