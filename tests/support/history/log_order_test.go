package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestManyReadsAtOnce: readers that are all under way at once while a log grows do not make its history hard to judge.
// (The simulator's seed 5256 had one of 117 operations that a search did not decide in a minute.)
func TestManyReadsAtOnce(t *testing.T) {
	const seen, readers = 20, 25
	for _, sent := range []int{24, 30, 40} {
		var h History
		var bodies []string
		for i := range sent {
			bodies = append(bodies, fmt.Sprintf("m%d", i))
			h.Produces = append(h.Produces, tried(at(1, i, -1), bodies[i], Unknown))
		}
		for i := range readers {
			h.Reads = append(h.Reads, read(at(3+i, 60+i%10, 5000), i%seen, false, bodies[i%seen]))
		}
		// For all that the readers know, the messages above may have come before this end was seen: a wrong guess, which
		// shows when the read of the end returns.
		h.Reads = append(h.Reads, read(at(2, 50, 90), 0, true, bodies[:seen]...), read(at(2, 6000, 6010), 0, true, bodies...))
		for _, wrong := range []bool{false, true} {
			if wrong {
				h.Reads = append(h.Reads, read(at(2, 6020, 6030), 0, true, bodies[:sent-1]...))
			}
			rep, err := Check(&h, Options{Limit: time.Second})
			if err != nil {
				t.Fatal(err)
			}
			if got := len(rep.Violations) > 0; got != wrong || rep.Slowest >= time.Second {
				t.Errorf("%d messages: refused %v, want %v, in %v: %v", sent, got, wrong, rep.Slowest, rep.Violations)
			}
			if n := rep.Operations[logName]; n != sent+len(h.Reads) {
				t.Errorf("%d of %d operations are said to be judged", n, sent+len(h.Reads))
			}
		}
	}
}

// TestDecisive holds what is left of small logs, right ones and wrong ones, against a search through all of them.
func TestDecisive(t *testing.T) {
	const seed, rounds = 1, 10_000
	rng := rand.New(rand.NewPCG(seed, 0)) // #nosec G404 -- must be repeatable, not secret
	model := deterministic(&logState{}, nextLog, equalLogs)
	verdicts := make(map[bool]int)
	for round := range rounds {
		steps := someLog(rng)
		for range rng.IntN(3) {
			spoil(rng, steps)
		}
		want := porcupine.CheckOperations(model, operations(steps))
		left := decisive(steps)
		verdicts[want]++
		if got := porcupine.CheckOperations(model, operations(left)); got != want {
			t.Errorf("round %d of seed %d: all is right: %v; what is left is: %v", round, seed, want, got)
			for _, s := range steps {
				t.Logf("left %v %s", slices.Contains(left, s), line(s))
			}
			return
		}
	}
	if min(verdicts[true], verdicts[false]) < rounds/10 {
		t.Errorf("right and wrong ones: %v", verdicts)
	}
}

// someLog is a log of a few operations, each of which takes effect at a moment of its own within its time.
func someLog(rng *rand.Rand) []step {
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

// spoil changes something of one operation, which may make the history wrong.
func spoil(rng *rand.Rand, steps []step) {
	t, _ := steps[rng.IntN(len(steps))].(*logStep)
	switch n := rng.IntN(8); {
	case n < 4:
		by := ms(rng.IntN(60) - 30)
		if t.Call += by; t.Return != Open {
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
