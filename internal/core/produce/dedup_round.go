package produce

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxParallelReservations bounds the dedup records that one request writes at once.
	maxParallelReservations = 64
	// maxReserveAttempts bounds the attempts to write one dedup record, or one transaction of them.
	maxReserveAttempts = 5
)

// errNotInRound marks the messages that a round does not store. It never reaches a caller.
var errNotInRound = &queue.Error{Op: "produce", Kind: queue.KindInternal, Message: "the message is not part of this round"}

// dedupRound stores the pending messages of a request. It has a plan of its own, which is not idempotent: the dedup
// records are what protects its messages from retries.
type dedupRound struct {
	*attempt
	dedup  *deduplicator
	plan   *plan
	number int
	// producer is the sequence under which the round commits.
	producer record.Sequence
	// records has the dedup record of each message in the round, by position. Those without a hash are not written.
	records map[int]*record.Dedup
	// sharesNames says that the records also list the earlier messages with their IDs that are still waiting.
	sharesNames bool
	// refused says that throttling has ended the round, and that none of its failed commits can still take effect.
	refused bool
}

// newRound plans the n-th round.
func (d *deduplicator) newRound(ctx context.Context, n int) (*dedupRound, error) {
	round := &dedupRound{attempt: d.attempt, dedup: d, number: n, records: make(map[int]*record.Dedup), sharesNames: d.sharesNames()}
	whole := d.plan
	if n == 0 && !whole.idempotent && !slices.Contains(d.pending, false) {
		// All messages are to be stored, so they need not be encoded again.
		round.plan = &plan{
			planParams: whole.planParams, batches: whole.batches, object: whole.object, immediate: whole.immediate, delayed: whole.delayed,
			results: slices.Clone(whole.results), hasDelays: whole.hasDelays, hasFixedTimes: whole.hasFixedTimes, hasDedupIDs: true,
		}
		return round, nil
	}

	p, err := buildPlan(ctx, d.attempt, planParams{nonce: d.IDs.Nonce(), created: d.Clock.Millis(), times: whole.times}, d.pending)
	if err != nil {
		return nil, err
	}
	if len(p.results) != len(whole.results) {
		return nil, &queue.Error{Op: "produce", Subject: d.topic.Name, Kind: queue.KindUnavailable, Message: "an upload changed during the request"}
	}
	for pos, pending := range d.pending {
		if err := p.results[pos].err; !pending {
			p.results[pos].err = errNotInRound
		} else if err != nil {
			whole.results[pos].err, d.pending[pos] = err, false
		}
	}
	p.immediate, p.delayed = p.splitByDestination()
	p.hasDelays, p.hasDedupIDs = p.hasDelays || whole.hasDelays, true
	if whole.idempotent {
		reuseObjectReferences(p, whole)
	}
	round.plan = p
	return round, nil
}

// reuseObjectReferences gives an uploaded body the same ref ID, and so the same object reference, in every round of every attempt.
// The reference of a round that stored nothing would otherwise keep the upload after its message is dropped.
//
// A batch file keeps the round's ID. Several rounds may each store a part of it, and a reference counts the messages of only one.
func reuseObjectReferences(round, whole *plan) {
	for _, b := range round.batches {
		if b.uploaded && b.ref.Kind == record.RefPayload {
			b.ref.ID = whole.refID(b.messages[0].pos)
		}
	}
}

// run stores the bodies, reserves the ids and commits the messages. If it returns nil and messages are still pending,
// they are for the next round.
func (r *dedupRound) run(ctx context.Context) error {
	// On DynamoDB a transaction costs twice as much, and conflicts with concurrent writes of its head.
	if r.TuneForDynamoDB || len(r.plan.delayed) > 0 || len(r.plan.immediate) != 1 {
		return r.runInSteps(ctx)
	}
	b := &Prepared{
		attempt: r.attempt, plan: r.plan, round: r, nextOffsets: r.dedup.nextOffsets, seenFrom: make(map[queue.SegmentID]*queue.Offset),
	}
	if b.Ops() > meta.MaxTransactOps {
		return r.runInSteps(ctx)
	}
	return r.runInTransaction(ctx, b)
}

