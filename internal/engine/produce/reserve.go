package produce

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxParallelPuts bounds the records of dedup ids that one call puts at once.
const maxParallelPuts = 64

// producerPool lends the producer ids under which rounds commit. A head knows a producer's last commit only, so an id comes back
// only when the outcomes of its commits are put. New ids for all rounds would fill the heads.
type producerPool struct {
	mu   sync.Mutex // guards idle
	idle []record.Sequence
}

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

// round is one attempt to store the open messages of a deduplication, as a call of its own without a guard.
type round struct {
	call
	of       *deduplication
	number   int
	producer record.Sequence
	// records has one for each message that is to be stored.
	records map[int]*record.Dedup
}

func (d *deduplication) newRound(n int) (*round, error) {
	r := &round{call: *d.call, of: d, number: n, records: make(map[int]*record.Dedup)}
	r.guard, r.again, r.results = nil, false, slices.Clone(d.results)
	if n == 0 && d.guard == nil && !slices.Contains(d.open, false) {
		return r, nil
	}
	r.nonce, r.created, r.only = d.IDs.Nonce(), d.Clock.Millis(), d.open
	r.units, r.object, r.results = nil, nil, nil
	if err := d.plan(&r.call); err != nil {
		return nil, err
	}
	if len(r.results) != len(d.results) {
		return nil, &queue.Error{Op: "produce", Subject: d.topic.Name, Kind: queue.KindUnavailable, Message: "an upload changed during the call"}
	}
	for pos, open := range d.open {
		if err := r.results[pos].err; !open {
			r.results[pos].err = errLeftOut
		} else if err != nil {
			d.results[pos].err, d.open[pos] = err, false
		}
	}
	return r, nil
}

// store carries the round out. Messages that stay open without an error are for the next one.
func (r *round) store(ctx context.Context) error {
	now, later := r.destinations()
	if err := r.putBytes(ctx, now, later, false); err != nil {
		return err
	}
	if len(later) > 0 {
		if err := r.expectDelayed(ctx, later); err != nil {
			return err
		}
	}
	r.producer = r.producers.get(r.IDs)
	shares := r.shares(now)
	commits := r.describe(shares, later)
	if err := r.reserve(ctx); err != nil {
		for _, commit := range commits {
			if _, perr := r.putOutcome(ctx, commit.Outcome(r.topic.ID())); perr != nil {
				break // it only saves others a wait
			}
		}
		return unlessOvertaken(err)
	}
	r.of.unsettled = r.records
	defer r.Hub.Signal(r.topic.ID())
	for from := 0; from < len(later); from += maxEntriesPerWrite {
		if err := r.delay(ctx, later, from); err != nil {
			return unlessOvertaken(err)
		}
	}
	bySegment := inOrder(shares)
	noted := make([]bool, len(bySegment))
	err := inParallel(len(bySegment), maxParallel, func(i int) (err error) {
		noted[i], err = r.appendShares(ctx, bySegment[i])
		return err
	})
	if !slices.Contains(noted, false) {
		r.producers.put(r.producer)
	}
	if outdated(err) {
		return r.reroute(ctx)
	}
	return err
}

// unlessOvertaken is nil for the error of a write that another round may make good.
func unlessOvertaken(err error) error {
	if _, refused := meta.AsConditionFailed(err); refused || queue.Is(err, queue.KindOutcomeUnknown) {
		return nil
	}
	return err
}

// describe makes the records of the messages, and lists the commits that they name.
func (r *round) describe(shares []share, later []part) (commits []record.DedupCommit) {
	add := func(n int, commit record.DedupCommit) {
		commit.Producer = record.Sequence{ID: shareName(r.producer.ID, n), Number: r.producer.Number}
		commit.Created, commit.Until = r.created, max(r.created, r.of.created).Add(r.times.DedupWindow)
		commits = append(commits, commit)
	}
	note := func(entry queue.EntryID, parts ...part) {
		var index uint32
		for _, p := range parts {
			for _, rec := range p.records() {
				r.records[rec.pos] = &record.Dedup{
					Topic: r.topic.ID(), Hash: r.of.hashes[rec.pos], Commit: commits[len(commits)-1],
					Index: index, Entry: entry, Visible: r.results[rec.pos].visible, Expires: rec.expires,
				}
				index++
			}
		}
	}
	for _, sh := range shares {
		ref := sh.parts[0].ref()
		add(sh.number, record.DedupCommit{Segment: sh.segment.ID, Epoch: sh.segment.Epoch, FenceEpoch: r.topic.Topic.FenceEpoch, Ref: ref.ID, First: ref.First})
		note("", sh.parts...)
	}
	for n, p := range later {
		if n%maxEntriesPerWrite == 0 {
			add(n, record.DedupCommit{})
		}
		note(r.entryID(n), p)
	}
	return commits
}

