//go:build postgres

package alarms

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	generatedPairs = 16
	// alertWithin is how long harm may last before an alert fires.
	alertWithin = 8 * time.Minute
	// shortestAlertWait is how long a problem must last before any alert fires.
	shortestAlertWait = 4 * time.Minute
	// recursWithin is the longest interval between two episodes of harm that count as one incident.
	recursWithin = 15 * time.Minute
	parallelism  = 4
)

// scenario describes a generated workload.
type scenario struct {
	maxLatency time.Duration // 0 for the default
	// period is the time between two messages.
	period, handlerTime time.Duration
	// failing is the percentage of messages whose first failures attempts fail.
	failing, failures int
	deadLetters       bool
	// ttl is the topic's time to live, or 0.
	ttl time.Duration
	// The worker runs for uptime, stops for downtime, and so on.
	uptime, downtime time.Duration
}

func pick[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

func generate(r *rand.Rand) scenario {
	return scenario{
		maxLatency:  pick(r, 0, 0, 5*time.Minute),
		period:      pick(r, 10*time.Second, 30*time.Second, 2*time.Minute),
		handlerTime: pick(r, time.Second, 10*time.Second, time.Minute),
		failing:     pick(r, 0, 5, 50),
		failures:    pick(r, 1, 3, 1000),
		deadLetters: pick(r, false, true),
		ttl:         pick(r, 0, 0, 3*time.Minute),
		uptime:      pick(r, 2*time.Minute, 10*time.Minute),
		downtime:    pick(r, 0, 0, 45*time.Second, 4*time.Minute, 14*time.Minute),
	}
}

// worsen returns the scenario with more failures, slower handlers or longer interruptions.
func (s scenario) worsen(r *rand.Rand) scenario {
	switch r.IntN(3) {
	case 0:
		s.failing = pick(r, 60, 95, 100)
	case 1:
		s.handlerTime *= 4
	default:
		s.downtime += 10 * time.Minute
	}
	return s
}

// outcomes is what has really happened to the messages of a workload, by their numbers.
type outcomes struct {
	mu             sync.Mutex
	start          time.Time
	sent, finished map[int]time.Duration
	// failed has the end of each message's latest failed attempt.
	failed map[int]time.Duration
	// lost has the times at which messages have failed for the last time.
	lost []time.Duration
}

func (o *outcomes) note(times map[int]time.Duration, n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	times[n] = time.Since(o.start)
}

// expire counts the messages that no handler has finished as lost at the end of their time to live. If a handler
// was working on one then, it is lost only when that attempt fails, because until then nobody can know that it will.
func (o *outcomes) expire(ttl time.Duration) {
	for n, sent := range o.sent {
		if _, finished := o.finished[n]; !finished && ttl > 0 && sent+ttl <= duration {
			o.finished[n] = max(sent+ttl, o.failed[n])
			o.lost = append(o.lost, o.finished[n])
		}
	}
}

// harmedAt reports whether a message was older than limit at the time, or had just been lost.
func (o *outcomes) harmedAt(at, limit time.Duration) bool {
	for n, sent := range o.sent {
		if end, ok := o.finished[n]; at > sent+limit && (!ok || at < end) {
			return true
		}
	}
	for _, lost := range o.lost {
		if at >= lost && at <= lost+alertWithin {
			return true
		}
	}
	return false
}

func (o *outcomes) firstHarm(limit time.Duration) (at time.Duration) {
	for at < duration && !o.harmedAt(at, limit) {
		at += scrapeInterval
	}
	return at
}

// harmedUntil counts the messages that have been late or lost up to the time.
func (o *outcomes) harmedUntil(at, limit time.Duration) (n int) {
	for i, sent := range o.sent {
		if at > sent+limit && cmp.Or(o.finished[i], at) > sent+limit {
			n++
		}
	}
	for _, lost := range o.lost {
		if lost <= at {
			n++
		}
	}
	return n
}

// timeWithLessHarm returns for how long fewer messages had been harmed than in the other workload.
func (o *outcomes) timeWithLessHarm(other *outcomes, limit time.Duration) (total time.Duration) {
	for at := time.Duration(0); at <= duration; at += scrapeInterval {
		if o.harmedUntil(at, limit) < other.harmedUntil(at, limit) {
			total += scrapeInterval
		}
	}
	return total
}

// incident returns the time from which an alert must fire until the harm has ended, if it lasts or recurs for long enough.
func (o *outcomes) incident(limit time.Duration) (from, to time.Duration) {
	var lasting time.Duration
	for at := time.Duration(0); at <= duration; at += scrapeInterval {
		switch {
		case from != 0 && at-to > recursWithin:
			return from, to
		case !o.harmedAt(at, limit):
			lasting = 0
		case from == 0 && lasting+scrapeInterval < alertWithin:
			lasting += scrapeInterval
		case from == 0:
			from, to = at, at
		default:
			to = at
		}
	}
	return from, to
}

func (s scenario) workload(name string, o *outcomes) workload {
	const maxDeliveries = 5
	return workload{name: name, start: func(a *app) {
		o.start = time.Now()
		o.sent, o.finished, o.failed = make(map[int]time.Duration), make(map[int]time.Duration), make(map[int]time.Duration)
		settings := fmt.Sprintf(`"backoff": [30], "max_latency": %v`, s.maxLatency.Seconds())
		if s.deadLetters {
			a.put(a.name+".failed", `{}`)
			a.put(a.name+".failed/subscriptions/redrive", `{}`)
			settings += fmt.Sprintf(`, "max_deliveries": %d, "dead_letter_topic": %q`, maxDeliveries, a.name+".failed")
		}
		a.create(fmt.Sprintf(`{"default_ttl": %v}`, s.ttl.Seconds()), "{"+settings+"}")
		a.every(s.period, func() {
			o.note(o.sent, int(a.produced.Load())+1)
			a.produce(1)
		})
		handle := func(_ context.Context, m *client.Received) error {
			if !a.sleep(s.handlerTime) {
				o.note(o.finished, number(m)) // it is in flight at the end of the run
				return a.ctx.Err()
			}
			// A greater share of failing messages includes those of a smaller one.
			fails := int(crc32.ChecksumIEEE(m.Body)%100) < s.failing && int(m.Attempt) <= s.failures
			if fails && (!s.deadLetters || m.Attempt < maxDeliveries) {
				o.note(o.failed, number(m))
				return errTransient
			}
			o.note(o.finished, number(m))
			if !fails {
				return nil
			}
			o.mu.Lock()
			defer o.mu.Unlock()
			o.lost = append(o.lost, time.Since(o.start))
			return errTransient
		}
		a.consumeIntermittently(s.uptime, s.downtime, handle)
	}}
}

func TestAlertProperties_Smoke(t *testing.T) {
	r := seed.Rand(t)
	var workloads []workload
	// Few seeds would generate lateness that ends and recurs.
	recurring := scenario{maxLatency: 5 * time.Minute, period: 30 * time.Second, handlerTime: time.Second, uptime: 2 * time.Minute, downtime: 14 * time.Minute}
	scenarios := []scenario{recurring, recurring.worsen(r)}
	for range generatedPairs {
		s := generate(r)
		scenarios = append(scenarios, s, s.worsen(r))
	}
	truth := make([]outcomes, len(scenarios))
	for i, s := range scenarios {
		workloads = append(workloads, s.workload(fmt.Sprintf("w%02d", i), &truth[i]))
	}
	observations := simulate(t, workloads)

	var expectations []expectation
	var healthy, incidents int
	for i, s := range scenarios {
		w, limit := workloads[i], cmp.Or(s.maxLatency, queue.DefaultMaxLatency)
		truth[i].expire(s.ttl)
		from, to := truth[i].incident(limit)
		switch {
		case to > from: // if messages keep being late or lost, some alert fires without a gap
			incidents++
			gaps := fmt.Sprintf("min_over_time(%s[%ds:%v]) == 0", anyFiring(w, ""), int((to - from).Seconds()), scrapeInterval)
			expectations = append(expectations, expectation{Query: gaps, Time: to.String()})
		case truth[i].inTime(limit): // if every message finishes in time, nothing pages
			healthy++
			matchers := w.topics()
			if s.failing > 0 { // it is a warning if every delivery fails for a while
				matchers += `,severity="critical"`
			}
			expectations = append(expectations, expectNone(everFired(matchers)))
		}
		if i%2 == 1 { // a worse incident never alerts less
			// Its harm may come later, as when slower handlers take longer to exhaust the attempts of a message. Any alert needs
			// one harmed message, and a critical one may need several.
			critical := truth[i].timeWithLessHarm(&truth[i-1], limit)
			if s.deadLetters { // they must last for two minutes, and none arises while the worker is down
				critical += scenarios[i-1].downtime
			}
			// An alert that fires sooner than harm can raise one is the early warning that every delivery fails. It says nothing
			// about the size of the harm: a worker that is down for longer fails less often.
			harmAlertsFrom := min(truth[i-1].firstHarm(limit)+shortestAlertWait, duration)
			for severity, later := range map[string]time.Duration{
				"":                     max(0, truth[i].firstHarm(limit)-truth[i-1].firstHarm(limit)),
				`severity="critical",`: critical,
			} {
				expectations = append(expectations, expectNone(fmt.Sprintf("%s - %s > %d",
					scrapesFiring(workloads[i-1], severity, harmAlertsFrom), scrapesFiring(w, severity, 0), (timingNoise+later)/scrapeInterval)))
			}
		}
		t.Logf("%s: %+v, incident from %v to %v: %s", w.name, s, from, to, problemHistory(w, observations))
	}
	t.Logf("%d workloads are healthy, and %d are incidents", healthy, incidents)
	evaluateAlerts(t, observations, expectations...)
}

// timingNoise is by how much the alerts of two workloads may differ because their retries and scrapes interleave differently.
const timingNoise = 2 * time.Minute

// inTime reports whether no message was lost or has taken longer than limit.
func (o *outcomes) inTime(limit time.Duration) bool {
	for n, sent := range o.sent {
		if cmp.Or(o.finished[n], duration+scrapeInterval)-sent > limit {
			return false
		}
	}
	return len(o.lost) == 0
}

// anyFiring is 1 while an alert of the workload fires, and otherwise 0.
func anyFiring(w workload, matchers string) string {
	return "(group(" + firing(matchers+w.topics()) + ") or vector(0))"
}

func scrapesFiring(w workload, matchers string, from time.Duration) string {
	return fmt.Sprintf("sum_over_time(%s[%ds:%v])", anyFiring(w, matchers), int((duration-from).Seconds())+1, scrapeInterval)
}

// problemHistory lists the changes of a workload's first problem, for the log of a failed run.
func problemHistory(w workload, observations []observation) (changes []string) {
	var previous string
	for _, o := range observations {
		var current string
		for _, row := range o.overview.Rows {
			if w.owns(row.Topic) && len(row.Problems) > 0 && isHarm(row.Problems[0]) {
				current = row.Problems[0].Code + "/" + row.Problems[0].Severity
			}
		}
		if current != previous {
			changes, previous = append(changes, fmt.Sprintf("%v [%s]", o.at, current)), current
		}
	}
	return changes
}
