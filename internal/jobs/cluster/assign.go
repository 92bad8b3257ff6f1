package cluster

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// LeaseName is the lease of the server that assigns segments. It is held only while segments have or need an owner,
	// so it can be much shorter than the lease of the background jobs without costing an idle deployment anything.
	LeaseName = "ownership"
	leaseTTL  = 6 * time.Second

	// A segment gains an owner at contendedLoad requests per second, if busyLoad of them arrive at other servers than
	// its main user. It loses the owner after quietRounds below busyLoad. A round is one tick.
	contendedLoad = 20
	busyLoad      = 5
	quietRounds   = 10
	// maxAssignments bounds the size of the record.
	maxAssignments = 512
	// Segments move when an imbalance has lasted for imbalanceRounds, and then stay for cooldownRounds.
	imbalanceRounds = 3
	cooldownRounds  = 15
)

// lead assigns the segments if this server holds the lease or can acquire it.
func (m *Member) lead(ctx context.Context, state *registry) error {
	if !m.active {
		return m.job.Release(ctx)
	}
	if m.job.Held() == nil {
		acquired, err := m.job.Acquire(ctx)
		if !acquired {
			return err
		}
		m.planner = newPlanner()
	}
	held := m.job.Held()
	err := m.assign(state, m.planner, func(put meta.Op) error { return held.Commit(ctx, 0, put) })
	if _, outdated := meta.AsConditionFailed(err); err == nil || outdated {
		err = held.KeepAlive(ctx, 0)
	}
	if !held.Valid() {
		m.job.Abandon()
	}
	return err
}

// assign plans one round, and commits the assignments if they have changed.
func (m *Member) assign(state *registry, p *planner, commit func(meta.Op) error) error {
	next := p.plan(state.servers, state.assignments)
	if slices.Equal(next, state.assignments) {
		return nil
	}
	err := commit(meta.Put{Record: &record.Assignments{Segments: next}, If: state.unchanged, Version: meta.NewVersion(m.deps.IDs)})
	if err == nil {
		m.publishAssignments(next)
	}
	return err
}

// demand is the load of a segment on all servers.
type demand struct {
	record.Assignment
	// largest is the part of load that the segment's main user reports.
	load, largest int
}

func (d *demand) contended() bool { return d.load >= contendedLoad && d.load-d.largest >= busyLoad }

// demands returns the reported and the assigned segments, the busiest first, with their assigned or inherited owners.
func demands(servers []*record.Server, assignments ...record.Assignment) []*demand {
	bySegment := make(map[queue.SegmentID]*demand)
	for _, a := range assignments {
		bySegment[a.Segment] = &demand{Assignment: a}
	}
	for _, s := range servers {
		for _, report := range s.Busiest {
			d := bySegment[report.Segment]
			if d == nil {
				d = &demand{Assignment: record.Assignment{Topic: report.Topic, Segment: report.Segment}}
				bySegment[report.Segment] = d
			}
			d.Owner = cmp.Or(d.Owner, report.Inherited)
			d.load += report.Load
			d.largest = max(d.largest, report.Load)
		}
	}
	return slices.SortedFunc(maps.Values(bySegment), func(a, b *demand) int {
		return cmp.Or(cmp.Compare(b.load, a.load), cmp.Compare(a.Segment, b.Segment))
	})
}

func isActive(s *record.Server) bool { return s.Interval <= TickInterval && !s.Leaving }

func canOwn(s *record.Server) bool { return isActive(s) && s.Address != "" }

// ownerLoads has the load of the segments of each possible owner.
type ownerLoads map[ownership.ServerID]int

// possibleOwners returns the servers that can own segments, except those that most of their active peers cannot reach.
// A server that is alone needs no segments.
func possibleOwners(servers []*record.Server) ownerLoads {
	var enabled, active int
	complaints := make(map[ownership.ServerID]int)
	for _, s := range servers {
		if !s.Disabled && !s.Leaving {
			enabled++
		}
		if isActive(s) {
			active++
			for _, id := range s.Unreachable {
				complaints[id]++
			}
		}
	}
	owners := make(ownerLoads)
	for _, s := range servers {
		if enabled > 1 && canOwn(s) && 2*complaints[s.ID] <= active-1 {
			owners[s.ID] = 0
		}
	}
	return owners
}

