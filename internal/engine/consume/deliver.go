package consume

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A payload that cannot be read is tried again after firstBadPause, doubled with each delivery up to lastBadPause.
	firstBadPause = time.Second
	lastBadPause  = time.Minute
	// reasonUnreadable is the reason in a dead letter whose payload is gone or damaged.
	reasonUnreadable = "payload_unreadable"
)

// fetched is the outcome for one run of a lease.
type fetched struct {
	lease *lease
	run   *run
	out   []Delivery
	// bad can never be read.
	bad []record.OffsetRange
	// withheld could be read, and waits for an earlier message of its key that could not.
	withheld []record.OffsetRange
	// err says why the run could not be read this time.
	err error
	// inline: the run is read even if the claim is by reference.
	inline bool
}

// deliver reads what the call has claimed. It gives back what cannot be read: the delivery counts if the payload
// is gone or damaged, and does not if the store failed. If ctx has ended everything goes back.
func (s *Service) deliver(ctx context.Context, c *call) ([]Delivery, error) {
	var all []*fetched
	for i := range c.leases {
		for j := range c.leases[i].runs {
			all = append(all, &fetched{lease: &c.leases[i], run: &c.leases[i].runs[j]})
		}
	}
	s.confine(ctx, c, all)
	err := s.fetchAll(ctx, all, c.byReference)
	if ctx.Err() != nil {
		err = canceled(ctx, "claim")
	}
	if err != nil {
		s.undo(ctx, c.leases)
		return nil, err
	}
	if c.sub.OrderedByKey() {
		withhold(all)
	}
	var out []Delivery
	var failure error
	for _, f := range all {
		for _, d := range f.out {
			d.Segment, d.Claim, d.Attempt = f.lease.seg.ID, f.lease.claim.ID, f.lease.claim.Attempt
			d.ClaimExpires = f.lease.claim.Parts[0].Expires
			d.FirstDelivered, d.ClaimedFrom = f.lease.claim.FirstDelivered, f.lease.seg
			out = append(out, d)
		}
		failure = cmp.Or(failure, f.err)
	}
	s.giveUnreadBack(ctx, c, all)
	if len(out) > 0 {
		failure = nil
	}
	if c.sub.OrderedByKey() {
		sortByOffset(out)
	}
	if c.byGroup() {
		out = sortByGroup(out, c.leases)
	}
	return out, failure
}

// fetchAll fetches several runs at a time, but those of one batch one after another: after the first the batch is
// cached. An error means that there is no memory for them (Reserve).
func (s *Service) fetchAll(ctx context.Context, all []*fetched, byReference bool) error {
	if err := s.reserve(ctx, all, byReference); err != nil {
		return err
	}
	type place struct {
		object string
		pos    int64
	}
	var batches [][]*fetched
	index := make(map[place]int)
	for _, f := range all {
		at := place{f.run.loc.Ref.Object, f.run.loc.Ref.Pos}
		i, ok := index[at]
		if !ok {
			i = len(batches)
			index[at] = i
			batches = append(batches, nil)
		}
		batches[i] = append(batches[i], f)
	}
	if !byReference && len(batches) > 1 {
		refs := make([]*record.Ref, len(batches))
		for i := range batches {
			refs[i] = batches[i][0].run.loc.Ref
		}
		s.Log.Prefetch(ctx, refs)
	}
	signed := &signer{s: s, expires: s.Clock().Add(queue.PresignTTL), done: make(map[string]*blob.Request)}
	each(len(batches), func(i int) {
		defer s.awaitCache(ctx, batches[i][0].run.loc.Ref)()
		for _, f := range batches[i] {
			if f.err == nil {
				f.out, f.bad, f.err = s.fetch(ctx, f.run, byReference && !f.inline, signed)
			}
		}
	})
	return nil
}

// each calls f for 0..n-1, several at a time. Each worker starts the next, so calls that never wait need hardly any.
func each(n int, f func(int)) {
	if n == 1 {
		f(0)
		return
	}
	var wg sync.WaitGroup
	var taken atomic.Int64
	var work func(others int)
	work = func(others int) {
		i := int(taken.Add(1)) - 1
		if others > 0 && i+1 < n {
			wg.Go(func() { work(others - 1) })
		}
		for ; i < n; i = int(taken.Add(1)) - 1 {
			f(i)
		}
	}
	work(workers - 1)
	wg.Wait()
}

