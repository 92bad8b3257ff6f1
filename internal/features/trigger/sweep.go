package trigger

import (
	"context"
	"math/bits"
	"slices"
	"sort"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The regular probes of a cooldown (probe.go) are too few to find good messages among many bad ones. A sweep adds probes
// that are spread over the backlog, and that do not count towards max_deliveries. Once a probe succeeds, its neighbors
// go first (neighbors.go). docs/reference/triggers.md states the budget that these constants give.

const (
	// recentSuccess is how long a success is evidence that the target works: a minute, plus the time by which the stored
	// success may be behind.
	recentSuccess = time.Minute + successSaveInterval
	// After a recent success, a sweep tries every message that has never failed, one per exhaustiveInterval, until
	// exhaustiveProbes calls have failed since that success. Otherwise it takes a sample, one probe per sampleInterval. A
	// sweep ends after sweepDuration without a success.
	exhaustiveProbes   = 3000
	exhaustiveInterval = 20 * time.Millisecond
	sampleInterval     = 200 * time.Millisecond
	sweepDuration      = time.Minute
	// A sample has one probe per sampleSpacing messages. A run of messages may be divided among the segments, so each
	// further segment makes the sample denser, down to minSampleSpacing.
	sampleSpacing    = 40
	minSampleSpacing = 4
	// A sample may use what is left of initialProbes since the last success, and at least sustainedProbes. Each failed
	// probe adds an entry to a cursor, so after longOutage failures that falls to longOutageProbes.
	initialProbes    = 300
	sustainedProbes  = 40
	longOutage       = 10_000
	longOutageProbes = 4
	// recoveryAfter is how many of a sweep's probes must succeed in a row to end a cooldown among bad messages.
	recoveryAfter = 3
)

// sweep is kept only in memory, because it keeps its dispatcher running.
type sweep struct {
	// until is when the sweep ends at the latest. It is 0 if there is none.
	until queue.Millis
	// needsPlan is set until the backlog is read. probes are then the places to probe, in order.
	needsPlan  bool
	probes     []consume.Span
	exhaustive bool
	// outdated is set if messages were committed after the backlog was read.
	outdated bool
	// succeededInARow counts the probes that have succeeded since the last failure.
	succeededInARow int
	// planning is set while the backlog is being read. No probe starts before nextAt.
	planning bool
	nextAt   queue.Millis
}

func (s *sweep) stop() { s.until, s.needsPlan, s.probes = 0, false, nil }

// noteCommit records that the backlog has grown since the sweep was planned.
func (p *prober) noteCommit() { p.sweep.outdated = true }

// sweeping reports whether a sweep has probes left.
func (p *prober) sweeping(now queue.Millis) bool {
	s := &p.sweep
	return p.health.inCooldown() && unexpired(s.until, now) && (s.needsPlan || s.planning || len(s.probes) > 0)
}

// startSweep runs when a failure has started or extended a cooldown. While the cooldown still doubles, a sample is
// repeated only if the backlog has grown.
func (p *prober) startSweep(now queue.Millis) {
	s, cooldown, recent := &p.sweep, p.health.Cooldown, p.health.succeededRecently(now)
	if s.outdated || recent && !s.exhaustive || !p.sweeping(now) && (recent || cooldown == minCooldown || cooldown == maxCooldown) {
		s.until, s.needsPlan = now.Add(sweepDuration), true
	}
}

// advanceSweep takes the next step of a sweep, if one is due. Its probes leave half of the calls to the regular ones.
func (p *prober) advanceSweep(ctx context.Context, now queue.Millis, calls int) {
	s := &p.sweep
	// Messages that are being released would be missing from the backlog.
	if !p.sweeping(now) || s.planning || p.settler.undoing > 0 || !p.foreign.counted() || unexpired(s.nextAt, now) {
		return
	}
	hasCapacity := len(p.jobs.all) < calls && p.jobs.swept() < max(1, calls/2) && p.rate.nextToken(now) == 0
	switch {
	case p.neighbors.claimable() && p.health.succeededRecently(now):
		if hasCapacity {
			s.nextAt = now.Add(exhaustiveInterval)
			p.claimer.claimNeighbors(ctx, 1)
		}
	case s.needsPlan:
		p.planSweep(ctx, now)
	case hasCapacity:
		s.nextAt = now.Add(sampleInterval)
		if s.exhaustive {
			s.nextAt = now.Add(exhaustiveInterval)
		}
		span := s.probes[0]
		s.probes = s.probes[1:]
		p.claimer.claimSpan(ctx, &consume.Selector{Within: &span, ExceptFailed: s.exhaustive}, 1, func([]logview.Delivery) {})
	}
}

// continuesSweep reports whether the cooldown goes on although a job's call has succeeded. Where good messages are
// scattered among bad ones, a return to full speed after each of them would interrupt the sweep just to fail again.
func (p *prober) continuesSweep(j *job, now queue.Millis) bool {
	return j.swept && p.sweeping(now) && p.sweep.exhaustive && p.amongBadMessages(now) && p.sweep.succeededInARow+1 < recoveryAfter
}

// planSweep reads the backlog in the background, and chooses the sweep's probes.
func (p *prober) planSweep(ctx context.Context, now queue.Millis) {
	s, consumer, m, sub, failures := &p.sweep, p.view.consumer, p.view.m, p.view.sub, p.health.Failures
	recent := p.health.succeededRecently(now)
	s.planning, s.needsPlan, s.outdated = true, false, false
	if !recent {
		*p.neighbors = neighborhood{}
	}
	p.tasks.spawn(func() func() {
		candidates, err := consumer.ProbeCandidates(ctx, m, sub)
		neverFailed := slices.DeleteFunc(slices.Clone(candidates), func(c consume.ProbeCandidate) bool { return c.Failed })
		exhaustive, n := recent && len(neverFailed) > 0 && failures < exhaustiveProbes, sampleSize(candidates, failures)
		if exhaustive {
			candidates, n = neverFailed, exhaustiveProbes-failures
		}
		probes := spread(candidates, n, failures)
		return func() {
			s.planning = false
			if err != nil {
				p.storeErrors.record(err) // the next regular probe starts another sweep
				s.outdated = true
			}
			if s.until != 0 {
				s.probes, s.exhaustive = probes, exhaustive
			}
		}
	})
}

// sampleSize returns how many probes a sample of the candidates has, after the given number of failed calls.
func sampleSize(candidates []consume.ProbeCandidate, failures int) int {
	messages, segments := 0, 0
	for i, c := range candidates {
		messages += c.Weight
		if i == 0 || c.Segment != candidates[i-1].Segment {
			segments++
		}
	}
	budget := max(initialProbes-failures, sustainedProbes)
	if failures >= longOutage {
		budget = longOutageProbes
	}
	return min(messages*segments/sampleSpacing, messages/minSampleSpacing, budget)
}

// spread chooses up to n different messages among the candidates, and returns for each the rest of its candidate. The
// positions are the multiples of the golden ratio from the given one on, modulo 1. However many of those are used, no
// gap between them is twice as long as the average, and a later call continues the sequence.
func spread(candidates []consume.ProbeCandidate, n, from int) []consume.Span {
	const goldenRatio = 0x9E3779B97F4A7C15 // its fractional part, in units of 2^-64
	ends, total, distinct := make([]int, len(candidates)), 0, 0
	for i, c := range candidates {
		total, distinct = total+c.Weight, distinct+c.Len()
		ends[i] = total
	}
	n = min(n, distinct)
	spans := make([]consume.Span, 0, n)
	type message struct{ candidate, index int }
	taken := make(map[message]bool, n)
	for k := from; len(spans) < n; k++ {
		position, _ := bits.Mul64(uint64(k)*goldenRatio, uint64(total))
		i := sort.SearchInts(ends, int(position)+1)
		m := message{i, min(int(position)-(ends[i]-candidates[i].Weight), candidates[i].Len()-1)}
		for taken[m] { // take the next one that is free
			m.index++
			if m.index == candidates[m.candidate].Len() {
				m = message{candidate: (m.candidate + 1) % len(candidates)}
			}
		}
		taken[m] = true
		span := candidates[m.candidate].Span
		span.Lo += queue.Offset(m.index)
		spans = append(spans, span)
	}
	return spans
}

// claimSpan starts a claim for a new job, which is delivered before the others, and passes its messages to claimed. The
// result says nothing about the rest of the backlog, so the estimate stays as it is.
func (c *claimer) claimSpan(ctx context.Context, selector *consume.Selector, size int, claimed func([]logview.Delivery)) {
	j := &job{swept: true}
	consumer, req := c.view.consumer, c.beginClaim(j, size)
	req.Selector, c.jobs.all = selector, slices.Insert(c.jobs.all, 0, j)
	c.tasks.spawn(func() func() {
		claimCtx, cancel := c.self.claimContext(ctx)
		defer cancel()
		// The acks go first, because the messages of the span may be waiting for them.
		var acked []error
		if len(req.Ack) > 0 {
			acked, _ = consumer.Ack(ctx, req.Topic, req.Subscription, req.Ack) // endClaim resends them after a failure
		}
		withoutAcks := req
		withoutAcks.Ack = nil
		got, err := consumer.Claim(claimCtx, withoutAcks)
		return func() {
			got.Acked = acked
			c.endClaim(ctx, j, req, got, err)
			claimed(got.Deliveries)
			c.addDeliveries(ctx, j, got.Deliveries)
			j.claiming = false
			if len(j.messages) == 0 {
				c.jobs.remove(j)
			}
		}
	})
}
