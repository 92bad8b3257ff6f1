package floodsearch_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxWorkers = 300
	// maxWorkerSeconds bounds the CPU time that consumers spend on polls before a load is doubled. See also maxSize.
	maxWorkerSeconds = 15_000
	// A smaller backlog would measure mostly the start of its workers, and fewer sends mostly chance.
	minJobs = 200
	// A load of slowWork or more lasts for some rounds of jobs, instead of ten seconds.
	slowWork                    = 10 * time.Second
	backlogRounds, steadyRounds = 6, 4
	// triggerTimeout exceeds the longest job.
	triggerTimeout = 2 * time.Minute
	// smallTableUnits is the limit of a table that a steady load can overload.
	smallTableUnits = 1000
	// attempts is how often the rest of a load is drawn for one kind, before that is given up as too large or too small.
	attempts = 200
)

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// kind has the dimensions that are drawn only once, because discarding the expensive loads would otherwise favor few workers,
// quick jobs and no limits.
type kind struct {
	api, trigger string
	workers      int
	// limit is max_in_flight_per_key, or 0.
	limit               int
	ordered, fair, slow bool
}

// generate returns a load that depends only on the seed and the index. Even indexes are steady loads, and odd ones backlogs.
func generate(t *testing.T, seed uint64, index int) scenario {
	r := rand.New(rand.NewPCG(seed, uint64(index)))
	addTraffic, apis := addSteadyTraffic, []string{"native", "native", "native", "native", "sqs", "sqs", "sns"}
	if index%2 == 1 {
		addTraffic, apis = addBacklog, []string{"native", "native", "native", "sqs"}
	}
	for {
		k := drawKind(r, pick(r, apis...))
		for range attempts {
			s := drawConsumers(r, k)
			s.workers /= subscriptions(parse(t, s.flags()))
			if addTraffic(r, &s, parse(t, s.flags())) {
				s.seed = seed
				s.add(pick(r, "", "", "-mild"), "-ramp 1s")
				return s
			}
		}
	}
}

func drawKind(r *rand.Rand, api string) kind {
	k := kind{api: api, workers: pick(r, 4, 12, 25, 50, 100, maxWorkers/2), ordered: r.IntN(3) == 0, slow: r.IntN(3) == 0}
	if api == "native" {
		k.trigger, k.fair = pick(r, "", "", "", "", "sync", "async"), r.IntN(4) == 0
		if !k.ordered {
			k.limit = pick(r, 0, 0, 0, 1, 2, 2, 10)
		}
	}
	return k
}

// drawConsumers draws the other dimensions that backlogs and steady loads share.
func drawConsumers(r *rand.Rand, k kind) scenario {
	s := scenario{workers: k.workers, admission: k.admission()}
	work := pick(r, 0, 20*time.Millisecond, 200*time.Millisecond, time.Second, time.Second, 2*time.Second)
	if k.slow {
		work = pick(r, slowWork, slowWork, 30*time.Second, time.Minute)
	}
	s.add("-api", k.api, "-partitions", pick(r, "4", "40", "40"), "-size", pick(r, "50", "200", "1000", "1000", "8000"), "-work", work.String())
	failures := pick(r, "", "", "", "-fail 0.05", "-poison 0.05")
	switch {
	case k.trigger != "":
		s.trigger, failures = fmt.Sprint(`"batch_size":1,"timeout":`, triggerTimeout.Seconds()), pick(r, "", "", "", "-fail 0.05")
		if k.trigger == "async" {
			s.trigger = fmt.Sprint(`"mode":"async","job_timeout":`, triggerTimeout.Seconds())
		}
	case k.api == "native":
		s.add(pick(r, "", "", "-handlers 1", "-handlers 1", "-handlers 4", "-handlers 32"),
			pick(r, "", "", "", "-queues 2", "-queues 3"), pick(r, "", "", "", "-results"))
	case k.api == "sqs":
		s.add(pick(r, "", "", "", "-topics 2"))
	default:
		s.add(pick(r, "", "", "", "-queues 2", "-queues 3"))
	}
	keys := pick(r, "-keys 20", "-keys 100", "-keys 500", "-keys 20000", "-keys 1000 -hot-key 0.2", "-keys 1000 -zipf 1.1")
	if k.ordered && k.api != "native" && failures == "-fail 0.05" {
		// A FIFO worker abandons the rest of its response after a failure, which blocks those groups for the visibility
		// timeout. With more failures or fewer groups, that alone would determine the throughput.
		keys, failures = "-keys 20000", "-fail 0.005"
	}
	if s.admission == "" {
		keys = pick(r, "", keys)
	}
	s.add(keys, failures)
	return s
}

func (k kind) admission() (flags string) {
	var settings []string
	if k.limit > 0 {
		settings = append(settings, fmt.Sprint(`"max_in_flight_per_key":`, k.limit))
	}
	if k.fair {
		settings = append(settings, `"fair":true`)
	}
	if len(settings) > 0 {
		flags = "-subscription {" + strings.Join(settings, ",") + "}"
	}
	if k.ordered {
		flags += " -ordered"
	}
	return flags
}

// maxSize bounds the CPU time of a load before it is doubled: the fewer jobs share a request, the fewer it may have in its backlog,
// or in a second of its flood.
func maxSize(l lambdasim.Load) (jobs, rate int) {
	switch {
	case l.Work >= slowWork:
		return 3000, int(1200 / (steadyRounds * l.Work.Seconds()))
	case l.Handlers == 1 || l.Trigger != nil || !l.Ordered && l.JobsPerKey() > 0:
		return 1500, 100
	case l.Ordered || l.Results:
		return 5000, 200
	}
	return 8000, 500
}

