package consume_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func fifoQueue(s *record.Subscription) { s.Fair, s.NoIsolation = true, true }

func (e *env) claimFIFO(n int) []msg {
	e.t.Helper()
	return e.claimWith(consume.ClaimRequest{Topic: "a", MaxMessages: n, FIFO: true})
}

func TestFIFOClaimOfAnInterleavedGroupCost(t *testing.T) {
	e := newEnv(t, options{})
	_, seg := e.keyed(fifoQueue)
	e.addKeys(seg, false, strings.Repeat("a1 b1 c1 ", 10))
	e.claimFIFO(10)
	var got []msg
	wantOps(t, "claim", e.spent(func() { got = e.claimFIFO(10) }), "get cursor 1, get head 1, take 1")
	wantOffsets(t, "group b", got, 1, 4, 7, 10, 13, 16, 19, 22, 25, 28)
	wantOps(t, "ack", e.spent(func() { e.ack("a", got) }), "settle 1")
}

func TestFIFOLookaheadReadsAreBounded(t *testing.T) {
	e := newEnv(t, options{})
	_, seg := e.keyed(fifoQueue)
	for i := range 400 {
		e.addKeys(seg, false, fmt.Sprintf("k%dk1", i))
	}
	e.fresh()
	s := e.spent(func() { wantOffsets(t, "claim", e.claimFIFO(10), span(0, 10)...) })
	// 100 for fairness and 128 for the groups, each rounded up to a wave of 32.
	if reads := s.Ops("get payload"); reads > 100+128+2*32 {
		t.Errorf("a new process read %d batches", reads)
	}
}

// Gathering groups whose messages are far apart would move each of them to a leaf, at 50 times the writes.
func TestFIFOSparseGroupsCost(t *testing.T) {
	e := newEnv(t, options{})
	_, seg := e.keyed(fifoQueue)
	rng := rand.New(rand.NewPCG(1, 1))
	var all []string
	for range 1500 {
		all = append(all, fmt.Sprintf("k%dk1", rng.IntN(1000)))
	}
	e.addKeys(seg, true, strings.Join(all, " "))
	const claims = 50
	s := e.spent(func() {
		for range claims {
			e.ack("a", e.claimFIFO(10))
		}
	})
	if s.Ops("take") != claims || s.Ops("settle") != claims || s.Ops("put cursor") != 0 {
		t.Errorf("%d claims and acks made:\n%s", claims, s)
	}
}

// The group b has leaves of 3 messages, and its last messages are in the first record.
func TestCoalescedFIFOClaimsDoNotShareAGroup(t *testing.T) {
	inBubbleFar(t, func(t *testing.T, e *env) {
		e.deps.MaxCursorBytes = 30
		e.fresh()
		_, seg := e.keyed(fifoQueue)
		e.addKeys(seg, false, strings.Repeat("a1 b1 ", 25))
		e.claimFIFO(1) // moves both groups to leaves, and blocks one of them
		e.addKeys(seg, false, "a2 b2 a3 b3 c1")
		time.Sleep(time.Second)
		sizes := make([]int, 4)
		var claims sync.WaitGroup
		for i, most := range []int{1, 100, 100, 100} { // the first takes c1, and the others coalesce during its update
			claims.Go(func() { sizes[i] = len(e.claimFIFO(most)) })
			time.Sleep(time.Microsecond)
		}
		claims.Wait()
		if fmt.Sprint(sizes) != "[1 27 0 0]" {
			t.Errorf("the claims got %v messages", sizes)
		}
	})
}
