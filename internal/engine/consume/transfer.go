package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// MaxTransfer bounds the messages that one Transfer moves.
	MaxTransfer = maxLetters
	// maxOffered bounds those that it looks at, and the leaves that it looks for.
	maxOffered = 256
)

// TransferRequest asks to move messages that a subscription could claim to other topics.
type TransferRequest struct {
	Topic        *topics.Map
	Subscription *record.Subscription
	Segment      *record.Segment
	// Range is where to look, and Limit how many to move at most: 1 to MaxTransfer.
	Range record.OffsetRange
	Limit int
	// Indexed says that Route needs keys or the producers' headers, for which indexes are read.
	Indexed bool
	// Route is called in the order of offsets. A message with the zero Destination stays, and no delivery of it is counted.
	Route func(context.Context, *TransferCandidate) (Destination, error)
}

// TransferCandidate is a message that a Transfer could move.
type TransferCandidate struct {
	Visible queue.Millis
	// Labels are the headers of its ref, among them those of a dead letter.
	Labels batch.Headers
	// Key and Headers, which include Labels, are set if the request is Indexed and the message is not Unreadable.
	Key        []byte
	Headers    batch.Headers
	Unreadable bool

	transfer *Transfer
	letter   *letter
}

// HeadersAt returns the headers that the message would have at a destination, as the filters there would see them. It reads the
// index of the message's batch; readable is false if that is gone or damaged.
func (o *TransferCandidate) HeadersAt(ctx context.Context, to Destination) (_ batch.Headers, readable bool, _ error) {
	t, moved := o.transfer, *o.letter
	recs, err := t.view.records(ctx, moved.loc, record.OffsetRange{Lo: moved.off, Hi: moved.off + 1})
	if recs == nil {
		return nil, false, err
	}
	moved.redriven, moved.addressee = true, to.Subscription
	labels := moved.labels(source{m: t.req.Topic, sub: t.req.Subscription, seg: t.req.Segment}, t.view.now)
	return recs[0].headers.Merge(labels.Map()), true, nil
}

// Destination is where a message goes: a topic other than its own, and the only subscription that gets it there, or "" for all.
type Destination struct {
	Topic        *topics.Map
	Subscription string
}

// Transfer is one transaction that appends messages to other topics and ends them in one record of their cursor. It needs no claim,
// so nothing is left to expire if its process stops.
type Transfer struct {
	// Next is where the following one begins; End says that the range has no more.
	Next queue.Offset
	End  bool
	// Moved are the messages that it moves, Busy those that it passes because they are in flight or wait for a retry.
	Moved, Busy int

	s    *Service
	req  TransferRequest
	view *view
	// cur is the record that update changes.
	cur     *record.Cursor
	update  record.ClaimUpdate
	parcels []*parcel
	offered int
	full    bool
}

// parcel is the messages for one topic.
type parcel struct {
	to      *topics.Map
	letters []letter
}

// PlanTransfer selects the first messages of a range. Errors: Route's; the stores'.
func (s *Service) PlanTransfer(ctx context.Context, req TransferRequest) (*Transfer, error) {
	t := &Transfer{s: s, req: req, view: s.view(req.Topic, req.Segment, s.Clock.Millis()).as(req.Subscription.Name)}
	if err := t.open(ctx); err != nil {
		return nil, err
	}
	end := min(req.Range.Hi, t.view.head.Next)
	t.Next = max(req.Range.Lo, t.view.start, req.Subscription.StartOffset(req.Segment, t.view.head))
	upTo, err := t.locate(ctx, end)
	if err == nil {
		err = t.walk(ctx, upTo)
	}
	t.End = t.Next >= end
	return t, err
}

// open reads the head and the cursor's first record. It splits that as a claim would, since the messages that stay make it grow.
func (t *Transfer) open(ctx context.Context) (err error) {
	sub, seg := t.req.Subscription, t.req.Segment
	if t.cur, err = t.s.cursor(ctx, record.CursorKey(sub.ID, seg.ID)); err != nil {
		return err
	}
	if err := t.view.load(ctx); err != nil {
		return err
	}
	if t.cur == nil {
		t.cur = newCursor(sub, seg, t.view.head)
		t.update.Create = t.cur
		return nil
	}
	c := &call{s: t.s, m: t.req.Topic, sub: sub, now: t.view.now}
	for range 2 { // once moves fewer keys than a transfer may leave
		if t.cur, err = t.s.splitFirst(ctx, c, &candidate{seg: seg, cur: t.cur, view: t.view}); err != nil {
			return err
		}
	}
	return nil
}

