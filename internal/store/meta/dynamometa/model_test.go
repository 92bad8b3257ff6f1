package dynamometa_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	segID = queue.SegmentID("seg0000000000000")
	subID = queue.SubscriptionID("sub0000000000000")
)

// TestModel applies the same random ops to DynamoDB and to the memory store, which runs the ops' Change functions.
// Results, failed conditions and records must be equal after each op.
func TestModel(t *testing.T) {
	url := endpoint(t)
	c := client(url, nil)
	for n := range uint64(6) {
		t.Run(fmt.Sprintf("seed %d", n), func(t *testing.T) {
			m := &model{
				t: t, rand: rand.New(rand.NewPCG(n, 1)), mem: memmeta.New(t),
				dyn: dynamometa.New(c, newTable(t, c), dynamometa.Options{CompactEvery: 3}),
			}
			m.both(meta.Put{Record: &record.Head{Segment: segID, Range: queue.Ring()}, If: meta.Absent(), Version: 1})
			m.both(meta.Put{Record: &record.Cursor{Subscription: subID, Segment: segID}, If: meta.Absent(), Version: 1})
			for range 250 {
				if m.rand.IntN(3) == 0 {
					m.both(m.headOp())
				} else {
					m.both(m.cursorOp())
				}
			}
		})
	}
}

// TestModelWithSkippedRuns is TestModel for a cursor whose skipped runs are packed and unpacked again and again.
func TestModelWithSkippedRuns(t *testing.T) {
	c := client(endpoint(t), nil)
	table := newTable(t, c)
	m := &model{t: t, rand: seed.Rand(t), mem: memmeta.New(t), dyn: dynamometa.New(c, table, dynamometa.Options{CompactEvery: 3})}
	key := record.CursorKey(subID, segID)
	m.both(meta.Put{Record: &record.Cursor{Subscription: subID, Segment: segID}, If: meta.Absent(), Version: 1})
	wantPacked := func(want bool) {
		t.Helper()
		out, err := c.GetItem(t.Context(), &dynamodb.GetItemInput{TableName: &table, ConsistentRead: new(true), Key: map[string]types.AttributeValue{
			"pk": &types.AttributeValueMemberS{Value: key.PK}, "sk": &types.AttributeValueMemberS{Value: key.SK},
		}})
		if err != nil {
			t.Fatal(err)
		}
		if packed := out.Item["s"] != nil; packed != want {
			t.Fatalf("the item is packed: %t, want %t", packed, want)
		}
	}
	for range 4 {
		m.both(m.skipOp(fetch[*record.Cursor](m, key), 50)) // too many for a blind write
		wantPacked(true)
		for range 60 {
			switch cur := fetch[*record.Cursor](m, key); m.rand.IntN(8) {
			case 0:
				m.both(m.skipOp(cur, 1+m.rand.IntN(20)))
			case 1:
				op := m.admitOp(cur, m.rand.IntN(4))
				m.both(m.ackOp(cur)) // this must survive the update, which was computed before it
				m.both(op)
			case 2:
				m.both(m.cursorOp())
			default:
				m.both(m.ackOp(cur))
			}
		}
		m.both(m.skipOp(fetch[*record.Cursor](m, key), 50))
		cur := fetch[*record.Cursor](m, key)
		op := m.admitOp(cur, len(cur.Retries))
		m.both(op)
		wantPacked(false)
		m.both(op) // its retries are gone
	}
}

// skipOp claims or finishes new messages, and skips n runs between them.
func (m *model) skipOp(c *record.Cursor, n int) meta.Op {
	u := record.ClaimUpdate{Subscription: subID, Segment: segID, From: c.Next, To: c.Next}
	next := func() record.OffsetRange {
		lo := u.To
		u.To += queue.Offset(1 + m.rand.IntN(3))
		return record.OffsetRange{Lo: lo, Hi: u.To}
	}
	u.Add = []record.Claim{{ID: m.newClaim(), Attempt: 1, Parts: []record.Part{{OffsetRange: next(), Expires: 1000}}}}
	for range n {
		u.AddRetries = append(u.AddRetries, record.Retry{OffsetRange: next()})
		switch m.rand.IntN(3) {
		case 0:
			u.Add[0] = u.Add[0].With(record.Part{OffsetRange: next(), Expires: 1000})
		case 1:
			u.Done = append(u.Done, next())
		}
	}
	return u
}