// reserve puts the records. Single puts cost half as much as transactions, but racing calls may each get a part of the ids. So
// later rounds use transactions, in the order of the keys: then one call gets all.
func (r *round) reserve(ctx context.Context) error {
	var puts []meta.Op
	for pos, hash := range r.of.hashes {
		if record := r.records[pos]; record != nil && hash != "" {
			put := meta.Put{Record: record, If: meta.Absent(), Version: meta.NewVersion(r.IDs)}
			if version, ok := r.of.replaces[pos]; ok {
				put.If = meta.At(version)
			}
			puts = append(puts, put)
		}
	}
	if r.number == 0 {
		return inParallel(len(puts), maxParallelPuts, func(i int) error { return r.write(ctx, puts[i:i+1]) })
	}
	slices.SortFunc(puts, func(a, b meta.Op) int { return cmp.Compare(a.Target().PK, b.Target().PK) })
	for some := range slices.Chunk(puts, meta.MaxTransactOps) {
		if err := r.write(ctx, some); err != nil {
			return err
		}
	}
	return nil
}

// write makes conditional puts, all or none. It tries again, or a call with thousands of ids would hardly get through a store
// that fails now and then.
func (r *round) write(ctx context.Context, puts []meta.Op) (err error) {
	const tries = 5
	for n := range tries {
		if len(puts) == 1 {
			_, err = r.Meta.Apply(ctx, puts[0])
		} else {
			_, err = r.Meta.Transact(ctx, puts)
		}
		if refusal, refused := meta.AsConditionFailed(err); refused {
			if put, _ := puts[refusal.Index].(meta.Put); refusal.Current != nil && refusal.Current.Version == put.Version {
				return nil // an earlier try took effect
			}
			break
		}
		if !queue.Retryable(err) || roundBackoff.Wait(ctx, n, r.IDs.Jitter) != nil {
			break
		}
	}
	return err
}

// delay puts the next entries, and their outcome with them.
func (r *round) delay(ctx context.Context, later []part, from int) error {
	to := min(from+maxEntriesPerWrite, len(later))
	outcome := r.commitFor(later[from]).Outcome(r.topic.ID())
	outcome.Stored = true
	err := r.spread(ctx, func() error {
		_, err := r.Meta.Transact(ctx, append(r.entries(later, from, to), meta.Put{Record: outcome, If: meta.Absent(), Version: meta.NewVersion(r.IDs)}))
		return err
	})
	if err == nil {
		err = r.stillOpen(ctx)
	}
	if err == nil {
		r.settle(later[from:to], 0)
	}
	return err
}

// appendShares commits the shares of one segment, up to the first that is fenced. noted says that all have their outcomes.
func (r *round) appendShares(ctx context.Context, shares []share) (noted bool, _ error) {
	noted = true
	for _, sh := range shares {
		named := r.commitFor(sh.parts[0])
		commit, _ := r.commitOf(sh)
		commit.Producer = &named.Producer
		done, err := r.appendCommit(ctx, commit)
		if err != nil || done.Count == 0 {
			return false, err
		}
		r.settle(sh.parts, done.Offset)
		outcome := named.Outcome(r.topic.ID())
		outcome.Offset, outcome.Stored = done.Offset, true
		_, err = r.putOutcome(ctx, outcome)
		noted = noted && err == nil // without it the head tells
	}
	return noted, nil
}

func (r *round) commitFor(p part) record.DedupCommit { return r.records[p.records()[0].pos].Commit }

// settle answers for the messages of a commit that has succeeded.
func (r *round) settle(parts []part, offset queue.Offset) {
	r.report(parts)
	for _, p := range parts {
		for _, rec := range p.records() {
			r.of.settle(rec.pos, r.records[rec.pos], offset)
		}
	}
}
