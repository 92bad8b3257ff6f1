package boltmeta

import (
	"runtime"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxBatch and maxBatchBytes limit the size of a commit, and therefore its duration.
	maxBatch      = 4096
	maxBatchBytes = 16 << 20
	// gatherRounds limits how often the committer yields to callers that are about to enqueue.
	gatherRounds = 16
)

// batch is the state of one group commit.
type batch struct {
	store   *Store
	tx      *bolt.Tx // only read until the checkpoint, so batches that go to the WAL share it
	buckets buckets
	overlay overlay
	tails   record.Tails
	changes []staged // of the request being evaluated
	ops     int
	grew    bool // includes a request that grows the file
	// deleted estimates the size of the records that the batch deletes.
	deleted int
}

func (s *Store) newBatch() *batch {
	return &batch{store: s, tails: make(record.Tails), overlay: overlay{slots: make(map[meta.Key]*slot)}}
}

// clear resets the batch for the next requests.
func (b *batch) clear() {
	b.endRead()
	b.store.arena.reset()
	b.overlay.reset()
	clear(b.tails)
	b.ops, b.grew, b.deleted = 0, false, 0
}

// run is the committer goroutine.
func (s *Store) run() {
	defer close(s.stopped)
	var ticks <-chan time.Time
	if s.opts.SweepEvery > 0 {
		t := time.NewTicker(s.opts.SweepEvery)
		defer t.Stop()
		ticks = t.C
	}
	b := s.newBatch()
	var requests []*request
	var probe <-chan time.Time
	for {
		if probe == nil && s.needsProbe() {
			probe = time.After(s.opts.ProbeEvery)
		}
		select {
		case <-s.queue.wake:
		case <-s.flushed():
			s.completeFlush(b)
			continue
		case <-probe:
			probe = nil
			if s.needsProbe() {
				_ = s.checkpointNow(b) // Ready reports the result
			}
			continue
		case <-ticks:
			s.completeFlush(b)
			s.sweep(b)
			if s.recentCommits < s.opts.WALAfter {
				_ = s.endWAL(b) // retried at the next tick
			}
			s.recentCommits = 0
			s.dropMappedPages()
			continue
		case task := <-s.tasks:
			task(b)
			continue
		}
		s.gather()
		var ended bool
		requests, ended = s.queue.take(maxBatch, requests)
		s.repairKeysIfRequested(b)
		for rest := requests; len(rest) > 0; {
			rest = rest[s.process(b, rest):]
		}
		clear(requests)
		if ended {
			s.completeFlush(b)
			s.closeWAL()    // or abandon would keep the transaction, for which Close would wait forever
			_ = s.endWAL(b) // on failure, the next start replays the WAL
			_ = b.abandon()
			return
		}
	}
}

// onCommitter runs task between two batches, and returns its error.
func (s *Store) onCommitter(task func(*batch) error) error {
	done := make(chan error, 1)
	select {
	case s.tasks <- func(b *batch) { done <- task(b) }:
		return <-done
	case <-s.stopped:
		return errClosed()
	}
}

// gather yields to the callers that the last commit woke, for as long as they enqueue more requests. Otherwise the
// first of them would get a commit to itself, and the others would wait for the next one.
func (s *Store) gather() {
	n := s.queue.len()
	for range gatherRounds {
		runtime.Gosched()
		now := s.queue.len()
		if now == n {
			return
		}
		n = now
	}
}

// process commits as many of the requests as fit into one batch, completes them, and returns their number.
func (s *Store) process(b *batch, requests []*request) int {
	n, changed, err := b.evaluateAll(requests)
	switch {
	case err != nil:
		n = len(requests) // none was evaluated
	case !changed:
		err = b.abandon()
	default:
		err = s.commitBatch(b)
		if queue.Is(err, queue.KindFull) {
			s.retryOnFullDisk(b, requests[:n], err)
			err = nil // each request has its own result now
		}
	}
	s.startFlushIfDue(b)
	for _, r := range requests[:n] {
		if err != nil {
			// This also replaces a failed condition, which may rest on an earlier request of the batch that is not
			// stored.
			r.take()
			r.results, r.err = nil, err
		}
		if r.err != nil {
			s.stats.refused.Add(1)
		}
		close(r.done)
	}
	b.clear()
	return n
}

// retryOnFullDisk gives each request of a batch that did not fit on the disk its own result. Messages must stay
// consumable, so it retries the requests that do not grow the file.
func (s *Store) retryOnFullDisk(b *batch, requests []*request, full error) {
	var rest []*request
	for _, r := range requests {
		if r.state.Load() != taken {
			continue
		}
		r.results, r.err = nil, full
		if !r.grows() {
			rest = append(rest, r)
		}
	}
	if b.grew && len(rest) > 0 { // without growth, the same batch would only fail again
		full = s.retry(b, rest)
	}
	if len(rest) < 2 || !queue.Is(full, queue.KindFull) {
		return
	}
	// Together the requests rewrite more pages than the headroom has. Alone, each reuses what the previous one has freed.
	s.onlyGrowthPaused = true // the failure has paused all commits, which would reject these too
	for i := range rest {
		_ = s.retry(b, rest[i:i+1]) // the request has the error
	}
}

// retry evaluates and commits requests again. If the commit fails, they all get the error that retry returns.
func (s *Store) retry(b *batch, requests []*request) error {
	b.clear()
	_, err := b.begin()
	if err == nil {
		for _, r := range requests {
			r.err = nil
			b.evaluate(r)
		}
		if len(b.overlay.slots) == 0 {
			err = b.abandon()
		} else {
			err = s.commitBatch(b)
		}
	}
	if err != nil {
		for _, r := range requests {
			r.results, r.err = nil, err
		}
	}
	return err
}