// locate moves Next over what is done, and sets cur to the record that has all unfinished messages from there up to upTo.
func (t *Transfer) locate(ctx context.Context, end queue.Offset) (upTo queue.Offset, _ error) {
	g := &group{m: t.req.Topic, sub: t.req.Subscription, seg: t.req.Segment}
	leaves := t.cur.Leaves.End
	for looks := 0; t.Next < min(end, leaves); looks++ {
		if !t.cur.IsDone(t.Next) {
			return unfinishedUpTo(t.cur, t.Next, end), nil
		}
		if looks == maxOffered {
			return t.Next, nil
		}
		leaf, window, err := t.s.leafWith(ctx, g, record.OffsetRange{Lo: t.Next, Hi: leaves}, leaves)
		switch {
		case err != nil:
			return 0, err
		case leaf != nil && leaf.Chain() == "":
			t.cur = leaf
			return min(window[0].Hi, end), nil
		case leaf != nil && !leaf.IsDone(t.Next):
			t.cur = leaf
			return unfinishedUpTo(leaf, t.Next, min(leaf.LeafRange().Hi, end)), nil
		}
		t.Next = window[0].Hi
	}
	return end, nil
}

// unfinishedUpTo is the first offset after from that a record has as done, or end. Another key's leaf may have that one.
func unfinishedUpTo(cur *record.Cursor, from, end queue.Offset) queue.Offset {
	return without([]record.OffsetRange{{Lo: from, Hi: end}}, cur.Done)[0].Hi
}

// walk offers what cur has from Next up to an offset, until the transaction is full.
func (t *Transfer) walk(ctx context.Context, upTo queue.Offset) error {
	type stretch struct {
		record.OffsetRange
		of *selection
	}
	cur, u, from := t.cur, &t.update, t.Next
	u.Subscription, u.Segment, u.Leaf, u.From, u.To = cur.Subscription, cur.Segment, cur.Leaf, cur.Next, cur.Next
	fresh := &selection{}
	all, selections := []stretch{{record.OffsetRange{Lo: cur.Next, Hi: upTo}, fresh}}, []*selection{fresh}
	idle := doneIn(cur)
	list, _ := dueOf(t.req.Subscription, cur, t.view.now)
	for i := range list {
		one := &selection{due: &list[i]}
		selections, idle = append(selections, one), append(idle, list[i].ranges...)
		for _, r := range list[i].ranges {
			all = append(all, stretch{r, one})
		}
	}
	slices.SortFunc(all, func(a, b stretch) int { return cmp.Compare(a.Lo, b.Lo) })
	for _, one := range all {
		if r := (record.OffsetRange{Lo: max(one.Lo, from), Hi: min(one.Hi, upTo)}); r.Lo < r.Hi && !t.full {
			if err := t.through(ctx, one.of, r); err != nil {
				return err
			}
		}
	}
	if !t.full {
		t.Next = max(from, upTo)
	}
	t.Busy = sum(without([]record.OffsetRange{{Lo: from, Hi: min(t.Next, cur.Next)}}, union(idle)))
	if t.req.Subscription.TracksKeys() && t.offered > 0 && t.Next > cur.Next {
		fresh.next = t.Next // a split reads the keys of all that stayed, so they must not come all at once
	}
	for _, one := range selections {
		if len(one.runs)+len(one.gone) > 0 || one.next > 0 {
			one.apply(u)
		}
	}
	u.AddRetries, u.Done = joinRetries(u.AddRetries), union(u.Done)
	return nil
}

// through offers the messages of r, and moves Next behind the last one that it has dealt with.
func (t *Transfer) through(ctx context.Context, of *selection, r record.OffsetRange) (err error) {
	found := &selection{limit: maxOffered - t.offered}
	k := newScan(t.view, t.view.now, limits{messages: found.limit})
	k.filter = t.req.Subscription.Filter.Headers
	if t.Next, err = k.through(ctx, found, r); err != nil {
		return err
	}
	of.gone = append(of.gone, found.gone...)
	letters := found.letters(0, "")
	for i, l := range letters {
		if t.Moved == t.req.Limit {
			t.Next = l.off
			break
		}
		if t.offered++; t.req.Indexed && i%workers == 0 {
			t.prefetch(ctx, letters[i:min(i+workers, len(letters))])
		}
		to, err := t.route(ctx, &l)
		if err != nil {
			return err
		}
		if to.Topic != nil {
			one := record.OffsetRange{Lo: l.off, Hi: l.off + 1}
			of.runs, t.update.Done = append(of.runs, run{OffsetRange: one}), append(t.update.Done, one)
			t.add(l, to)
		}
	}
	t.full = t.Next < r.Hi
	return nil
}

