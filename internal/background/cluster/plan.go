package cluster

import (
	"cmp"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A topic enters the plan at plannedLoad requests per second, and leaves it after quietRounds below busyLoad. A round is one tick.
	plannedLoad = 20
	busyLoad    = 5
	quietRounds = 10
	// maxPlanned bounds the size of a plan.
	maxPlanned = 512
	// A topic moves when the reason has lasted for moveRounds, and then stays for cooldownRounds.
	moveRounds     = 3
	cooldownRounds = 15
	// A topic is spread when its owner has used spreadCPU for spreadRounds. It is gathered when one server would have needed less
	// than gatherCPU for gatherRounds.
	spreadCPU    = 0.8
	spreadRounds = 2
	gatherCPU    = 0.6
	gatherRounds = 15

	// spread takes the place of the owner of a spread topic.
	spread ownership.ServerID = ""
)

// plan is what the coordinator has decided. It is never modified, and never stored.
type plan struct {
	// Servers has the available servers, ordered by ID. Excluded has those that must not own topics.
	Servers  []ownership.ServerID `json:"servers,omitempty"`
	Excluded []ownership.ServerID `json:"excluded,omitempty"`
	// Topics has the owners of the busy topics.
	Topics map[queue.TopicID]ownership.ServerID `json:"topics,omitempty"`
}

func (p *plan) assignsTo(id ownership.ServerID) bool {
	return slices.Contains(slices.Collect(maps.Values(p.Topics)), id)
}

// prefers reports whether a segment belongs to a server's share of a spread topic. Each server has an equal arc of the ring of
// slots. It prefers the segments whose middle is in its arc, and the segment at the middle of its arc. So every segment has a
// server and every server has a segment, however the topic is split.
func (p *plan) prefers(id ownership.ServerID, seg *record.Segment) bool {
	if owner, planned := p.Topics[seg.Topic]; !planned || owner != spread {
		return false
	}
	arc, found := slices.BinarySearch(p.Servers, id)
	if !found {
		return false
	}
	arcMiddle := queue.Slot((2*arc + 1) * queue.Slots / (2 * len(p.Servers)))
	segmentMiddle := (int(seg.Range.Lo) + int(seg.Range.Hi)) / 2
	return segmentMiddle*len(p.Servers)/queue.Slots == arc || seg.Range.Contains(arcMiddle)
}

// updatePlan plans a round if this server is the coordinator. The caller must hold mu.
func (m *Member) updatePlan(coordinator ownership.ServerID, now time.Time) {
	others := m.peersWhere(func(p *peer) bool { return p.reporting(now) })
	if len(others) == 0 {
		m.plan = new(plan)
	}
	if len(others) == 0 || coordinator != m.id {
		m.planner = nil
		return
	}
	if m.planner == nil {
		m.planner = newPlanner(m.plan, m.deps.Logger)
	}
	reports, available := map[ownership.ServerID]*report{m.id: m.report()}, []ownership.ServerID{m.id}
	for _, p := range others {
		reports[p.server.ID] = new(p.report)
		if p.available() {
			available = append(available, p.server.ID)
		}
	}
	slices.Sort(available)
	next := m.planner.plan(reports, available)
	if !slices.Equal(next.Servers, m.plan.Servers) || !slices.Equal(next.Excluded, m.plan.Excluded) || !maps.Equal(next.Topics, m.plan.Topics) {
		m.plan = next
	}
}

// streak counts the consecutive rounds in which a condition has held.
type streak int

func (s streak) next(holds bool) streak {
	if holds {
		return s + 1
	}
	return 0
}

// planner makes the plans. A new coordinator needs only the last plan, because the rest of this state merely times the changes.
type planner struct {
	logger     *slog.Logger
	topics     map[queue.TopicID]*busyTopic
	imbalanced streak
	saturated  map[ownership.ServerID]streak

	// The fields below describe the current round. owned has the load of the topics of each possible owner.
	reports map[ownership.ServerID]*report
	owners  []ownership.ServerID
	owned   map[ownership.ServerID]int
}