func (o ownerLoads) lightest() ownership.ServerID {
	return slices.MinFunc(slices.Collect(maps.Keys(o)), func(a, b ownership.ServerID) int {
		return cmp.Or(cmp.Compare(o[a], o[b]), cmp.Compare(a, b))
	})
}

// planner decides the assignments. Its memory only delays changes, so a new lease holder can start without it.
type planner struct {
	round int
	// imbalanced counts the consecutive rounds that found a segment worth moving.
	imbalanced int
	// quiet counts the consecutive rounds in which an assigned segment was not busy.
	quiet map[queue.SegmentID]int
	// moved has the round of each move within the last cooldownRounds.
	moved map[queue.SegmentID]int
}

func newPlanner() *planner { return &planner{moved: make(map[queue.SegmentID]int)} }

// plan returns the assignments of the next round.
func (p *planner) plan(servers []*record.Server, current []record.Assignment) []record.Assignment {
	p.round++
	owners := possibleOwners(servers)
	if len(owners) == 0 {
		return nil
	}
	segments := p.selectSegments(servers, current)
	var unowned []*demand
	for _, d := range segments {
		if _, ok := owners[d.Owner]; ok {
			owners[d.Owner] += d.load
		} else {
			unowned = append(unowned, d)
		}
	}
	for _, d := range unowned {
		d.Owner = owners.lightest()
		owners[d.Owner] += d.load
	}
	p.balance(segments, owners)

	next := make([]record.Assignment, len(segments))
	for i, d := range segments {
		next[i] = d.Assignment
	}
	slices.SortFunc(next, func(a, b record.Assignment) int { return cmp.Compare(a.Segment, b.Segment) })
	return next
}

// selectSegments returns the segments that are to have an owner. A busy segment keeps its owner even if no other server
// uses it, because SDKs go straight to the owner.
func (p *planner) selectSegments(servers []*record.Server, current []record.Assignment) []*demand {
	assigned := ownersOf(current)
	quiet := make(map[queue.SegmentID]int)
	room := maxAssignments - len(current)
	var selected []*demand
	for _, d := range demands(servers, current...) {
		busy := d.load >= busyLoad
		switch {
		case assigned[d.Segment] != "":
			if !busy {
				quiet[d.Segment] = p.quiet[d.Segment] + 1
			}
			if quiet[d.Segment] < quietRounds {
				selected = append(selected, d)
			}
		case room > 0 && (d.contended() || busy && d.Owner != ""):
			room--
			selected = append(selected, d)
		}
	}
	p.quiet = quiet
	return selected
}

// balance moves a few segments to the servers with the least load.
func (p *planner) balance(segments []*demand, owners ownerLoads) {
	maps.DeleteFunc(p.moved, func(_ queue.SegmentID, round int) bool { return p.round-round >= cooldownRounds })
	p.imbalanced++
	maxMoves := max(2, len(segments)/16)
	for range maxMoves {
		to := owners.lightest()
		d := p.bestMove(segments, owners, to)
		if d == nil {
			p.imbalanced = 0
			return
		}
		if p.imbalanced < imbalanceRounds {
			return
		}
		owners[d.Owner] -= d.load
		owners[to] += d.load
		d.Owner = to
		p.moved[d.Segment] = p.round
	}
}

// bestMove returns the segment whose move to a server evens out the loads most, or nil if none is worth moving. The gap
// between the two servers must exceed a fifth of the owner's load and 1.5 times the segment's, so that noise does not
// move the segment back.
func (p *planner) bestMove(segments []*demand, owners ownerLoads, to ownership.ServerID) *demand {
	var best *demand
	bestGain := 0
	for _, d := range segments {
		gap := owners[d.Owner] - owners[to]
		if p.moved[d.Segment] != 0 || d.load < busyLoad || 5*gap <= owners[d.Owner] || 2*gap <= 3*d.load {
			continue
		}
		if gain := d.load * (gap - d.load); gain > bestGain {
			best, bestGain = d, gain
		}
	}
	return best
}
