package produce

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxGroupPayloadBytes is the size up to which a group of small requests is kept in the metadata store, where each of
// them would have been. A put to the object store would delay them all.
const maxGroupPayloadBytes = 128 << 10

// commit stores the group's object and appends it with one head update for each segment. It records the ID or error of
// each message in its request's plan, or adds the message to the request's remaining parts. An error means that nothing
// was appended.
func (g *group) commit(ctx context.Context) error {
	writes := route(g.topic, g.plan.immediate)
	rolls := runningRolls(g.attempt, g.plan.immediate)
	payload, err := g.storeBodies(ctx, len(writes), len(rolls) > 0)
	if err != nil {
		return err
	}
	cacheBatches(g.attempt, g.plan)
	awaitRolls(ctx, rolls)

	if len(writes) > 1 {
		var flush func()
		ctx, flush = longpoll.DeferSignals(ctx)
		defer flush()
	}
	if len(writes) > 1 && g.GroupPayload.inOneTransaction(len(writes)) {
		g.appendTogether(ctx, writes, payload)
	} else {
		g.appendInParallel(ctx, writes, payload)
	}

	// A member can have messages in several segments. The appends therefore only mark single messages, and the member's
	// list is built here, where it needs no lock.
	for _, o := range g.origins {
		if m := o.member; o.returned {
			m.remaining = append(m.remaining, part{m.plan.batches[0], o.index, 1})
		}
	}
	for _, m := range g.members {
		m.remaining = m.plan.mergeAdjacent(m.remaining)
	}
	return nil
}

// storeBodies stores the group's object, or returns it as a payload for the appends to write.
func (g *group) storeBodies(ctx context.Context, segments int, rolling bool) (unwritten *record.Payload, _ error) {
	setOwnerCounts(g.plan)
	compress(g.attempt, g.plan, g.fitsPayload())
	if !g.fitsPayload() {
		return nil, putObject(ctx, g.attempt, g.plan)
	}
	payload := newPayload(g.attempt, g.plan)
	if !rolling && g.GroupPayload.withAppends(segments) {
		return payload, nil
	}
	return nil, putPayload(ctx, g.attempt, payload)
}

// fitsPayload reports whether the group's object goes into a payload record. With a commit interval, anything above
// queue.InlinePayloadBytes goes to the object store, which is cheaper.
func (g *group) fitsPayload() bool {
	n := len(g.plan.object)
	return n <= queue.InlinePayloadBytes || n <= maxGroupPayloadBytes && g.CommitInterval == 0 && g.allSmall()
}

// share is consecutive messages of a group that come from one member. A member with a producer has at most one share in
// each segment.
type share struct {
	part
	member *member
}

// appendInParallel updates each segment's head with a write of its own.
func (g *group) appendInParallel(ctx context.Context, writes []segmentWrite, payload *record.Payload) {
	parallel.ForAtMost(maxParallel, len(writes), func(i int) { g.newSegmentAppend(writes[i], payload).run(ctx) })
}

// appendTogether updates the heads in one transaction. A segment that needs further updates makes them alone.
func (g *group) appendTogether(ctx context.Context, writes []segmentWrite, payload *record.Payload) {
	appends := make([]*segmentAppend, len(writes))
	commits := make([]segment.Commit, len(writes))
	for i, w := range writes {
		appends[i] = g.newSegmentAppend(w, payload)
		commits[i] = appends[i].nextCommit()
	}
	g.Log.AppendEach(ctx, commits, func(i int, done segment.Committed, err error) {
		appends[i].recordResult(ctx, done, err)
		appends[i].run(ctx)
	})
}

// segmentAppend commits the group's messages for one segment. That takes one head update, unless the segment has more
// producers than an update can check, or some of them are retries. The update is then repeated without those.
type segmentAppend struct {
	*group
	segment *record.Segment
	// payload is nil once the bodies are stored.
	payload *record.Payload
	// pending are the shares without a result. The latest commit has the first inCommit of them.
	pending  []share
	inCommit int
}

func (g *group) newSegmentAppend(w segmentWrite, payload *record.Payload) *segmentAppend {
	return &segmentAppend{group: g, segment: w.segment, payload: payload, pending: g.sharesOf(w.parts)}
}

func (a *segmentAppend) run(ctx context.Context) {
	for len(a.pending) > 0 {
		done, err := a.Log.Append(ctx, a.nextCommit())
		a.recordResult(ctx, done, err)
	}
}

func (a *segmentAppend) nextCommit() (commit segment.Commit) {
	commit, a.inCommit = a.newCommit(a.segment, a.pending, a.payload)
	if record.CountOf(commit.Refs) == uint64(len(a.origins)) { // the whole group
		commit.FirstAttempt = a.Handoff
	}
	return commit
}