// busyTopic is a topic in the plan.
type busyTopic struct {
	id    queue.TopicID
	owner ownership.ServerID
	load  int
	// spreadLoad is the load at which the topic was spread.
	spreadLoad int
	// cooldown is the number of rounds until the topic may move again.
	cooldown int
	// movedFrom is the owner before the last move for balance. pinned is set if the topic's clients have stayed there.
	movedFrom ownership.ServerID
	pinned    bool

	quiet, remote, fits streak
}

func newPlanner(last *plan, logger *slog.Logger) *planner {
	p := &planner{logger: logger, topics: make(map[queue.TopicID]*busyTopic)}
	for id, owner := range last.Topics {
		p.topics[id] = &busyTopic{id: id, owner: owner}
	}
	return p
}

// plan returns the plan of the next round.
func (p *planner) plan(reports map[ownership.ServerID]*report, available []ownership.ServerID) *plan {
	next := &plan{Servers: available, Topics: make(map[queue.TopicID]ownership.ServerID)}
	p.reports, p.owners, p.owned = reports, nil, make(map[ownership.ServerID]int)
	for _, id := range slices.Sorted(maps.Keys(reports)) {
		if p.avoidedByMost(id) {
			next.Excluded = append(next.Excluded, id)
		} else if slices.Contains(available, id) {
			p.owners = append(p.owners, id)
		}
	}
	if len(p.owners) == 0 {
		return next
	}
	topics := p.selectTopics()
	for _, t := range topics {
		if t.owner == spread {
			p.gather(t)
		} else {
			p.followClients(t)
		}
	}
	p.balance(topics)
	p.relieve(topics)
	for _, t := range topics {
		next.Topics[t.id] = t.owner
	}
	return next
}

// avoidedByMost reports whether most of the servers that have requests to forward avoid a server. A single complaint among
// several servers does not count, because the fault may lie with its sender.
func (p *planner) avoidedByMost(id ownership.ServerID) bool {
	var complaints, content int
	for _, r := range p.reports {
		switch {
		case slices.Contains(r.Avoids, id):
			complaints++
		case r.ID != id && r.Load > 0:
			content++
		}
	}
	return complaints > content && complaints >= min(2, len(p.reports)-1)
}

// selectTopics updates the busy topics and their loads, and returns them, the busiest first.
func (p *planner) selectTopics() (selected []*busyTopic) {
	loads := make(map[queue.TopicID]int)
	for id := range p.topics {
		loads[id] = 0
	}
	for _, r := range p.reports {
		for id, load := range r.Topics {
			loads[id] += load
		}
	}
	for _, id := range busiestFirst(loads) {
		t := p.topics[id]
		if t == nil {
			if loads[id] < plannedLoad || len(p.topics) >= maxPlanned {
				continue
			}
			t = &busyTopic{id: id, owner: rendezvous(id, p.owners)}
			p.topics[id] = t
		}
		t.load = loads[id]
		t.cooldown = max(0, t.cooldown-1)
		t.quiet = t.quiet.next(t.load < busyLoad)
		if t.quiet >= quietRounds {
			delete(p.topics, id)
			continue
		}
		if t.owner != spread && !slices.Contains(p.owners, t.owner) {
			t.owner = rendezvous(id, p.owners) // where the other servers have already turned
		}
		p.owned[t.owner] += t.load
		selected = append(selected, t)
	}
	return selected
}

func (p *planner) move(t *busyTopic, to ownership.ServerID) {
	delete(p.saturated, t.owner) // its CPU use has to be measured again
	p.owned[t.owner] -= t.load
	p.owned[to] += t.load
	t.owner = to
	t.cooldown = cooldownRounds
}

// lightest returns the possible owner with the least load.
func (p *planner) lightest() ownership.ServerID {
	return slices.MinFunc(p.owners, func(a, b ownership.ServerID) int { return cmp.Compare(p.owned[a], p.owned[b]) })
}

