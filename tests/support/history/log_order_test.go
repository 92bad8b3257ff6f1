package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestConcurrentReadsAreCheckedQuickly_Slow checks a history with many concurrent reads of a growing log. A plain search
// can take over a minute for about a hundred such operations.
func TestConcurrentReadsAreCheckedQuickly_Slow(t *testing.T) { checkConcurrentReads(t, time.Second) }

func TestConcurrentReadsGetTheRightVerdict(t *testing.T) { checkConcurrentReads(t, wait.Limit) }

func checkConcurrentReads(t *testing.T, limit time.Duration) {
	const seen, readers = 20, 25
	for _, sent := range []int{24, 30, 40} {
		var h History
		var bodies []string
		for i := range sent {
			bodies = append(bodies, fmt.Sprintf("m%d", i))
			h.Produces = append(h.Produces, unacked(at(1, i, -1), bodies[i], Unknown))
		}
		for i := range readers {
			h.Reads = append(h.Reads, read(at(3+i, 60+i%10, 5000), i%seen, false, bodies[i%seen]))
		}
		// As far as the readers can tell, the later messages may have been appended before this read of the end. That
		// guess is refuted only when the read returns.
		h.Reads = append(h.Reads, read(at(2, 50, 90), 0, true, bodies[:seen]...), read(at(2, 6000, 6010), 0, true, bodies...))
		for _, illegal := range []bool{false, true} {
			if illegal {
				h.Reads = append(h.Reads, read(at(2, 6020, 6030), 0, true, bodies[:sent-1]...))
			}
			rep, err := Check(&h, Options{Limit: limit})
			if err != nil {
				t.Fatal(err)
			}
			if got := len(rep.Violations) > 0; got != illegal || rep.Slowest >= limit {
				t.Errorf("%d messages: rejected = %v, want %v, in %v: %v", sent, got, illegal, rep.Slowest, rep.Violations)
			}
			if n := rep.Operations[logModel]; n != sent+len(h.Reads) {
				t.Errorf("report counts %d operations, want %d", n, sent+len(h.Reads))
			}
		}
	}
}

// TestReduceLogKeepsVerdict compares the verdicts for small legal and illegal logs with and without reduceLog.
func TestReduceLogKeepsVerdict(t *testing.T) {
	const rounds = 10_000
	rng := seed.Rand(t)
	model := deterministic(&logState{}, nextLog, equalLogs)
	verdicts := make(map[bool]int)
	for round := range rounds {
		steps := randomLog(rng)
		for range rng.IntN(3) {
			perturb(rng, steps)
		}
		want := porcupine.CheckOperations(model, operations(steps))
		left := reduceLog(steps)
		verdicts[want]++
		if got := porcupine.CheckOperations(model, operations(left)); got != want {
			t.Errorf("round %d: full history is legal: %v; reduced history is legal: %v", round, want, got)
			for _, s := range steps {
				t.Logf("kept %v %s", slices.Contains(left, s), line(s))
			}
			return
		}
	}
	if min(verdicts[true], verdicts[false]) < rounds/10 {
		t.Errorf("too few legal or illegal histories: %v", verdicts)
	}
}

// randomLog returns a short legal history, in which each operation takes effect at a distinct moment within its span.
func randomLog(rng *rand.Rand) []step {
	var steps []step
	log := &logState{}
	for moment := 1; moment <= 2+rng.IntN(9); moment++ {
		t := &logStep{Span: Span{Client: moment, Call: ms(10*moment - rng.IntN(40)), Return: ms(10*moment + 1 + rng.IntN(40))}, at: log.next}
		if rng.IntN(6) == 0 {
			t.Return = Open
		}
		switch n := rng.IntN(12); {
		case n == 0 && !log.sealed:
			t.kind = logSeal
		case n < 6 && !log.sealed:
			for i := range 1 + rng.IntN(2) {
				t.records = append(t.records, record{body: fmt.Sprint(int(log.next) + i), mayExpire: rng.IntN(4) == 0})
			}
		default:
			t.kind = logRead
			from := queue.Offset(rng.IntN(int(log.next) + 1))
			t.read = &Read{From: from, Next: from + queue.Offset(rng.IntN(int(log.next-from)+1))}
			if rng.IntN(2) == 0 {
				t.read.Next, t.read.AtEnd, t.read.Sealed = log.next, true, log.sealed
			}
			for off := from; off < t.read.Next; off++ {
				t.read.Seen = append(t.read.Seen, Seen{off, fmt.Sprint(off)})
			}
		}
		log, _ = nextLog(log, t)
		steps = append(steps, t)
	}
	rng.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	return steps
}

// perturb alters one operation, which may make the history illegal.
func perturb(rng *rand.Rand, steps []step) {
	t, _ := steps[rng.IntN(len(steps))].(*logStep)
	switch n := rng.IntN(8); {
	case n < 4:
		by := ms(rng.IntN(60) - 30)
		t.Call += by
		if t.Return != Open {
			t.Return += by
		}
	case n == 4 && t.kind != logRead:
		t.at++
	case t.kind != logRead:
		t.Return = t.Call + 1
	case n == 5:
		t.read.AtEnd = !t.read.AtEnd
	case n == 6:
		t.read.Sealed = !t.read.Sealed
	case len(t.read.Seen) > 0:
		t.read.Seen = t.read.Seen[1:]
	}
}