// fetch makes deliveries of a run: one, unless damaged records split it.
func (s *Service) fetch(ctx context.Context, r *run, byReference bool, signed *signer) (out []Delivery, bad []record.OffsetRange, err error) {
	if ctx.Err() != nil {
		return nil, nil, canceled(ctx, "read payload")
	}
	once := func() {
		// A payload in the metadata store has no object that a URL could point to.
		if !r.loc.Ref.Inline && (byReference || r.bytes > s.MaxInlineBytes) {
			out, err = s.refer(ctx, r, signed)
		} else {
			out, bad, err = s.read(ctx, r)
		}
	}
	if once(); queue.Is(err, queue.KindNotFound) { // a compactor has moved the object's messages, or it is lost
		now, moved, failed := s.Log.Relocate(ctx, r.loc)
		if failed != nil {
			return nil, nil, failed
		}
		if moved {
			r.loc = now
			once()
		}
	}
	if unreadable(err) {
		s.Logger.LogAttrs(ctx, slog.LevelError, "payload cannot be read",
			slog.String("segment", string(r.seg)), slog.Uint64("offset", uint64(r.Lo)),
			slog.Int("count", r.Len()), slog.String("object", r.loc.Ref.Object), slog.Any("error", err))
		return nil, []record.OffsetRange{r.OffsetRange}, nil
	}
	if err == nil && r.unfiltered {
		return nil, []record.OffsetRange{r.OffsetRange}, nil
	}
	return out, bad, err
}

// signer presigns each object once per call. Safe for concurrent use.
type signer struct {
	s       *Service
	expires time.Time
	mu      sync.Mutex // guards done
	done    map[string]*blob.Request
}

func (g *signer) get(ctx context.Context, object string) (*blob.Request, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if req := g.done[object]; req != nil {
		return req, nil
	}
	req, err := g.s.Presigner.PresignGet(ctx, object, g.expires)
	if err != nil {
		return nil, err
	}
	g.done[object] = &req
	return &req, nil
}

// refer makes a delivery by reference.
func (s *Service) refer(ctx context.Context, r *run, signed *signer) ([]Delivery, error) {
	d := Delivery{Offset: r.Lo, Count: r.Len(), Ref: r.loc.Ref, First: r.first()}
	var err error
	if r.loc.Ref.Kind == record.RefBatch {
		var idx *batch.Index
		if idx, d.Index, err = s.Log.Index(ctx, r.loc.Ref); err != nil {
			return nil, err
		}
		if int(r.first())+r.Len() > idx.Count() {
			return nil, outside(r)
		}
	}
	if d.Presigned, err = signed.get(ctx, r.loc.Ref.Object); err != nil {
		return nil, err
	}
	d.PresignedExpires = d.Presigned.Expires(signed.expires)
	return []Delivery{d}, nil
}

func outside(r *run) error {
	return &queue.Error{Op: "read batch", Subject: r.loc.Ref.Object, Kind: queue.KindCorrupt, Message: "the ref's run is not in its batch"}
}

// read makes deliveries with data. Every body is checked here, as a consumer would stop decoding at a damaged one and
// miss those after it.
func (s *Service) read(ctx context.Context, r *run) (out []Delivery, bad []record.OffsetRange, err error) {
	data, base, err := s.Log.Data(ctx, r.loc.Ref, r.first(), r.count())
	if err != nil {
		if !queue.Is(err, queue.KindCorrupt) || r.Len() == 1 {
			return nil, nil, err
		}
		if _, _, ierr := s.Log.Index(ctx, r.loc.Ref); ierr != nil {
			return nil, nil, ierr
		}
		return s.readHalves(ctx, r)
	}
	d := Delivery{Offset: r.Lo, Count: r.Len(), Ref: r.loc.Ref, First: base, Data: data}
	if r.loc.Ref.Kind == record.RefPayload {
		return []Delivery{d}, nil, nil
	}
	return s.check(ctx, r, d)
}

// readHalves reads a run whose bytes were fetched as a whole and are damaged somewhere.
func (s *Service) readHalves(ctx context.Context, r *run) (out []Delivery, bad []record.OffsetRange, err error) {
	mid := r.Lo + (r.Hi-r.Lo)/2
	for _, part := range []record.OffsetRange{{Lo: r.Lo, Hi: mid}, {Lo: mid, Hi: r.Hi}} {
		half := run{seg: r.seg, loc: r.loc, OffsetRange: part}
		o, b, err := s.read(ctx, &half)
		if unreadable(err) {
			b, err = []record.OffsetRange{part}, nil
		}
		if err != nil {
			return nil, nil, err
		}
		out, bad = append(out, o...), append(bad, b...)
	}
	return out, bad, nil
}