// runInTransaction commits the round as the batch b. Its guards are the reservations and the producer's sequence.
func (r *dedupRound) runInTransaction(ctx context.Context, b *Prepared) error {
	setOwnerCounts(r.plan)
	if err := retainUploads(ctx, r.attempt, r.plan); err != nil {
		return err
	}
	if err := b.store(ctx); err != nil {
		return err
	}
	t := &transaction{Service: r.Service, batches: []*Prepared{b}}
	t.borrowProducer()
	var err error
	retry := r.newRetry()
	for range retry.Attempts(ctx) {
		_, err = t.commit(ctx)
		if !queue.Is(err, queue.KindUnavailable) {
			break
		}
	}
	switch {
	case err == nil:
		for pos, rec := range r.records {
			r.dedup.setStored(pos, rec, b.appendedAt[rec.Commit.Segment])
		}
	case queue.Is(err, queue.KindOutcomeUnknown):
		r.dedup.inDoubt = r.records
	case queue.Is(err, queue.KindTooLarge) && b.Ops() > meta.MaxTransactOps:
		return nil // a split has added segments, so the next round runs in steps
	}
	return ignoreIfRecoverable(withoutBlame(err))
}

// runInSteps writes the reservations, the messages and the outcomes one after another.
func (r *dedupRound) runInSteps(ctx context.Context) error {
	payload, err := storeBodies(ctx, r.attempt, r.plan, false)
	if err != nil {
		return err
	}
	if len(r.plan.delayed) > 0 {
		if err := r.delayedWriter().announce(ctx); err != nil {
			return err
		}
	}

	r.producer = r.dedupProducers.get(r.IDs)
	writes := route(r.topic, r.plan.immediate)
	commits := r.buildRecords(writes)
	if err := r.reserve(ctx); err != nil {
		// Mark the commits as aborted. This only saves other requests a wait, so a failure does not matter.
		for _, commit := range commits {
			if _, putErr := r.dedup.putOutcome(ctx, commit.Outcome(r.topic.ID())); putErr != nil {
				break
			}
		}
		return ignoreIfRecoverable(err)
	}

	r.dedup.inDoubt = r.records
	ctx, flush := longpoll.DeferSignals(ctx)
	defer flush()
	for from := 0; from < len(r.plan.delayed); from += maxEntriesPerWrite {
		if err := r.putDelayed(ctx, from); err != nil {
			return ignoreIfRecoverable(err)
		}
	}
	bySegment := groupBySegment(writes)
	recorded := make([]bool, len(bySegment))
	errs := make([]error, len(bySegment))
	err = inParallel(len(bySegment), maxParallel, func(i int) error {
		recorded[i], errs[i] = r.appendToSegment(ctx, bySegment[i], payload)
		return errs[i]
	})
	r.refused = err != nil && !slices.ContainsFunc(errs, func(err error) bool { return err != nil && !isOverload(err) })
	if !slices.Contains(recorded, false) {
		r.dedupProducers.put(r.producer)
	}
	if isStaleMap(err) {
		return r.refreshTopic(ctx)
	}
	return err
}

func (r *dedupRound) delayedWriter() delayedWriter { return delayedWriter{r.attempt, r.plan} }

// ignoreIfRecoverable returns nil for a lost race or an unknown outcome, which the next round resolves.
func ignoreIfRecoverable(err error) error {
	if _, failed := meta.AsConditionFailed(err); failed || queue.Is(err, queue.KindOutcomeUnknown) {
		return nil
	}
	return err
}

