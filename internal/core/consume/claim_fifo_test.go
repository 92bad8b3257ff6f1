package consume_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func fifoQueue(s *record.Subscription) { s.Fair, s.NoIsolation = true, true }

func claimFIFO(f *consumetest.Fixture, n int) []consumetest.Received {
	f.T.Helper()
	return f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: n, FIFO: true})
}

func TestFIFOClaimOfAnInterleavedGroupIsOneUpdate(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(fifoQueue)
	f.AddKeys(seg, false, strings.Repeat("a1 b1 c1 ", 10))
	claimFIFO(f, 10)
	var got []consumetest.Received
	teststore.WantOps(t, "claim", f.Count(func() { got = claimFIFO(f, 10) }), "get cursor 1, get head 1, take 1")
	consumetest.WantOffsets(t, "group b", got, 1, 4, 7, 10, 13, 16, 19, 22, 25, 28)
	teststore.WantOps(t, "ack", f.Count(func() { f.Ack("a", got) }), "settle 1")
}

func TestFIFOLookaheadReadsAreBounded(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(fifoQueue)
	for i := range 400 {
		f.AddKeys(seg, false, fmt.Sprintf("k%dk1", i))
	}
	f.Restart()
	s := f.Count(func() { consumetest.WantOffsets(t, "claim", claimFIFO(f, 10), consumetest.Span(0, 10)...) })
	// 100 for fairness and 128 for the groups, each rounded up to a wave of 32.
	if reads := s.Ops("get payload"); reads > 100+128+2*32 {
		t.Errorf("a new process read %d batches, want at most %d", reads, 100+128+2*32)
	}
}

// Gathering groups whose messages are far apart would move each of them to a leaf, at 50 times the writes.
func TestFIFOSparseGroupsAreNotMovedToLeaves(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(fifoQueue)
	rng := seed.Rand(t)
	var all []string
	for range 1500 {
		all = append(all, fmt.Sprintf("k%dk1", rng.IntN(1000)))
	}
	f.AddKeys(seg, true, strings.Join(all, " "))
	const claims = 50
	s := f.Count(func() {
		for range claims {
			f.Ack("a", claimFIFO(f, 10))
		}
	})
	if s.Ops("take") != claims || s.Ops("settle") != claims || s.Ops("put cursor") != 0 {
		t.Errorf("want one update for each of %d claims and acks, and no leaves; got:\n%s", claims, s)
	}
}

// The group b has leaves of 3 messages, and its last messages are in the first record.
func TestCoalescedFIFOClaimsDoNotShareAGroup(t *testing.T) {
	inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
		f.Deps.MaxCursorBytes = 30
		f.Restart()
		_, seg := f.CreateOrdered(fifoQueue)
		f.AddKeys(seg, false, strings.Repeat("a1 b1 ", 25))
		claimFIFO(f, 1) // moves both groups to leaves, and blocks one of them
		f.AddKeys(seg, false, "a2 b2 a3 b3 c1")
		time.Sleep(time.Second)
		sizes := make([]int, 4)
		var claims sync.WaitGroup
		for i, most := range []int{1, 100, 100, 100} { // the first takes c1, and the others coalesce during its update
			claims.Go(func() { sizes[i] = len(claimFIFO(f, most)) })
			time.Sleep(time.Microsecond)
		}
		claims.Wait()
		if fmt.Sprint(sizes) != "[1 27 0 0]" {
			t.Errorf("the claims got %v messages, want [1 27 0 0]", sizes)
		}
	})
}

// Each group has 25 messages in leaves of 3, and 2 in the first record.
func TestFIFOClaimObeysTheLimitPerKeyAcrossLeaves(t *testing.T) {
	for _, limit := range []int{3, 7, 26} {
		consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
			f.Deps.MaxCursorBytes = 30
			f.Restart()
			_, seg := f.CreateOrdered(func(s *record.Subscription) { s.Fair, s.MaxInFlightPerKey = true, limit })
			f.AddKeys(seg, false, strings.Repeat("a1 b1 ", 25))
			claimFIFO(f, 1) // moves both groups to leaves, and blocks one of them
			f.AddKeys(seg, false, "a2 b2 a3 b3")
			time.Sleep(time.Second)
			if got := len(claimFIFO(f, 100)); got != limit {
				t.Errorf("got %d messages of one key, want the limit of %d", got, limit)
			}
		})
	}
}