// admitOp claims up to n random retries.
func (m *model) admitOp(c *record.Cursor, n int) meta.Op {
	u := record.ClaimUpdate{Subscription: subID, Segment: segID}
	claim := record.Claim{ID: m.newClaim(), Attempt: 1}
	for _, i := range m.rand.Perm(len(c.Retries))[:min(n, len(c.Retries))] {
		u.DropRetries = append(u.DropRetries, c.Retries[i])
		claim = claim.With(record.Part{OffsetRange: c.Retries[i].OffsetRange, Expires: 1000})
	}
	if len(claim.Parts) > 0 {
		u.Add = []record.Claim{claim}
	}
	return u
}

type model struct {
	t        *testing.T
	rand     *rand.Rand
	mem, dyn meta.Store
	// stale is an earlier state of the cursor, from which some claim updates are computed.
	stale *record.Cursor
	// seen is the head as it was at an earlier trim.
	seen  *record.Head
	refs  uint64
	claim uint16
}

func (m *model) both(op meta.Op) {
	m.t.Helper()
	want, wantErr := m.mem.Apply(m.t.Context(), op)
	var got meta.Result
	var gotErr error
	_, fromSeen := op.(record.Trim)
	transacted := m.rand.IntN(3) == 0
	fromSeen = fromSeen && transacted
	if transacted {
		var all []meta.Result
		if all, gotErr = m.dyn.Transact(m.t.Context(), []meta.Op{op}); gotErr == nil {
			got = all[0]
		}
	} else {
		got, gotErr = m.dyn.Apply(m.t.Context(), op)
	}
	unknown := queue.Is(gotErr, queue.KindOutcomeUnknown)
	if unknown {
		got, gotErr = want, wantErr // MiniStack occasionally drops a connection; compare only the record
	}
	if fromSeen && gotErr == nil && wantErr == nil {
		got, unknown = want, true // the transaction's result is based on the seen head, which may be old
	}
	r, failed := meta.AsConditionFailed(wantErr)
	if q, ok := meta.AsConditionFailed(gotErr); ok != failed || ok && q.Reason != r.Reason || (gotErr == nil) != (wantErr == nil) {
		m.t.Fatalf("%s: got %v, want %v; op %+v", op.Name(), gotErr, wantErr, op)
	}
	if wantErr == nil && (!same(m.t, got.Item.Record, want.Item.Record) || !same(m.t, got.Before, want.Before) || got.Offset != want.Offset) {
		m.t.Fatalf("%s returned\n%+v, want\n%+v; op %+v", op.Name(), got, want, op)
	}
	a, errA := m.mem.Get(m.t.Context(), op.Target())
	b, errB := m.dyn.Get(m.t.Context(), op.Target())
	if err := errors.Join(errA, errB); err != nil {
		m.t.Fatal(err)
	}
	if !same(m.t, a.Record, b.Record) {
		m.t.Fatalf("after %+v the record is\n%+v, want\n%+v", op, b.Record, a.Record)
	}
	if wantErr == nil && !unknown && got.Item.Size != b.Size {
		m.t.Fatalf("%s returned size %d, but a read returns %d", op.Name(), got.Item.Size, b.Size)
	}
}

func same(t *testing.T, a, b meta.Record) bool {
	t.Helper()
	if a == nil || b == nil {
		return a == nil && b == nil
	}
	x, err := record.Encode(nil, &meta.Item{Record: a})
	if err != nil {
		t.Fatal(err)
	}
	y, err := record.Encode(nil, &meta.Item{Record: b})
	if err != nil {
		t.Fatal(err)
	}
	return bytes.Equal(x, y)
}

func fetch[T meta.Record](m *model, key meta.Key) T {
	r, _, err := meta.Fetch[T](m.t.Context(), m.mem, key)
	if err != nil {
		m.t.Fatal(err)
	}
	return r
}

