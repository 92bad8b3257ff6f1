package consume

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxDueLeaves is how many LeafDue are read at once, and how many leaves a call may find that have something due which is not
	// for its answer. maxDuePages is how often one call reads LeafDue.
	maxDueLeaves, maxDuePages = 32, 64
	// quickCount is how long counting the messages in leaves may take before it is done less often.
	quickCount = 50 * time.Millisecond
)

func (s *Service) putDue(leaf *record.Cursor, at queue.Millis) meta.Op {
	return meta.Put{Record: record.NewLeafDue(leaf, at), Version: meta.NewVersion(s.IDs)}
}

// announce carries out an update of a cursor's record. If it makes something of a leaf due at a time that no LeafDue is known
// to cover, at is that time; else 0.
func (s *Service) announce(ctx context.Context, op meta.Op, at queue.Millis) (meta.Result, error) {
	leaf, ok := record.CursorAt(op.Target())
	if at == 0 || !ok || leaf.Leaf == "" {
		return s.Meta.Apply(ctx, op)
	}
	results, err := s.Meta.Transact(ctx, []meta.Op{op, s.putDue(leaf, at)})
	if err != nil {
		return meta.Result{}, err
	}
	return results[0], nil
}

// claimLeaves claims what is due in the leaves of a cursor. If asked to it leaves room in the answer for messages that were never
// claimed; more says that something may have been left for that.
func (s *Service) claimLeaves(ctx context.Context, c *call, one *candidate, share bool) (more bool, err error) {
	if one.cur == nil {
		return false, nil
	}
	if one.cur, err = s.splitFirst(ctx, c, one); err != nil || one.cur.Leaves.End == 0 {
		return false, err
	}
	s.known.split(cursorID{c.sub.ID, one.seg.ID}, one.cur.Leaves.End)
	if one.elsewhere, err = s.inLeaves(ctx, c, one.cur); err != nil {
		return false, err
	}
	fresh, err := one.fresh(ctx, one.cur)
	if err != nil {
		return false, err
	}
	if share && c.selector != nil && c.selector.ExceptFailed {
		return true, nil // leaves have mostly retries, so the first record comes before them
	}
	others := 0
	if fresh {
		others = one.view.ahead(one.cur.Next)
	}
	if c.sub.Fair { // what is due in the first record must not wait for the leaves either
		list, _ := dueOf(c.sub, one.cur, c.now)
		for i := range list {
			others += list[i].count
		}
	}
	if !fresh && others == 0 || !share {
		return false, s.eachDueLeaf(ctx, c, one)
	}
	if c.byGroup() {
		// Half a response each would split groups. The first record comes first, unless it took all of the last response.
		if !s.known.leavesFirst.Remove(cursorID{c.sub.ID, one.seg.ID}) {
			return true, nil
		}
		return false, s.eachDueLeaf(ctx, c, one)
	}
	release := c.reserve(min((c.messages+s.random(2))/2, others), c.bytes/2)
	defer release()
	err = s.eachDueLeaf(ctx, c, one)
	return c.satisfied(), err
}

// countLeafClaims adds what was claimed from leaves to the first record, where that is not done with another update.
func (s *Service) countLeafClaims(ctx context.Context, one *candidate) error {
	if one.leafClaims == 0 {
		return nil
	}
	cur := one.cur
	_, err := s.Meta.Apply(ctx, record.ClaimUpdate{
		Subscription: cur.Subscription, Segment: cur.Segment, From: cur.Next, To: cur.Next, LeafClaims: one.leafClaims,
	})
	return err
}

// eachDueLeaf claims from one leaf after another, the longest due first.
func (s *Service) eachDueLeaf(ctx context.Context, c *call, one *candidate) error {
	q := record.LeavesDue(c.sub.ID, one.seg.ID)
	q.Limit = maxDueLeaves
	if oneLine(c.sub) {
		retries := q
		retries.From, one.retriesOnly = retriesDueFrom(), true
		err := s.eachDueIn(ctx, c, one, retries)
		if one.retriesOnly = false; err != nil {
			return err
		}
	}
	return s.eachDueIn(ctx, c, one, q)
}