// addDrain allows a load that should take the given time to be far too slow, even when doubled. It reports whether the polls of
// its consumers are few enough.
func addDrain(s *scenario, l lambdasim.Load, seconds float64) bool {
	s.add(fmt.Sprintf("-drain %.0fm", max(5, 8*seconds/60)))
	return float64(subscriptions(l)*s.workers)*seconds <= maxWorkerSeconds
}

// addBacklog adds a backlog that keeps the consumers of l, or its keys, busy. It reports whether the size is suitable.
func addBacklog(r *rand.Rand, s *scenario, l lambdasim.Load) bool {
	jobs := int(max(10, backlogRounds*l.Work.Seconds()) * sustainableRate(l))
	if l.Work >= slowWork {
		jobs = max(jobs, minJobs*l.Queues) // a hot key would otherwise never be among slow jobs
		if l.Poison == 0 {
			s.add("-await-acks") // the last round is a large part of the bill
		}
	}
	s.backlog = jobs / l.Queues
	s.rate = pick(r, 0, 0, s.backlog/100)
	s.add("-calm 0s -duration 10s")
	if l.API == "native" {
		s.add("-batch", pick(r, "1", "10", "100"), pick(r, "", "", "-due", "-replay", "-backlog-producer"))
	} else {
		s.add("-batch", pick(r, "1", "10"), pick(r, "", "", "-replay"))
	}
	maxJobs, _ := maxSize(l)
	return addDrain(s, l, float64(jobs)/sustainableRate(l)) && s.backlog >= minJobs && jobs <= maxJobs
}

// addSteadyTraffic adds a flood and the quiet time after it. It reports whether the size is suitable, and whether the
// consumers of l could keep up with twice as much.
func addSteadyTraffic(r *rand.Rand, s *scenario, l lambdasim.Load) bool {
	duration, after := 10*time.Second, 20*time.Second
	s.rate = pick(r, 20, 50, 100, 200, 500)
	// Larger batches would leave too few sends in the quiet time to judge the recovery.
	batch := max(1, s.rate/pick(r, 50, 100))
	if l.Work >= slowWork {
		s.rate, batch, duration = pick(r, 1, 2, 5, 10, 30), 1, steadyRounds*l.Work
		after += duration
	}
	s.add(fmt.Sprint("-batch ", batch))
	if l.Trigger != nil {
		s.add("-calm 5s")
	} else {
		s.add("-calm 2s")
	}
	if l.API == "native" {
		s.add(pick(r, "", "", "-producers 4", "-producers 40"))
	}
	if l.API == "native" || l.API == "sqs" && !l.Ordered { // SNS and FIFO queues cannot delay single messages
		s.add(pick(r, "", "", "", "-delay 3s"))
	}
	// After a fault, the quiet time outlasts a visibility timeout.
	switch r.IntN(6) {
	case 0, 1:
		duration, after = duration+8*time.Second, after+claimTime(l)
		s.add("-outage 5s -down", pick(r, "handlers", "table", "bucket"))
	case 2:
		after += claimTime(l)
		s.add(fmt.Sprint("-table-units ", smallTableUnits))
	}
	s.add(fmt.Sprint("-duration ", duration, " -after ", after))
	rate := s.rate * l.Queues
	_, maxRate := maxSize(l)
	return addDrain(s, l, (duration+after).Seconds()) &&
		rate*int(duration.Seconds()) >= minJobs && rate <= maxRate && 2.5*float64(rate) <= sustainableRate(l)
}

// claimTime returns how long a claim that nobody settles holds its messages back.
func claimTime(l lambdasim.Load) time.Duration {
	switch {
	case l.Trigger != nil:
		return triggerTimeout
	case l.API == "native":
		return queue.DefaultVisibilityTimeout
	}
	return l.SQSVisibility()
}

func TestGeneratedLoadsAreValidAndCoverEveryDimension(t *testing.T) {
	var all strings.Builder
	var spareFleets, slowLimits, mostJobs int
	for index := range 300 {
		s := generate(t, 1, index)
		if l := parse(t, s.flags()); l.JobsPerKey() > 0 && l.Backlog > 0 && l.Work >= slowWork {
			slowLimits++
			mostJobs = max(mostJobs, min(handlers(l), l.Keys*l.JobsPerKey()))
			if handlerRate(l) > 2*sustainableRate(l) {
				spareFleets++
			}
		}
		for _, variant := range []scenario{s, s.plain(), s.withDoubledWorkers(), s.withDoubledLoad()} {
			if l := parse(t, variant.flags()); handlers(l) == 0 || variant.workers*subscriptions(l) > maxWorkers {
				t.Errorf("the number of workers is out of range: %s", variant.flags())
			}
		}
		all.WriteString(s.flags() + " ")
	}
	if spareFleets < 5 || slowLimits-spareFleets < 5 {
		t.Errorf("of %d backlogs of slow jobs with a limit or an order, %d have far more handlers than the keys allow; want both kinds", slowLimits, spareFleets)
	}
	if mostJobs < 400 {
		t.Errorf("at most %d slow jobs with a limit or an order can run at once, too few to overload a cursor", mostJobs)
	}
	for _, setting := range []string{`"max_in_flight_per_key":1}`, `"max_in_flight_per_key":10`, `"fair":true} -ordered`, `,"fair":true`, `"batch_size"`, `"async"`} {
		if !strings.Contains(all.String(), setting) {
			t.Errorf("no load has %s", setting)
		}
	}
	for _, flag := range []string{
		"-work 10s", "-work 1m0s", "-results",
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