func (m *model) headOp() meta.Op {
	h := fetch[*record.Head](m, record.HeadKey(segID))
	if m.rand.IntN(4) == 0 {
		seen := m.seen
		m.seen = h
		if m.rand.IntN(2) == 0 {
			seen = h
		}
		trim := record.Trim{Segment: segID, First: h.TailFirst, Count: m.rand.IntN(len(h.Tail) + 2), Seen: seen}
		if seen != nil {
			trim.Evict = seen.Producers.Without(func(*record.Producer) bool { return m.rand.IntN(3) > 0 })
			trim.ProducersEvicted = m.rand.IntN(8) == 0
		}
		return trim
	}
	if m.rand.IntN(8) == 0 {
		start := h.Start + queue.Offset(m.rand.IntN(8))
		return record.Truncate{Segment: segID, Start: start - min(start, 2), Dropped: h.Dropped + uint64(m.rand.IntN(40)) - min(h.Dropped, 5)}
	}
	if m.rand.IntN(6) == 0 {
		id := string(rune('a' + m.rand.IntN(4)))
		last, _ := h.Producers.Get(id)
		return record.Append{Segment: segID, At: h.LastAppend, Producer: &record.Sequence{ID: id, Number: last.Sequence + uint64(m.rand.IntN(3))}}
	}
	n := 1 + m.rand.IntN(3)
	a := record.Append{Segment: segID, At: h.LastAppend + queue.Millis(1000*(m.rand.IntN(6)-2))}
	for range n {
		m.refs++
		a.Refs = append(a.Refs, refOf(m.refs, uint32(1+m.rand.IntN(5))))
	}
	if m.rand.IntN(6) == 0 && len(h.Tail) > 0 {
		a.Refs[0] = h.Tail[m.rand.IntN(len(h.Tail))]
	}
	if m.rand.IntN(2) == 0 {
		id := string(rune('a' + m.rand.IntN(4)))
		last, _ := h.Producers.Get(id)
		a.Producer = &record.Sequence{ID: id, Number: last.Sequence + uint64(m.rand.IntN(3))}
	}
	if m.rand.IntN(3) == 0 {
		a.Deadline = h.LastAppend + queue.Millis(1000*(m.rand.IntN(4)-1))
	}
	if m.rand.IntN(3) == 0 {
		seen := h.TailFirst + queue.Offset(m.rand.IntN(3))
		a.SeenFrom = &seen
	}
	a.Buckets[m.rand.IntN(16)] = uint32(n)
	return a
}

func refOf(n uint64, count uint32) record.Ref {
	r := record.Ref{Kind: record.RefBatch, Object: fmt.Sprintf("batches/%d", n), Len: 100, Count: count, Created: 1000, Bytes: 50}
	r.ID[0], r.ID[1], r.ID[2] = byte(n), byte(n>>8), byte(n>>16)
	return r
}

func (m *model) cursorOp() meta.Op {
	c := fetch[*record.Cursor](m, record.CursorKey(subID, segID))
	if err := c.Check(); err != nil {
		m.t.Fatal(err)
	}
	if m.stale == nil || m.rand.IntN(10) == 0 {
		m.stale = c
	}
	if m.rand.IntN(3) == 0 {
		if m.rand.IntN(8) == 0 {
			c = m.stale
		}
		return m.claimOp(c)
	}
	return m.ackOp(c)
}

func (m *model) newClaim() queue.ClaimID {
	m.claim++
	return m.lastClaim()
}

func (m *model) lastClaim() queue.ClaimID { return queue.ClaimID{byte(m.claim), 1, byte(m.claim >> 8)} }

func (m *model) millis() queue.Millis { return queue.Millis(1000 + m.rand.IntN(4)) }

func (m *model) claimOp(c *record.Cursor) meta.Op {
	t := record.ClaimUpdate{Subscription: subID, Segment: segID, From: c.Next, To: c.Next}
	if m.rand.IntN(2) == 0 || len(c.Claims)+len(c.Retries) == 0 {
		t.To += queue.Offset(1 + m.rand.IntN(12))
		t.Add = append(t.Add, record.Claim{ID: m.newClaim(), Attempt: 1, Parts: []record.Part{
			{OffsetRange: record.OffsetRange{Lo: t.From, Hi: t.To}, Expires: m.millis()},
		}})
	}
	place := func(r record.OffsetRange) {
		switch m.rand.IntN(3) {
		case 0:
			t.Done = append(t.Done, r)
		case 1:
			t.AddRetries = append(t.AddRetries, record.Retry{OffsetRange: r, Attempts: 1, NotBefore: m.millis(), Isolate: true})
		default:
			t.Add = append(t.Add, record.Claim{ID: m.newClaim(), Attempt: 2, Parts: []record.Part{{OffsetRange: r, Expires: m.millis()}}})
		}
	}
	for _, id := range claimIDs(c) {
		if m.rand.IntN(4) == 0 {
			t.Drop = append(t.Drop, c.Claims[id])
			for _, p := range c.Claims[id].Parts {
				place(p.OffsetRange)
			}
		}
	}
	for _, r := range c.Retries {
		if m.rand.IntN(3) == 0 {
			t.DropRetries = append(t.DropRetries, r)
			place(r.OffsetRange)
		}
	}
	return t
}