// check reads all bodies of d and parts it at those that are damaged.
func (s *Service) check(ctx context.Context, r *run, d Delivery) (out []Delivery, bad []record.OffsetRange, err error) {
	index, err := s.Log.ParsedIndex(d.Ref, d.Data)
	if err != nil {
		return nil, nil, err
	}
	rd, err := index.Open(d.Data)
	if err != nil {
		return nil, nil, err
	}
	d.Opened = index
	if int(d.First)+d.Count > rd.Index().Count() {
		return nil, nil, outside(r)
	}
	var rec batch.Record
	from := 0
	for i := 0; i < d.Count; i++ {
		if i == from { // at the start, and after a damaged record
			if err := rd.Seek(int(d.First)+i, d.Count-i); err != nil {
				return nil, nil, err
			}
		}
		if rd.Next(&rec) {
			continue
		}
		out = d.part(out, from, i)
		bad = appendRange(bad, record.OffsetRange{Lo: d.Offset + queue.Offset(i), Hi: d.Offset + queue.Offset(i) + 1})
		s.Logger.LogAttrs(ctx, slog.LevelError, "message body is damaged",
			slog.Uint64("offset", uint64(d.Offset)+uint64(i)), slog.String("object", d.Ref.Object), slog.Any("error", rd.Err()))
		from = i + 1
	}
	return d.part(out, from, d.Count), bad, nil
}

// part appends the messages [from, to) of d, if there are any.
func (d *Delivery) part(out []Delivery, from, to int) []Delivery {
	if from >= to {
		return out
	}
	p := *d
	p.Offset += queue.Offset(from)
	p.First += uint32(from)
	p.Count = to - from
	return append(out, p)
}

// giveUnreadBack gives back what could not be delivered, with one update per claim.
func (s *Service) giveUnreadBack(ctx context.Context, c *call, all []*fetched) {
	for _, f := range all {
		l := f.lease
		for _, r := range f.bad {
			wait := min(firstBadPause<<min(l.claim.Attempt-1, 10), lastBadPause)
			l.unread = append(l.unread, record.Retry{
				OffsetRange: r, Attempts: l.claim.Attempt, NotBefore: c.now.Add(wait), Reason: reasonUnreadable, FirstDelivered: l.claim.FirstDelivered,
			})
			c.wakeAt(c.now.Add(wait))
		}
		if f.err != nil {
			f.withheld = append(f.withheld, f.run.OffsetRange)
		}
		for _, r := range f.withheld {
			back := l.back
			back.OffsetRange = r
			l.unread = append(l.unread, back)
		}
	}
	each(len(c.leases), func(i int) {
		if l := &c.leases[i]; len(l.unread) > 0 {
			s.release(ctx, l, l.unread)
		}
	})
}

// undo ends claims whose caller gets no answer: their messages become as they were before, and the delivery does not count.
func (s *Service) undo(ctx context.Context, leases []lease) {
	each(len(leases), func(i int) {
		l := &leases[i]
		var retries []record.Retry
		for _, p := range l.claim.Parts {
			back := l.back
			back.OffsetRange = p.OffsetRange
			retries = append(retries, back)
		}
		s.release(ctx, l, retries)
		s.Hub.Signal(l.seg.Topic)
	})
}

// release gives some messages of a claim back, also if ctx has ended. If it fails the claim expires, later and
// counted, so the failure is only logged.
func (s *Service) release(ctx context.Context, l *lease, retries []record.Retry) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	g := &group{m: l.m, sub: l.sub, seg: l.seg, claim: l.claim.ID}
	for _, r := range retries {
		g.ranges = append(g.ranges, r.OffsetRange)
	}
	g.ranges = union(g.ranges)
	_, _, err := s.actOn(ctx, g, func(ctx context.Context, g *group) (*record.Cursor, []record.OffsetRange, error) {
		u := g.update()
		u.Release = retries
		before, _, err := s.apply(ctx, g.sub, u, 1) // perhaps due at once
		return before, heldBy(before, g.claim), err
	})
	if err != nil {
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "claimed messages could not be given back",
			slog.String("segment", string(l.seg.ID)), slog.Any("error", err))
	}
}
