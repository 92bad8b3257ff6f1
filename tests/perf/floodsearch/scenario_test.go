package floodsearch_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/functions/lambdasim"
)

// scenario is a load. The flags that the search varies are separate from the others.
type scenario struct {
	fixed string
	// admission has the flags for an order, a limit per key and fairness.
	admission string
	// trigger, unless empty, has the settings of a trigger that consumes. workers is then its concurrency.
	trigger                string
	seed                   uint64
	workers, rate, backlog int
}

func (s scenario) flags() string {
	consumers := fmt.Sprint("-workers ", s.workers)
	if s.trigger != "" {
		consumers = fmt.Sprintf(`-trigger {%s,"concurrency":%d}`, s.trigger, s.workers)
	}
	flags := fmt.Sprintf("%s %s %s -rate %d -backlog %d -seed %d", s.fixed, s.admission, consumers, s.rate, s.backlog, s.seed)
	return strings.Join(strings.Fields(flags), " ")
}

// command returns the shell command that runs the load.
func (s scenario) command() string {
	return "go run ./tools/flood " + regexp.MustCompile(`{\S*}`).ReplaceAllString(s.flags(), "'$0'")
}

func (s *scenario) add(flags ...string) { s.fixed += " " + strings.Join(flags, " ") }

func (s scenario) withDoubledWorkers() scenario {
	s.workers *= 2
	return s
}

func (s scenario) withDoubledLoad() scenario {
	s.rate *= 2
	s.backlog *= 2
	return s
}

// plain returns the load without its limit, order or fairness.
func (s scenario) plain() scenario {
	s.admission = ""
	return s
}

// repetition returns the load with which to confirm a failure. A few of a hot key's random failures can double the time of a load with
// an order or a limit, through their backoff alone. The same seed would draw them again, so such a load gets the next one.
func (s scenario) repetition() scenario {
	if l, err := lambdasim.ParseLoad(s.flags()); err == nil && l.JobsPerKey() > 0 && l.HotKey > 0 && l.Fail > 0 {
		s.seed++
	}
	return s
}

func parse(t *testing.T, flags string) lambdasim.Load {
	t.Helper()
	l, err := lambdasim.ParseLoad(flags)
	if err != nil {
		t.Fatalf("%s: %v", flags, err)
	}
	return l
}

func TestCommandQuotesJSON(t *testing.T) {
	s := scenario{fixed: "-keys 9", admission: limitFlag, trigger: `"batch_size":1`, workers: 4, backlog: 200, seed: 7}
	want := `go run ./tools/flood -keys 9 -subscription '{"max_in_flight_per_key":2}' -trigger '{"batch_size":1,"concurrency":4}' -rate 0 -backlog 200 -seed 7`
	if got := s.command(); got != want {
		t.Errorf("got %s", got)
	}
}