// buildRecords fills in r.records and returns the commits that they name: one for each segment write, and one for each
// transaction of delayed entries.
func (r *dedupRound) buildRecords(writes []segmentWrite) (commits []record.DedupCommit) {
	latest := r.plan.created
	for pos := range r.dedup.hashes {
		latest = max(latest, r.dedup.source(pos).at) // it may come from a clock that is ahead
	}
	addCommit := func(n int, commit record.DedupCommit) {
		commit.Producer = record.Sequence{ID: writeName(r.producer.ID, n), Number: r.producer.Number}
		commit.Created = r.plan.created
		commit.Until = latest.Add(r.plan.times.DedupWindow)
		commits = append(commits, commit)
	}
	addRecords := func(entry queue.EntryID, parts ...part) {
		var index uint32
		for _, p := range parts {
			for _, m := range p.messages() {
				r.records[m.pos] = &record.Dedup{
					Topic: r.topic.ID(), Hash: r.dedup.hashes[m.pos], Commit: commits[len(commits)-1],
					Index: index, Entry: entry, Visible: r.plan.results[m.pos].visible, Expires: m.expires,
					RequestID: r.dedup.source(m.pos).requestID,
				}
				if at := r.dedup.published(m.pos); at != 0 {
					r.records[m.pos].SetPublished(at)
				}
				index++
			}
		}
	}
	for _, w := range writes {
		ref := w.parts[0].ref()
		addCommit(w.number, record.DedupCommit{
			Segment: w.segment.ID, Epoch: w.segment.Epoch, FenceEpoch: r.topic.Topic.FenceEpoch, Ref: ref.ID, First: ref.First,
		})
		addRecords("", w.parts...)
	}
	var nonce record.RefID
	if r.dedup.plan.idempotent {
		nonce = r.dedup.plan.nonce // lets a cancellation leave a receipt for the retries (see findCancelled)
	}
	for n, p := range r.plan.delayed {
		if n%maxEntriesPerWrite == 0 {
			addCommit(n, record.DedupCommit{Ref: nonce})
		}
		addRecords(r.delayedWriter().entryID(n), p)
	}
	return commits
}

// reserve writes the dedup records. The first round uses single puts, which cost half as much as transactions, although
// racing requests may then each win some of the ids. Later rounds use transactions in key order, so that one request
// wins all.
func (r *dedupRound) reserve(ctx context.Context) error {
	puts, archive := r.reservations()
	// Without the archive, a late forward at worst stores a duplicate, which is no reason to fail this request.
	_ = inParallel(len(archive), maxParallelReservations, func(i int) error {
		_, err := r.Meta.Apply(ctx, archive[i])
		return err
	})
	if r.number == 0 {
		return inParallel(len(puts), maxParallelReservations, func(i int) error { return r.commitWithRetries(ctx, puts[i:i+1]) })
	}
	slices.SortFunc(puts, func(a, b meta.Op) int { return cmp.Compare(a.Target().PK, b.Target().PK) })
	for chunk := range slices.Chunk(puts, meta.MaxTransactOps) {
		if err := r.commitWithRetries(ctx, chunk); err != nil {
			return err
		}
	}
	return nil
}

// reservations returns the conditional puts of the dedup records, and the puts that archive earlier windows of their IDs.
func (r *dedupRound) reservations() (puts, archive []meta.Op) {
	var hashes []string
	positions := make(map[string][]int)
	for pos, hash := range r.dedup.hashes {
		if r.records[pos] == nil || hash == "" {
			continue
		}
		if positions[hash] == nil {
			hashes = append(hashes, hash)
		}
		positions[hash] = append(positions[hash], pos)
	}
	for _, hash := range hashes {
		put, earlier := r.reservationsOf(hash, positions[hash])
		puts = append(puts, put)
		archive = append(archive, earlier...)
	}
	return puts, archive
}

// commitWithRetries commits puts and retries transient failures. Without that, a request with thousands of ids would
// rarely get through a store that fails now and then.
func (r *dedupRound) commitWithRetries(ctx context.Context, puts []meta.Op) (err error) {
	retry := r.newRetry()
	for range retry.Attempts(ctx) {
		err = meta.Commit(ctx, r.Meta, puts...)
		if _, failed := meta.AsConditionFailed(err); failed || !queue.Retryable(err) {
			break
		}
	}
	return err
}

