package floodsearch_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/functions/lambdasim"
)

const (
	maxWorkers = 300
	// The limits below bound the CPU time of a load before it is doubled. A worker with one handler makes a request for
	// each job.
	maxBacklogJobs       = 8000
	maxSingleBacklogJobs = 2000
	maxSteadyRate        = 500
	maxSingleSteadyRate  = 100
	// A smaller backlog would measure mostly the start of its workers.
	minBacklog = 200
)

// scenario is a load. The flags that the search doubles are separate from the others.
type scenario struct {
	fixed                  string
	seed                   uint64
	workers, rate, backlog int
}

func (s scenario) flags() string {
	return fmt.Sprintf("%s -workers %d -rate %d -backlog %d", s.fixed, s.workers, s.rate, s.backlog)
}

func (s scenario) withDoubledWorkers() scenario {
	s.workers *= 2
	return s
}

func (s scenario) withDoubledLoad() scenario {
	s.rate *= 2
	s.backlog *= 2
	return s
}

func (s *scenario) add(flags ...string) {
	s.fixed = strings.Join(strings.Fields(s.fixed+" "+strings.Join(flags, " ")), " ")
}

func parse(t *testing.T, flags string) lambdasim.Load {
	t.Helper()
	l, err := lambdasim.ParseLoad(flags)
	if err != nil {
		t.Fatalf("%s: %v", flags, err)
	}
	return l
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// repetition returns the load with which to confirm a failure. A few of a hot key's random failures can double the time of an ordered
// load, through their backoff alone. The same seed would draw them again, so such a load gets the next one.
func (s scenario) repetition() scenario {
	if strings.Contains(s.fixed, "-ordered") && strings.Contains(s.fixed, "-hot-key") && strings.Contains(s.fixed, "-fail") {
		s.fixed = strings.Replace(s.fixed, fmt.Sprint("-seed ", s.seed), fmt.Sprint("-seed ", s.seed+1), 1)
	}
	return s
}

// generate returns a load that depends only on the seed and the index. Even indexes are steady loads, and odd ones backlogs.
func generate(t *testing.T, seed uint64, index int) scenario {
	r := rand.New(rand.NewPCG(seed, uint64(index)))
	addTraffic, api := addSteadyTraffic, pick(r, "native", "native", "native", "sqs", "sqs", "sns")
	if index%2 == 1 {
		addTraffic, api = addBacklog, pick(r, "native", "native", "sqs")
	}
	// These are drawn only once, because discarding the expensive loads would otherwise favor few workers.
	workers, ordered := pick(r, 4, 12, 25, 50, 100, maxWorkers/2), r.IntN(3) == 0
	for {
		s := drawConsumers(r, api, ordered)
		s.workers = workers
		s.workers /= subscriptions(parse(t, s.flags()))
		if addTraffic(r, &s, parse(t, s.flags())) {
			s.seed = seed
			s.add(pick(r, "", "", "-mild"), fmt.Sprint("-ramp 1s -drain 5m -seed ", seed))
			return s
		}
	}
}

// drawConsumers draws the dimensions that backlogs and steady loads share.
func drawConsumers(r *rand.Rand, api string, ordered bool) (s scenario) {
	s.add("-api", api, "-partitions", pick(r, "4", "40", "40"), "-size", pick(r, "50", "200", "1000", "1000", "8000"),
		"-work", pick(r, "0s", "20ms", "200ms", "1s", "1s", "2s"))
	if api == "native" {
		s.add(pick(r, "", "", "-handlers 1", "-handlers 1", "-handlers 32"))
	}
	if api == "sqs" {
		s.add(pick(r, "", "", "", "-topics 2"))
	} else {
		s.add(pick(r, "", "", "", "-queues 2", "-queues 3"))
	}
	keys := pick(r, "-keys 20", "-keys 500", "-keys 20000", "-keys 1000 -hot-key 0.2", "-keys 1000 -zipf 1.1")
	failures := pick(r, "", "", "", "-fail 0.05", "-poison 0.05")
	if ordered && api != "native" && failures == "-fail 0.05" {
		// A FIFO worker abandons the rest of its response after a failure, which blocks those groups for the visibility
		// timeout. With more failures or fewer groups, that alone would determine the throughput.
		keys, failures = "-keys 20000", "-fail 0.005"
	}
	if ordered {
		s.add("-ordered", keys, failures)
	} else {
		s.add(pick(r, "", keys), failures)
	}
	return s
}

// addBacklog adds a backlog that keeps the consumers of l busy for ten seconds. It reports whether the size is suitable.
func addBacklog(r *rand.Rand, s *scenario, l lambdasim.Load) bool {
	jobs := int(10 * sustainableRate(l))
	s.backlog = jobs / l.Queues
	s.rate = pick(r, 0, 0, s.backlog/100)
	s.add("-calm 0s -duration 10s")
	if l.API == "native" {
		s.add("-batch", pick(r, "1", "10", "100"), pick(r, "", "", "-due", "-replay", "-backlog-producer"))
	} else {
		s.add("-batch", pick(r, "1", "10"), pick(r, "", "", "-replay"))
	}
	return s.backlog >= minBacklog && jobs <= maxBacklogJobs && (l.Handlers != 1 || jobs <= maxSingleBacklogJobs)
}

// addSteadyTraffic adds a flood and the quiet time after it. It reports whether the load is small enough, and whether the
// consumers of l could keep up with twice as much.
func addSteadyTraffic(r *rand.Rand, s *scenario, l lambdasim.Load) bool {
	s.rate = pick(r, 50, 100, 200, 500)
	// Larger batches would leave too few sends in the quiet time to judge the recovery.
	s.add(fmt.Sprint("-calm 2s -batch ", s.rate/pick(r, 50, min(s.rate, 100))))
	if l.API == "native" {
		s.add(pick(r, "", "", "-producers 4", "-producers 40"))
	}
	if l.API == "native" || l.API == "sqs" && !l.Ordered { // SNS and FIFO queues cannot delay single messages
		s.add(pick(r, "", "", "", "-delay 3s"))
	}
	// After a fault, the quiet time outlasts a visibility timeout.
	switch r.IntN(6) {
	case 0, 1:
		s.add("-duration 18s -after 50s -outage 5s -down", pick(r, "handlers", "table", "bucket"))
	case 2:
		s.add("-duration 10s -after 50s -table-units 1000")
	default:
		s.add("-duration 10s -after 20s")
	}
	jobs := s.rate * l.Queues
	return 2.5*float64(jobs) <= sustainableRate(l) && jobs <= maxSteadyRate && (l.Handlers != 1 || jobs <= maxSingleSteadyRate)
}

func TestGeneratedLoadsAreValidAndCoverEveryDimension(t *testing.T) {
	var all strings.Builder
	for index := range 300 {
		s := generate(t, 1, index)
		for _, variant := range []scenario{s, s.withDoubledWorkers(), s.withDoubledLoad()} {
			if l := parse(t, variant.flags()); l.Workers == 0 || l.Workers*subscriptions(l) > maxWorkers {
				t.Errorf("the number of workers is out of range: %s", variant.flags())
			}
		}
		all.WriteString(s.flags() + " ")
	}
	for _, flag := range []string{
		"-api native", "-api sqs", "-api sns", "-rate 0", "-rate 50", "-rate 500", "-size 50", "-size 8000", "-batch 100", "-producers",
		"-keys 20", "-keys 20000", "-hot-key", "-zipf", "-ordered", "-backlog 0", "-backlog-producer", "-replay", "-due", "-delay",
		"-workers 4", "-workers 150", "-handlers 1", "-work 0s", "-work 2s", "-fail", "-poison", "-queues", "-topics",
		"-down handlers", "-down table", "-down bucket", "-partitions 4", "-partitions 40", "-table-units", "-mild",
	} {
		if !strings.Contains(all.String(), flag+" ") {
			t.Errorf("no load has %s", flag)
		}
	}
}

func TestSeedAndIndexDetermineTheLoad(t *testing.T) {
	s := generate(t, 1, 7)
	if s != generate(t, 1, 7) || s == generate(t, 1, 9) || s == generate(t, 2, 7) {
		t.Errorf("want this load for the same seed and index only: %s", s.flags())
	}
}