func claimIDs(c *record.Cursor) []queue.ClaimID {
	var ids []queue.ClaimID
	for id := range c.Claims {
		ids = append(ids, id)
	}
	slices.SortFunc(ids, func(a, b queue.ClaimID) int { return bytes.Compare(a[:], b[:]) })
	return ids
}

func (m *model) ackOp(c *record.Cursor) meta.Op {
	s := record.AckUpdate{Subscription: subID, Segment: segID, Claim: m.lastClaim(), Until: m.millis(), All: m.rand.IntN(6) == 0}
	s.SetExcuse, s.Excuse = m.rand.IntN(4) == 0, record.Excuse(m.rand.IntN(2))
	ids := claimIDs(c)
	var parts []record.Part
	if len(ids) > 0 && m.rand.IntN(8) != 0 {
		s.Claim = ids[m.rand.IntN(len(ids))]
		parts = c.Claims[s.Claim].Parts
	}
	span := func() record.OffsetRange {
		lo, hi := c.Committed, c.Next
		if len(parts) > 0 {
			lo, hi = parts[0].Lo, parts[len(parts)-1].Hi
		}
		if m.rand.IntN(3) == 0 {
			return record.OffsetRange{Lo: lo, Hi: hi} // the whole range
		}
		at := lo + queue.Offset(m.rand.IntN(int(hi-lo)+1))
		return record.OffsetRange{Lo: at, Hi: at + queue.Offset(m.rand.IntN(4))}
	}
	for range 1 + m.rand.IntN(2) {
		switch m.rand.IntN(5) {
		case 0:
			s.Release = append(s.Release, record.Retry{OffsetRange: span(), Attempts: 1, NotBefore: m.millis(), Reason: "why"})
		case 1:
			s.Extend = append(s.Extend, span())
		default:
			s.Done = append(s.Done, span())
		}
	}
	return s
}

// TestManyEntries exceeds what one expression can hold, so that whole maps are replaced.
func TestManyEntries(t *testing.T) {
	srv := httptest.NewServer(dynamotest.New())
	defer srv.Close()
	c := client(srv.URL, nil)
	m := &model{t: t, rand: rand.New(rand.NewPCG(1, 1)), mem: memmeta.New(t), dyn: dynamometa.New(c, newTable(t, c), dynamometa.Options{})}
	m.both(meta.Put{Record: &record.Cursor{Subscription: subID, Segment: segID}, Version: 1})
	claimOp := record.ClaimUpdate{Subscription: subID, Segment: segID, To: 600}
	for i := range queue.Offset(200) {
		claimOp.Add = append(claimOp.Add, record.Claim{ID: queue.ClaimID{byte(i), 2}, Attempt: 1, Parts: []record.Part{
			{OffsetRange: record.OffsetRange{Lo: 3 * i, Hi: 3*i + 3}, Expires: 9},
		}})
	}
	m.both(claimOp)
	one := record.ClaimUpdate{Subscription: subID, Segment: segID, From: 600, To: 1000, Add: []record.Claim{{ID: queue.ClaimID{1, 3}, Attempt: 1, Parts: []record.Part{
		{OffsetRange: record.OffsetRange{Lo: 600, Hi: 1000}, Expires: 9},
	}}}}
	m.both(one)
	acks := record.AckUpdate{Subscription: subID, Segment: segID, Claim: queue.ClaimID{1, 3}}
	back := acks
	for off := queue.Offset(600); off < 1000; off += 4 {
		acks.Done = append(acks.Done, record.OffsetRange{Lo: off, Hi: off + 1})
		back.Release = append(back.Release, record.Retry{OffsetRange: record.OffsetRange{Lo: off + 2, Hi: off + 3}, Attempts: 1})
	}
	m.both(acks)
	m.both(back)
	cur := fetch[*record.Cursor](m, record.CursorKey(subID, segID))
	over := record.ClaimUpdate{Subscription: subID, Segment: segID, DropRetries: cur.Retries}
	for _, r := range cur.Retries {
		over.Done = append(over.Done, r.OffsetRange)
	}
	for _, id := range claimIDs(cur) {
		over.Drop = append(over.Drop, cur.Claims[id])
		for _, p := range cur.Claims[id].Parts {
			over.Done = append(over.Done, p.OffsetRange)
		}
	}
	m.both(over)
}