// followClients moves a topic to the server that receives nine tenths of its requests, which saves them the hop. SDKs follow the
// owner, so balance may still move such a topic. If its clients do not follow, the topic returns and stays.
func (p *planner) followClients(t *busyTopic) {
	i := slices.IndexFunc(p.owners, func(id ownership.ServerID) bool { return 10*p.reports[id].Topics[t.id] > 9*t.load })
	t.pinned = t.pinned && i >= 0
	t.remote = t.remote.next(i >= 0 && p.owners[i] != t.owner)
	if t.remote >= moveRounds && t.cooldown == 0 {
		t.pinned = t.movedFrom == p.owners[i]
		p.move(t, p.owners[i])
	}
}

// balance moves a few topics to the servers with the least load.
func (p *planner) balance(topics []*busyTopic) {
	p.imbalanced = p.imbalanced.next(p.bestMove(topics) != nil)
	if p.imbalanced < moveRounds {
		return
	}
	for range max(2, len(topics)/16) {
		if t := p.bestMove(topics); t != nil {
			t.movedFrom = t.owner
			p.move(t, p.lightest())
		}
	}
}

// bestMove returns the topic whose move to the lightest server evens out the loads most, or nil if none is worth moving. The gap
// between the two servers must exceed a fifth of the owner's load and 1.5 times the topic's, so that noise does not move the
// topic back.
func (p *planner) bestMove(topics []*busyTopic) (best *busyTopic) {
	to, bestGain := p.lightest(), 0
	if p.reports[to].CPU >= spreadCPU {
		return nil
	}
	for _, t := range topics {
		gap := p.owned[t.owner] - p.owned[to]
		if t.owner == spread || t.pinned || t.cooldown > 0 || t.load < busyLoad || 5*gap <= p.owned[t.owner] || 2*gap <= 3*t.load {
			continue
		}
		if gain := t.load * (gap - t.load); gain > bestGain {
			best, bestGain = t, gain
		}
	}
	return best
}

// relieve spreads the busiest topic of each owner that is nearly out of CPU and has no topic to pass on. A topic with less than a
// quarter of the server's load stays, because spreading it would burden the database and free little CPU time.
func (p *planner) relieve(topics []*busyTopic) {
	previous := p.saturated
	p.saturated = make(map[ownership.ServerID]streak)
	for _, id := range p.owners {
		p.saturated[id] = previous[id].next(p.reports[id].CPU >= spreadCPU)
		if p.saturated[id] < spreadRounds {
			continue
		}
		own := slices.DeleteFunc(slices.Clone(topics), func(t *busyTopic) bool { return t.owner != id })
		if len(own) == 0 || p.bestMove(own) != nil || 4*own[0].load < max(p.owned[id], p.reports[id].Load) {
			continue
		}
		t := own[0]
		p.logger.Info("a topic is spread over all servers, because its owner is nearly out of CPU", "topic_id", t.id, "server", id)
		t.spreadLoad = t.load
		t.fits = 0
		p.move(t, spread)
	}
}

// gather gives a spread topic an owner again once it fits. That is so if one server has room for the CPU time that all spend on the
// topic. An owner needs less than this sum, so it is also enough that the load has halved since the topic was spread.
func (p *planner) gather(t *busyTopic) {
	to := p.lightest()
	needed := p.reports[to].CPU
	if 2*t.load >= t.spreadLoad {
		for _, id := range slices.Sorted(maps.Keys(p.reports)) {
			if r := p.reports[id]; id != to {
				needed += r.CPU * float64(r.Topics[t.id]) / float64(max(1, r.Load))
			}
		}
	}
	t.fits = t.fits.next(needed < gatherCPU)
	if t.fits >= gatherRounds {
		p.logger.Info("a spread topic has one owner again", "topic_id", t.id, "server", to)
		p.move(t, to)
	}
}