// recordResult passes the result of the latest commit to the members, and removes the shares that it settles.
func (a *segmentAppend) recordResult(ctx context.Context, done segment.Committed, err error) {
	a.Catalog.ObserveCommit(ctx, a.topic, done.Head)
	sent, rest := a.pending[:a.inCommit], a.pending[a.inCommit:]
	switch {
	case isStaleMap(err):
		a.returnToMembers(a.pending...)
		rest = nil
	case err != nil:
		// As in a lone request, a member's later writes to the segment fail too. Other members get their own attempt.
		failed := make(map[*member]bool)
		for _, s := range sent {
			failed[s.member] = true
		}
		a.eachOrigin(a.pending, func(o *origin) {
			if failed[o.member] {
				o.result().err = err
			}
		})
		rest = slices.DeleteFunc(rest, func(s share) bool { return failed[s.member] })
	case len(done.RepeatedMembers) > 0:
		rest = slices.DeleteFunc(a.pending, func(s share) bool {
			repeated := s.member.producer != nil && slices.Contains(done.RepeatedMembers, s.member.producer.ID)
			if repeated {
				a.returnToMembers(s)
			}
			return repeated
		})
	default:
		id := queue.MessageID{Segment: a.segment.ID, Offset: done.Offset}
		a.eachOrigin(sent, func(o *origin) {
			o.result().setAppended(id, done.At)
			id.Offset++
		})
		if a.Produced != nil {
			a.Produced(a.topic.ID(), done.Count)
		}
		for _, s := range sent {
			a.addToBacklog(s.part)
		}
		a.payload = nil
	}
	a.pending = rest
}

// sharesOf cuts parts wherever the member changes.
func (g *group) sharesOf(parts []part) []share {
	shares := make([]share, 0, len(g.members))
	for _, p := range parts {
		for i, message := range p.messages() {
			if m := g.origins[message.pos].member; i == 0 || shares[len(shares)-1].member != m {
				shares = append(shares, share{part{p.batch, p.first + i, 0}, m})
			}
			shares[len(shares)-1].count++
		}
	}
	return shares
}

// newCommit returns the commit for as many of the shares as fit into one head update, and their number. Adjacent shares
// become one ref.
func (g *group) newCommit(seg *record.Segment, shares []share, payload *record.Payload) (_ segment.Commit, n int) {
	w := segmentWrite{segment: seg}
	var members []record.Member
	messages := 0
	for _, s := range shares {
		last := len(w.parts) - 1
		adjacent := last >= 0 && w.parts[last].batch == s.batch && w.parts[last].first+w.parts[last].count == s.first
		if !adjacent && len(w.parts) == queue.MaxCommitRefs || s.member.producer != nil && len(members) == record.MaxAppendMembers {
			break
		}
		if adjacent {
			w.parts[last].count += s.count
		} else {
			w.parts = append(w.parts, s.part)
		}
		if s.member.producer != nil {
			members = append(members, record.Member{Sequence: *s.member.producer, First: uint32(messages), Count: uint32(s.count)})
		}
		messages += s.count
		n++
	}
	commit := appender{attempt: g.attempt, plan: g.plan, payload: payload}.newCommit(w, nil)
	commit.Members = members
	return commit, n
}

// returnToMembers leaves messages to their requests. The orphan sweep later releases their unused copies in the group's
// object.
func (g *group) returnToMembers(shares ...share) {
	g.eachOrigin(shares, func(o *origin) { o.returned = true })
}

func (g *group) eachOrigin(shares []share, f func(*origin)) {
	for _, s := range shares {
		for _, message := range s.messages() {
			f(&g.origins[message.pos])
		}
	}
}

// PayloadWrite says which write stores the payload record of a group commit.
type PayloadWrite int

const (
	// PayloadWithEachAppend sends the payload with every append, and the first one stores it. That saves a sync.
	PayloadWithEachAppend PayloadWrite = iota
	// PayloadInOneTransaction writes the payload and all appends in one transaction, for a remote store whose cost follows the
	// number of commits. A group with more segments than a transaction holds stores the payload first.
	PayloadInOneTransaction
	// PayloadBeforeAppends always stores the payload first. On DynamoDB it is a request of its own either way, which each
	// append and each retry would repeat.
	PayloadBeforeAppends
)

func (w PayloadWrite) withAppends(segments int) bool {
	return w == PayloadWithEachAppend || w.inOneTransaction(segments)
}

func (w PayloadWrite) inOneTransaction(segments int) bool {
	return w == PayloadInOneTransaction && segments < meta.MaxTransactOps
}