func (t *Transfer) add(l letter, to Destination) {
	i := slices.IndexFunc(t.parcels, func(p *parcel) bool { return p.to.ID() == to.Topic.ID() })
	if i < 0 {
		i, t.parcels = len(t.parcels), append(t.parcels, &parcel{to: to.Topic})
	}
	l.redriven, l.addressee = true, to.Subscription
	t.parcels[i].letters = append(t.parcels[i].letters, l)
	t.Moved++
}

func (t *Transfer) route(ctx context.Context, l *letter) (Destination, error) {
	ref := l.loc.Ref
	offer := &TransferCandidate{Visible: ref.VisibleAt(), Labels: ref.Headers, Key: ref.Key, Headers: ref.Headers, transfer: t, letter: l}
	if t.req.Indexed && ref.Kind == record.RefBatch {
		idx, loc, _, err := t.s.index(ctx, l.loc)
		if err != nil {
			return Destination{}, err
		}
		if l.loc, offer.Unreadable = loc, true; idx != nil {
			for _, e := range idx.EntriesOf(int(l.record()), 1) {
				offer.Key, offer.Headers, offer.Unreadable = e.Key, e.Headers.Merge(offer.Labels.Map()), false
			}
		}
	}
	return t.req.Route(ctx, offer)
}

// prefetch reads the indexes of letters into the cache, several at a time. Whoever needs one meets its error again.
func (t *Transfer) prefetch(ctx context.Context, letters []letter) {
	var refs []*record.Ref
	for _, l := range letters {
		if r := l.loc.Ref; r.Kind == record.RefBatch && !slices.ContainsFunc(refs, func(o *record.Ref) bool { return sameBatch(r, o) }) {
			refs = append(refs, r)
		}
	}
	t.s.Log.Prefetch(ctx, refs)
	each(len(refs), func(i int) { _, _, _ = t.s.Log.Index(ctx, refs[i]) })
}

func sameBatch(a, b *record.Ref) bool { return a.Object == b.Object && a.Pos == b.Pos }

// Commit carries out the transfer and guard in one transaction. It tries once. After any error, also one of unknown outcome, the
// caller plans anew, and guard has to tell it what became of this try.
func (t *Transfer) Commit(ctx context.Context, guard meta.Op) error {
	s, u := t.s, t.update
	if u.From == u.To && len(u.Drop)+len(u.DropRetries) == 0 {
		_, err := s.Meta.Apply(ctx, guard)
		return err
	}
	from := source{t.req.Topic, t.req.Subscription, t.req.Segment, u.Target(), t.view}
	var appends, bytes []meta.Op
	var letters []letter
	for _, p := range t.parcels {
		t.prefetch(ctx, p.letters)
		a, b, err := s.address(ctx, from, p.letters, p.to, s.Clock.Millis())
		if err != nil {
			return err
		}
		appends, bytes, letters = append(appends, a...), append(bytes, b...), append(letters, p.letters...)
	}
	const first = 2 // append
	ops := slices.Concat([]meta.Op{guard, u}, appends, bytes)
	results, err := s.Meta.Transact(ctx, append(ops, checks(letters, ops)...))
	refused, isRefused := meta.AsConditionFailed(err)
	switch {
	case err == nil:
		s.Log.AfterAppend(ctx, results[first:first+len(appends)])
		s.Finished(from.sub, t.Moved, 0)
		after, _ := results[1].Item.Record.(*record.Cursor)
		s.tidy(ctx, from.sub, t.cur, after)
	case !isRefused || refused.Index < first:
	case refused.Index >= first+len(appends):
		return s.moved(from, letters, refused)
	case refused.Reason == meta.ReasonTailFull:
		head, _ := refused.Current.Record.(*record.Head)
		return cmp.Or(s.Log.Roll(ctx, head), err)
	}
	for _, p := range t.parcels {
		s.Hub.Signal(p.to.ID())
	}
	return err
}

// as makes the view that of a subscription, or of a log's reader for "".
func (v *view) as(subscription string) *view {
	v.reader, v.selective = subscription, true
	return v
}

// foreign reports whether a ref was redriven for somebody else.
func (v *view) foreign(ref *record.Ref) bool {
	if !v.selective || len(ref.Headers) == 0 {
		return false
	}
	to := segment.TargetSubscription(ref)
	return to != "" && to != v.reader
}