// putDelayed writes one transaction of delayed entries, beginning at from, together with its outcome.
func (r *dedupRound) putDelayed(ctx context.Context, from int) error {
	w, to := r.delayedWriter(), min(from+maxEntriesPerWrite, len(r.plan.delayed))
	outcome := r.storedOutcome(r.commitOf(r.plan.delayed[from]), 0)
	ops := append(w.newEntries(from, to), meta.Put{Record: outcome, If: meta.Absent(), Version: meta.NewVersion(r.IDs)})
	_, err := r.Meta.Transact(ctx, ops)
	r.refused = isOverload(err)
	if err == nil {
		err = r.recheckAdmission(ctx)
	}
	if err == nil {
		r.setStored(r.plan.delayed[from:to], 0)
	}
	return err
}

// appendToSegment makes the writes to one segment, and stops at the first that another request has aborted. It reports
// whether the outcomes of all of them are recorded.
func (r *dedupRound) appendToSegment(ctx context.Context, writes []segmentWrite, payload *record.Payload) (recorded bool, _ error) {
	a := appender{attempt: r.attempt, plan: r.plan, payload: payload}
	recorded = true
	for i, w := range writes {
		commit := r.commitOf(w.parts[0])
		done, err := r.Log.Append(ctx, a.newCommit(w, &commit.Producer))
		a.Catalog.ObserveCommit(ctx, a.topic, done.Head)
		if queue.Is(err, queue.KindThrottled) {
			return r.recordNotStored(ctx, writes[i:]) && recorded, err
		}
		if err != nil || done.Count == 0 {
			return false, err
		}
		r.setStored(w.parts, done.Offset)
		if _, err := r.dedup.putOutcome(ctx, r.storedOutcome(commit, done.Offset)); err != nil {
			recorded = false // other requests can still learn the outcome from the head
		}
	}
	return recorded, nil
}

// recordNotStored records the outcomes of writes that are known not to take effect, and reports whether it could. They then need no
// sequence barrier, which would be one more write to a head that is overloaded already.
func (r *dedupRound) recordNotStored(ctx context.Context, writes []segmentWrite) bool {
	for _, w := range writes {
		if _, err := r.dedup.putOutcome(ctx, r.commitOf(w.parts[0]).Outcome(r.topic.ID())); err != nil {
			return false
		}
	}
	return true
}

// storedOutcome returns the outcome of a successful commit, which begins at offset.
func (r *dedupRound) storedOutcome(commit record.DedupCommit, offset queue.Offset) *record.DedupOutcome {
	outcome := commit.Outcome(r.topic.ID())
	outcome.Offset, outcome.Stored = offset, true
	return outcome
}

// commitOf returns the commit that stores p.
func (r *dedupRound) commitOf(p part) record.DedupCommit {
	return r.records[p.messages()[0].pos].Commit
}

// setStored sets the results of the messages of a successful commit, which begins at offset.
func (r *dedupRound) setStored(parts []part, offset queue.Offset) {
	r.countProduced(parts)
	for _, p := range parts {
		for _, m := range p.messages() {
			r.dedup.setStored(m.pos, r.records[m.pos], offset)
		}
	}
}

// producerPool lends out the producer ids under which rounds commit. A new id for each round would fill the heads. A
// head only remembers a producer's last commit, so an id may be returned only when the outcomes of its commits are
// recorded.
type producerPool struct {
	mu   sync.Mutex // guards idle
	idle []record.Sequence
}

// get returns the next sequence of an idle producer, or the first of a new one.
func (p *producerPool) get(ids *queue.IDs) record.Sequence {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == 0 {
		return record.Sequence{ID: ids.ID(), Number: 1}
	}
	last := p.idle[len(p.idle)-1]
	p.idle = p.idle[:len(p.idle)-1]
	return record.Sequence{ID: last.ID, Number: last.Number + 1}
}

func (p *producerPool) put(s record.Sequence) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, s)
}

func (r *dedupRound) newRetry() backoff.Retry {
	return backoff.Retry{Limit: maxReserveAttempts, Delay: dedupBackoff, Jitter: r.IDs.Jitter, WaitAfterLast: true}
}