// eachDueIn is eachDueLeaf for a part of the index.
func (s *Service) eachDueIn(ctx context.Context, c *call, one *candidate, q meta.Range) error {
	for range maxDuePages {
		page, err := s.Meta.Query(ctx, q)
		if err != nil {
			return err
		}
		due, later := c.dueIn(page.Items)
		if len(due) == 0 && q.From == record.LeavesDue(c.sub.ID, one.seg.ID).From {
			return s.endLeaves(ctx, one, page.Items)
		}
		if err := s.claimDue(ctx, c, one, due); err != nil || later || !page.More || c.satisfied() || one.vain >= maxDueLeaves {
			return err
		}
		// All of them were due, and others may be: many only say when something was.
		q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
	}
	return nil
}

// dueIn gives the leaves that are due, of records in the order of their times; later says that a record was not.
func (c *call) dueIn(records []meta.Item) (due []*dueLeaf, later bool) {
	for _, item := range records {
		record, ok := item.Record.(*record.LeafDue)
		if !ok {
			continue
		}
		if record.At > c.now {
			c.wakeAt(record.At)
			return due, true
		}
		i := slices.IndexFunc(due, func(d *dueLeaf) bool { return d.of.Leaf == record.Leaf })
		if i < 0 {
			i = len(due)
			due = append(due, &dueLeaf{of: record})
		}
		due[i].records = append(due[i].records, item)
	}
	return due, false
}

// claimDue claims from some leaves. They are read several at a time, more and more while the answer has room.
func (s *Service) claimDue(ctx context.Context, c *call, one *candidate, due []*dueLeaf) error {
	for width := 1; len(due) > 0; width = min(2*width, workers) {
		wave := due[:min(width, len(due))]
		due = due[len(wave):]
		each(len(wave), func(i int) { wave[i].leaf, wave[i].err = s.firstLeaf(ctx, wave[i].of.First()) })
		for _, d := range wave {
			if c.satisfied() || one.vain >= maxDueLeaves {
				return nil
			}
			if d.err != nil {
				return d.err
			}
			if err := s.claimLeaf(ctx, c, one, d); err != nil {
				return err
			}
		}
	}
	return nil
}

// dueLeaf is a leaf to claim from, nil if it is gone, and the records that say so.
type dueLeaf struct {
	of      *record.LeafDue
	records []meta.Item
	leaf    *record.Cursor
	err     error
}

// firstLeaf is the leaf that a query for one finds; nil if there is none.
func (s *Service) firstLeaf(ctx context.Context, q meta.Range) (*record.Cursor, error) {
	q.Limit = 1
	page, err := s.Meta.Query(ctx, q)
	if err != nil || len(page.Items) == 0 {
		return nil, err
	}
	leaf, _ := page.Items[0].Record.(*record.Cursor)
	return leaf, nil
}

// claimLeaf claims from a leaf, and removes the LeafDue that led to it if nothing of it is due any more.
func (s *Service) claimLeaf(ctx context.Context, c *call, one *candidate, d *dueLeaf) error {
	if d.leaf != nil && takesTurns(c.sub) {
		return s.claimChain(ctx, c, one, d)
	}
	wanted, over := c.messages, true
	leaf, err := s.claimIn(ctx, c, one, d.leaf, 0)
	if err != nil {
		return err
	}
	if leaf == nil || leaf.Due(c.sub) == 0 {
		over, err = s.endLeaf(ctx, d.of.Subscription, d.of.Segment, chainIn(d.of), leaf)
	} else if at := one.due(c.sub, leaf); at != 0 && at <= c.now {
		if over = false; c.messages == wanted {
			one.vain++
		}
	} else { // until this is put, the records that led here stand for it
		_, err = s.Meta.Apply(ctx, s.putDue(leaf, max(at, 1)))
	}
	if err != nil || !over {
		return err
	}
	return s.forgetDue(ctx, d.records)
}

