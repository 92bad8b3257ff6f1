package produce

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A transaction that includes its outcome is conditional on the offsets of its heads, so concurrent ones would fail each
// other. The requests for a topic therefore take turns, and those that have waited together are merged into one request,
// which shares the reads as well as the commit.

// dedupGroupKey is what requests must have in common to be merged.
type dedupGroupKey struct {
	topic        queue.TopicID
	version      meta.Version
	times        record.MessageTimes
	fencingToken string
	since        queue.Millis
	bothScopes   bool
}

// dedupMember is a request that is waiting for its turn.
type dedupMember struct {
	*deduplicator
	// messages has the request's messages by position, including rejected ones.
	messages []Message
	// The group sets one of these: served if all messages have a result, or returned if the request must run alone.
	served, returned bool
}

func newDedupGroups(d *Deps) keylock.Group[dedupGroupKey, *dedupMember] {
	return keylock.NewGroup[dedupGroupKey](groupOptions[*dedupMember](d))
}

// runInGroup completes the request together with concurrent ones. If it returns false, it has stored nothing, and the
// request must run alone.
func (d *deduplicator) runInGroup(ctx context.Context) bool {
	m := &dedupMember{deduplicator: d, messages: d.mergeableMessages()}
	if m.messages == nil {
		return false
	}
	key := dedupGroupKey{d.topic.ID(), d.topic.Version, d.plan.times, d.req.fencingToken, d.req.dedupSince, d.req.dedupBothScopes}
	switch err := d.dedupGroups.Do(ctx, key, m, serveDedupGroup); {
	case err != nil:
		d.finish(meta.Canceled(ctx, "produce"))
	case !m.served && !m.returned: // the group has panicked on another goroutine, perhaps after its commit
		d.finish(errGroupUnfinished(d.topic.Name))
	}
	return !m.returned
}

// mergeableMessages returns the request's messages, or nil if it cannot join a group.
func (d *deduplicator) mergeableMessages() []Message {
	p := d.plan
	switch {
	case d.TuneForDynamoDB, d.NoGroupCommit, d.admissionErr() != nil:
		return nil
	case len(p.delayed) > 0, len(d.req.references) > 0, len(p.object) > maxMemberBytes, !d.hasRoomFor(len(p.results)):
		return nil
	case p.created > d.Clock.Millis().Add(queue.ClockSlack): // this time would extend the windows of the whole group
		return nil
	case len(d.req.messages) > 0:
		return d.req.messages
	}
	if header, err := batch.ParseHeader(d.req.batch); err != nil || header.Codec != batch.CodecNone {
		return nil // a compressed batch would grow
	}
	messages, err := decodeMessages(d.req.batch)
	if err != nil {
		return nil
	}
	return messages
}

// hasRoomFor reports whether a transaction can hold a dedup record for each message, an append and an outcome for each
// segment, the payload and the claim of a long poll.
func (d *deduplicator) hasRoomFor(messages int) bool {
	return messages+2*min(messages, len(d.topic.Open))+2 <= meta.MaxTransactOps
}

// serveDedupGroup runs on the goroutine of the first member, while the others wait.
//
// A group that needs several transactions runs them in parallel, and writes their outcomes afterwards. In sequence they
// would limit the topic to a hundred messages for each round trip.
func serveDedupGroup(ctx context.Context, members []*dedupMember) {
	// The context of several members has no deadline, because one caller that leaves must not cancel the others.
	ctx, cancel := context.WithTimeout(ctx, queue.CommitTimeout)
	defer cancel()

	var chunks [][]*dedupMember
	messages := 0
	for _, m := range members {
		if m.Clock.Millis() > m.deadline {
			m.finish(errTookTooLong(m.topic.Name))
			m.served = true
			continue
		}
		messages += len(m.messages)
		if last := len(chunks) - 1; last >= 0 && m.hasRoomFor(messages) && !slices.ContainsFunc(chunks[last], m.conflictsWith) {
			chunks[last] = append(chunks[last], m)
		} else {
			chunks = append(chunks, []*dedupMember{m})
			messages = len(m.messages)
		}
	}
	parallel.For(len(chunks), func(i int) { runMerged(ctx, chunks[i], len(chunks) == 1) })
}

// conflictsWith reports whether m has an ID of an earlier member, but cannot share that member's result. An idempotent
// request may be a retry, for which the same record has another meaning: it may be its own, or of a window that has
// ended for the other request.
func (m *dedupMember) conflictsWith(earlier *dedupMember) bool {
	return (m.plan.idempotent || earlier.plan.idempotent) && slices.ContainsFunc(m.hashes, func(hash string) bool {
		_, shared := earlier.firstWith[hash]
		return shared && hash != ""
	})
}

// runMerged runs members as one request, and passes its results on to them.
func runMerged(ctx context.Context, members []*dedupMember, predictOffsets bool) {
	merged, err := mergeRequests(ctx, members)
	if err == nil {
		merged.predictOffsets = predictOffsets
		err = merged.runRounds(ctx)
	}
	if _, damaged := meta.AsDamaged(err); merged == nil || damaged && !merged.started {
		for _, m := range members {
			m.returned = true // the error must fail only the requests that it concerns
		}
		return
	}
	merged.finish(err)

	results := merged.plan.results
	for _, m := range members {
		for pos := range m.messages {
			if own := &m.plan.results[pos]; own.err == nil {
				results[pos].warnings = own.warnings
				*own = results[pos]
			}
		}
		results = results[len(m.messages):]
		if merged.foundStored.Load() {
			m.foundStored.Store(true)
		}
		m.served = true
	}
}

// mergeRequests plans the members' messages as one request, in the order of their arrival.
func mergeRequests(ctx context.Context, members []*dedupMember) (*deduplicator, error) {
	first := members[0]
	if len(members) == 1 && !first.plan.idempotent {
		return newDeduplicator(first.attempt, first.plan, first.hashes), nil
	}
	now := first.Clock.Millis()
	req := request{
		topic: first.req.topic, fencingToken: first.req.fencingToken,
		dedupSince: first.req.dedupSince, dedupBothScopes: first.req.dedupBothScopes,
	}
	var hashes []string
	var sources []dedupSource
	allSmall := true
	for _, m := range members {
		req.messages = append(req.messages, m.messages...)
		hashes = append(hashes, m.hashes...)
		allSmall = allSmall && len(m.plan.object) <= queue.InlinePayloadBytes
		source := dedupSource{now, m.requestID()}
		if m.plan.idempotent {
			source.at = m.plan.created
		}
		for pos := range m.messages {
			req.entryErrors = append(req.entryErrors, m.plan.results[pos].err)
			sources = append(sources, source)
		}
	}
	if allSmall && first.CommitInterval == 0 { // as in group.fitsPayload
		req.maxPayloadBytes = maxGroupPayloadBytes
	}

	a := &attempt{Service: first.Service, req: req, topic: first.topic, deadline: now.Add(queue.CommitTimeout)}
	p, err := buildPlan(ctx, a, planParams{nonce: a.IDs.Nonce(), created: now, times: first.plan.times}, nil)
	if err != nil {
		return nil, err
	}
	merged := newDeduplicator(a, p, hashes)
	merged.sources = sources
	return merged, nil
}