// evaluateAll begins a transaction and evaluates requests until the batch is full. On error, no request was evaluated.
func (b *batch) evaluateAll(requests []*request) (n int, changed bool, err error) {
	growthErr, err := b.begin()
	if err != nil {
		return 0, false, err
	}
	for n < len(requests) && b.store.arena.size() < maxBatchBytes {
		r := requests[n]
		wanted := r.take()
		switch {
		case !wanted: // its caller has canceled it
		case growthErr != nil && r.grows():
			r.err = growthErr
		default:
			b.evaluate(r)
		}
		n++
	}
	return n, len(b.overlay.slots) > 0, nil
}

// begin begins a transaction, unless commits are paused. See Store.writable for growthErr.
func (b *batch) begin() (growthErr, err error) {
	if growthErr, err = b.store.writable(); err != nil || b.tx != nil {
		return growthErr, err
	}
	_, err = guarded("begin commit", func() error {
		var err error
		writable := b.store.flush == nil // a flush holds bbolt's only write transaction
		if b.tx, err = b.store.db.Begin(writable); err != nil {
			return err
		}
		b.buckets, err = bucketsOf(b.tx, b.store.durable.recent)
		b.buckets.store = b.store
		return err
	})
	if err != nil {
		return nil, b.handleFailure(err)
	}
	return growthErr, nil
}

// evaluate computes the effects of a request without writing them. They enter the overlay only if all ops succeed.
func (b *batch) evaluate(r *request) {
	b.changes = b.changes[:0]
	r.results = make([]meta.Result, len(r.ops))
	for i, op := range r.ops {
		var res meta.Result
		_, err := guarded(op.Name(), func() error {
			var err error
			res, err = b.evaluateOp(op)
			return err
		})
		if err != nil {
			r.results, r.err = nil, driver.WithIndex(err, i)
			return
		}
		r.results[i] = res
	}
	b.overlay.add(append([]staged(nil), b.changes...))
	b.ops += len(r.ops)
	b.grew = b.grew || r.grows()
}

func (b *batch) evaluateOp(op meta.Op) (meta.Result, error) {
	key := op.Target()
	cur, base, err := b.find(key)
	if err != nil {
		if cur, err = driver.PlaceholderFor(op, err); err != nil {
			return meta.Result{}, err
		}
	}
	arena := &b.store.arena
	effect, err := driver.Evaluate(op, cur, arena.tail(), b.tails)
	if err != nil {
		return meta.Result{}, err
	}
	arena.keep(len(effect.Frame))
	if a, ok := op.(record.Append); ok && a.Payload != nil {
		if err := b.stagePayload(a.Payload); err != nil {
			return meta.Result{}, err
		}
	}
	if effect.Changed && effect.Item == nil {
		b.countDeletion(key, cur)
	}
	if effect.Changed {
		b.changes = append(b.changes, staged{key, slot{item: effect.Item, frame: effect.Frame, base: base}})
	}
	return effect.Result, nil
}

func (b *batch) countDeletion(key meta.Key, item *meta.Item) {
	b.deleted += elementSize + len(key.PK) + len(key.SK)
	if item != nil {
		b.deleted += item.Size
	}
}

// stagePayload stages the payload, unless one with its ID already exists.
func (b *batch) stagePayload(p *record.Payload) error {
	key := p.Key()
	if sl := b.overlay.slots[key]; sl != nil && sl.item != nil || sl == nil && b.buckets.get(key) != nil {
		return nil
	}
	arena := &b.store.arena
	buf := arena.tail()
	item := &meta.Item{Record: p}
	frame, err := record.Encode(buf, item)
	if err != nil {
		return err
	}
	n := len(frame) - len(buf)
	arena.keep(n)
	item.Size = n
	b.changes = append(b.changes, staged{key, slot{item: item, frame: frame[len(buf):]}})
	return nil
}

// find returns a record as this batch sees it, searching the overlay, the cache and the file. base is the stored
// version of the record, if that version expires.
func (b *batch) find(key meta.Key) (cur, base *meta.Item, err error) {
	if sl := b.overlay.slots[key]; sl != nil {
		return sl.item, sl.base, nil
	}
	hot := cacheable(key)
	if hot {
		if item, _, ok := b.store.cache.get(key); ok {
			return &item, nil, nil
		}
	}
	data := b.buckets.get(key)
	if data == nil {
		return nil, nil, b.buckets.confirmAbsent(key)
	}
	item, err := record.Decode(key, data)
	if err != nil {
		return nil, nil, err
	}
	if driver.Expiry(&item) != 0 {
		base = &item
	}
	return &item, base, nil
}

// commitBatch writes the overlay, commits it and publishes it. After any error but KindOutcomeUnknown, nothing of the
// batch took effect.
func (s *Store) commitBatch(b *batch) error {
	changes := b.overlay.changes()
	err := s.persist(b, changes)
	s.report(changes, err)
	if err != nil {
		return err
	}
	if b.deleted > 0 {
		s.reclaimer.release(int64(b.deleted))
	}
	s.stats.commits.Add(1)
	s.stats.ops.Add(uint64(b.ops))
	for _, c := range changes {
		s.stats.recordBytes.Add(uint64(len(c.value)))
	}
	return nil
}