// claimIn claims from a leaf, and returns it as it is then; nil is one that is gone. ahead is as in a candidate.
func (s *Service) claimIn(ctx context.Context, c *call, one *candidate, leaf *record.Cursor, ahead int) (*record.Cursor, error) {
	if leaf == nil || leaf.Due(c.sub) == 0 {
		return leaf, nil
	}
	wanted, elsewhere := c.messages, one.elsewhere+taken(c.sub, one.cur, c.now)-taken(c.sub, leaf, c.now)
	leaf, err := s.claimRecord(ctx, c, &candidate{seg: one.seg, cur: leaf, view: one.view, elsewhere: elsewhere, ahead: ahead})
	if err != nil {
		return nil, err
	}
	one.elsewhere += wanted - c.messages
	one.leafClaims += uint64(wanted - c.messages)
	// A leaf with a flood has room for ever more claims, also after fairness was turned off.
	if leaf != nil && !c.sub.TracksKeys() && (c.sub.Fair || len(leaf.Claims) > maxClaims) && leaf.EstimatedSize() > 2*s.MaxCursorBytes {
		leaf = s.split(ctx, c.sub, leaf)
	}
	return leaf, nil
}

// due is when a leaf has something of what is being looked for.
func (one *candidate) due(sub *record.Subscription, leaf *record.Cursor) queue.Millis {
	if one.retriesOnly {
		return retriesDue(sub, leaf)
	}
	return leaf.Due(sub)
}

func chainIn(due *record.LeafDue) record.Chain { return (&record.Cursor{Leaf: due.Leaf}).Chain() }

// forgetDue removes some LeafDue.
func (s *Service) forgetDue(ctx context.Context, records []meta.Item) error {
	for _, item := range records {
		// By version: it may have been put again, for what is due since the leaf was read.
		_, err := s.Meta.Apply(ctx, meta.Delete{Key: item.Record.Key(), If: meta.At(item.Version), Kind: meta.KindLeafDue})
		if _, refused := meta.AsConditionFailed(err); err != nil && !refused {
			return err
		}
	}
	return nil
}

// endLeaf removes a leaf of which everything is done, so that nothing changes it any more; nil is one that is gone. It says
// whether that was the last leaf of its chain, and then ends the chain. If it fails, a LeafDue leads there again.
func (s *Service) endLeaf(ctx context.Context, sub queue.SubscriptionID, seg queue.SegmentID, chain record.Chain, leaf *record.Cursor) (last bool, err error) {
	if leaf != nil {
		if _, err := s.Meta.Apply(ctx, meta.Delete{Key: leaf.Key(), Kind: meta.KindCursor}); err != nil {
			return false, err
		}
	}
	if chain == "" {
		return true, nil
	}
	// The mark is read first: a leaf that is added after the look for others gives it another version.
	_, version, err := meta.Fetch[*record.ChainMark](ctx, s.Meta, record.ChainMarkKey(sub, seg, chain))
	if queue.Is(err, queue.KindNotFound) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	if next, err := s.firstLeaf(ctx, record.FirstLeaf(sub, seg, chain, 0)); err != nil || next != nil {
		return false, err
	}
	_, err = s.Meta.Apply(ctx, meta.Delete{Key: record.ChainMarkKey(sub, seg, chain), If: meta.At(version), Kind: meta.KindChainMark})
	if _, refused := meta.AsConditionFailed(err); refused {
		return false, nil
	}
	return err == nil, err
}

// endLeaves forgets the leaves of a cursor that has none any more. dues are its first LeafDue, none of which has come.
func (s *Service) endLeaves(ctx context.Context, one *candidate, dues []meta.Item) error {
	if len(dues) == 0 {
		s.forgetLeaves(ctx, one)
		return nil
	}
	// What waits for the end of the segment should not have to wait for a LeafDue of leaves that are gone.
	if h := one.view.head; h == nil || !h.Sealed || one.cur.Committed < h.Next {
		return nil
	}
	if leaf, err := s.firstLeaf(ctx, record.AllLeaves(one.cur.Subscription, one.cur.Segment)); err != nil || leaf != nil {
		return err
	}
	return s.forgetDue(ctx, dues)
}

// forgetLeaves notes that a cursor has none: without a LeafDue everything that was in them is done.
func (s *Service) forgetLeaves(ctx context.Context, one *candidate) {
	cur := one.cur
	res, err := s.Meta.Apply(ctx, record.ClaimUpdate{
		Subscription: cur.Subscription, Segment: cur.Segment, From: cur.Next, To: cur.Next,
		Split: record.Leaves{Version: cur.Leaves.Version + 1},
	})
	if next, ok := res.Item.Record.(*record.Cursor); err == nil && ok {
		one.cur, one.elsewhere = next, 0
	}
}

// counted is how many messages were in flight in the leaves of a cursor when they were counted.
type counted struct {
	messages int
	// claims is the cursor's LeafClaims then.
	claims uint64
	// next is when they may be counted again, if they are so many that it would take most of the time.
	next time.Time
}

// inLeaves is how many messages are in flight in the leaves of a cursor, or more. They are counted only where it matters.
func (s *Service) inLeaves(ctx context.Context, c *call, cur *record.Cursor) (int, error) {
	id := cursorID{cur.Subscription, cur.Segment}
	last, _ := s.known.inLeaves.Get(id)
	most := last.messages + int(max(cur.LeafClaims, last.claims)-last.claims)
	began := s.Clock()
	if cur.InFlight()+most+c.messages <= c.sub.MaxInFlight || began.Before(last.next) {
		return most, nil
	}
	now := counted{claims: cur.LeafClaims}
	for leaf, err := range s.leavesOf(ctx, cur) {
		if err != nil {
			return 0, err
		}
		now.messages += inFlight(leaf, c.now)
	}
	if end := s.Clock(); end.Sub(began) > quickCount {
		now.next = end.Add(10 * end.Sub(began))
	}
	s.known.inLeaves.Add(id, now)
	return now.messages, nil
}

// inFlight is the number of messages in claims that have not expired.
func inFlight(cur *record.Cursor, now queue.Millis) (n int) {
	for _, cl := range cur.Claims {
		for _, p := range cl.Parts {
			if p.Expires > now {
				n += p.Len()
			}
		}
	}
	return n
}

// leavesOf gives the leaves of a cursor in the order of their offsets.
func (s *Service) leavesOf(ctx context.Context, cur *record.Cursor) iter.Seq2[*record.Cursor, error] {
	if cur.Leaves.End == 0 {
		return func(func(*record.Cursor, error) bool) {}
	}
	return meta.Records[*record.Cursor](ctx, s.Meta, record.AllLeaves(cur.Subscription, cur.Segment))
}

// firstDueLeaf is the leaf with the lowest offsets that has something due, or an empty cursor. It may miss one behind many that
// only seem to have something due.
func (s *Service) firstDueLeaf(ctx context.Context, sub *record.Subscription, cur *record.Cursor, now queue.Millis) (*record.Cursor, error) {
	none := &record.Cursor{}
	if cur.Leaves.End == 0 {
		return none, nil
	}
	q := record.LeavesDue(cur.Subscription, cur.Segment)
	q.Limit = meta.MaxQueryLimit
	page, err := s.Meta.Query(ctx, q)
	if err != nil {
		return nil, err
	}
	var due []*record.LeafDue
	for _, item := range page.Items {
		if d, ok := item.Record.(*record.LeafDue); ok && d.At <= now {
			due = append(due, d)
		}
	}
	slices.SortFunc(due, func(a, b *record.LeafDue) int { return cmp.Compare(a.Leaf, b.Leaf) })
	due = slices.CompactFunc(due, func(a, b *record.LeafDue) bool { return a.Leaf == b.Leaf })
	first := none
	for _, d := range due[:min(len(due), maxDueLeaves)] {
		leaf, err := s.firstLeaf(ctx, d.First())
		if err != nil {
			return nil, err
		}
		if leaf != nil && leaf.Due(sub) != 0 && leaf.Due(sub) <= now && (first == none || leaf.Committed < first.Committed) {
			if first = leaf; leaf.Chain() == "" {
				break // the others come after it
			}
		}
	}
	return first, nil
}
