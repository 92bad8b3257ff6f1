package record_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cursorModel has the state of each offset below Next ("done", "retry" or "claim<id>"), and the time until which it is
// claimed or hidden.
type cursorModel struct {
	places  []string
	expires []queue.Millis
	claims  byte // number created so far
}

func (m *cursorModel) set(r record.OffsetRange, place string, expires queue.Millis) {
	for off := r.Lo; off < r.Hi; off++ {
		if int(off) == len(m.places) {
			m.places, m.expires = append(m.places, ""), append(m.expires, 0)
		}
		m.places[off], m.expires[off] = place, expires
	}
}

func (m *cursorModel) check(t *rapid.T, c *record.Cursor) {
	if err := c.Check(); err != nil {
		t.Fatal(err)
	}
	if int(c.Next) != len(m.places) {
		t.Fatalf("next is %d, want %d", c.Next, len(m.places))
	}
	committed := slices.IndexFunc(m.places, func(p string) bool { return p != "done" })
	if committed < 0 {
		committed = len(m.places)
	}
	if int(c.Committed) != committed {
		t.Fatalf("committed is %d, want %d", c.Committed, committed)
	}
	for off, want := range m.places {
		if got := stateOf(c, queue.Offset(off)); got != at(want, m.expires[off]) {
			t.Fatalf("offset %d is at %q, want %q", off, got, at(want, m.expires[off]))
		}
	}
}

func at(place string, expires queue.Millis) string { return fmt.Sprintf("%s until %d", place, expires) }

func stateOf(c *record.Cursor, off queue.Offset) string {
	if c.IsDone(off) {
		return at("done", 0)
	}
	for id, cl := range c.Claims {
		for _, p := range cl.Parts {
			if off >= p.Lo && off < p.Hi {
				return at(fmt.Sprint("claim", id[0]), p.Expires)
			}
		}
	}
	for _, r := range c.Retries {
		if off >= r.Lo && off < r.Hi {
			return at("retry", r.NotBefore)
		}
	}
	return "nowhere"
}

func drawRange(t *rapid.T, limit int) record.OffsetRange {
	lo := rapid.IntRange(0, max(0, limit-1)).Draw(t, "lo")
	return record.OffsetRange{Lo: queue.Offset(lo), Hi: queue.Offset(rapid.IntRange(lo, min(limit, lo+6)).Draw(t, "hi"))}
}

// claim returns an update that claims new messages, and sometimes takes over a whole claim and a whole retry. It marks
// some of those messages as done, claims some, and puts some back.
func (m *cursorModel) claim(t *rapid.T, c *record.Cursor) record.ClaimUpdate {
	m.claims++
	id := queue.ClaimID{m.claims}
	fresh := record.OffsetRange{Lo: c.Next, Hi: c.Next + queue.Offset(rapid.IntRange(0, 8).Draw(t, "fresh"))}
	op := record.ClaimUpdate{Subscription: subID, Segment: segID, From: fresh.Lo, To: fresh.Hi}
	var replaced []record.OffsetRange
	if fresh.Len() > 0 {
		replaced = append(replaced, fresh)
	}
	if len(c.Claims) > 0 && rapid.Bool().Draw(t, "take over a claim") {
		ids := slices.SortedFunc(maps.Keys(c.Claims), func(a, b queue.ClaimID) int { return int(a[0]) - int(b[0]) })
		d := c.Claims[rapid.SampledFrom(ids).Draw(t, "claim")]
		op.Drop = append(op.Drop, d)
		for _, p := range d.Parts {
			replaced = append(replaced, p.OffsetRange)
		}
	}
	if len(c.Retries) > 0 && rapid.Bool().Draw(t, "take over a retry") {
		d := rapid.SampledFrom(c.Retries).Draw(t, "retry")
		op.DropRetries = append(op.DropRetries, d)
		replaced = append(replaced, d.OffsetRange)
	}
	slices.SortFunc(replaced, func(a, b record.OffsetRange) int { return int(a.Lo) - int(b.Lo) })
	cl := record.Claim{ID: id, Attempt: 1}
	for _, r := range replaced {
		cut := r.Lo + queue.Offset(rapid.IntRange(0, r.Len()).Draw(t, "cut"))
		first, second := record.OffsetRange{Lo: r.Lo, Hi: cut}, record.OffsetRange{Lo: cut, Hi: r.Hi}
		expires := queue.Millis(rapid.IntRange(1, 9).Draw(t, "expires"))
		if first.Len() > 0 {
			cl.Parts = append(cl.Parts, record.Part{OffsetRange: first, Expires: expires})
			m.set(first, fmt.Sprint("claim", id[0]), expires)
		}
		switch {
		case second.Len() == 0:
		case rapid.Bool().Draw(t, "rest is done"):
			op.Done = append(op.Done, second)
			m.set(second, "done", 0)
		default:
			op.AddRetries = append(op.AddRetries, record.Retry{OffsetRange: second, Attempts: 1, NotBefore: expires})
			m.set(second, "retry", expires)
		}
	}
	if len(cl.Parts) > 0 {
		op.Add = append(op.Add, cl)
	}
	return op
}

// ack returns an update with random ranges. Offsets that the claim does not hold must be ignored.
func (m *cursorModel) ack(t *rapid.T, c *record.Cursor) (op record.AckUpdate, ok bool) {
	op = record.AckUpdate{Subscription: subID, Segment: segID, Claim: queue.ClaimID{rapid.ByteRange(1, max(1, m.claims)).Draw(t, "claim")}}
	_, ok = c.Claims[op.Claim]
	op.Until = queue.Millis(rapid.IntRange(1, 9).Draw(t, "until"))
	mine := fmt.Sprint("claim", op.Claim[0])
	move := func(r record.OffsetRange, place string, expires queue.Millis) {
		for off := r.Lo; off < r.Hi; off++ {
			if ok && m.places[off] == mine {
				m.set(record.OffsetRange{Lo: off, Hi: off + 1}, place, expires)
			}
		}
	}
	for range rapid.IntRange(0, 3).Draw(t, "done") {
		r := drawRange(t, len(m.places))
		op.Done = append(op.Done, r)
		move(r, "done", 0)
	}
	for range rapid.IntRange(0, 3).Draw(t, "releases") {
		r := record.Retry{OffsetRange: drawRange(t, len(m.places)), NotBefore: queue.Millis(rapid.IntRange(1, 9).Draw(t, "not before"))}
		op.Release = append(op.Release, r)
		move(r.OffsetRange, "retry", r.NotBefore)
	}
	for range rapid.IntRange(0, 3).Draw(t, "extends") {
		r := drawRange(t, len(m.places))
		op.Extend = append(op.Extend, r)
		move(r, mine, op.Until)
	}
	return op, ok
}

// TestCursorAgainstModel compares ClaimUpdate and AckUpdate with a plain list of each offset's state.
func TestCursorAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &cursorModel{}
		item := &meta.Item{Record: &record.Cursor{Subscription: subID, Segment: segID}}
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			c := item.Record.(*record.Cursor)
			before, err := record.Encode(nil, item)
			if err != nil {
				t.Fatal(err)
			}
			var op meta.Op
			holds := true
			if rapid.Bool().Draw(t, "take") && m.claims < 250 {
				op = m.claim(t, c)
			} else {
				op, holds = m.ack(t, c)
			}
			if err := driver.ValidateOp(op); err != nil {
				t.Fatal(err)
			}
			next, _, err := op.Change(item)
			if holds != (err == nil) {
				t.Fatalf("%+v: got error %v, want success: %v", op, err, holds)
			}
			if after, err := record.Encode(nil, item); err != nil || !slices.Equal(before, after) {
				t.Fatalf("%+v modified its input record (%v)", op, err)
			}
			if err == nil {
				item = next
			}
			m.check(t, item.Record.(*record.Cursor))
			data, err := record.Encode(nil, item)
			if err != nil {
				t.Fatal(err)
			}
			decoded, err := record.Decode(item.Record.Key(), data)
			if err != nil {
				t.Fatal(err)
			}
			m.check(t, decoded.Record.(*record.Cursor))
			item = &decoded
		}
	})
}

// TestHeadAgainstModel compares Append, Trim and Seal with a plain list of refs.
func TestHeadAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var all []record.Ref // every ref that was appended
		trimmed, sealed := 0, false
		item := &meta.Item{Record: &record.Head{Segment: segID, Range: queue.Ring()}, Version: 5}
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			h := item.Record.(*record.Head)
			var op meta.Op
			wantFailure := false
			var apply func()
			switch rapid.IntRange(0, 9).Draw(t, "op") {
			default:
				var refs []record.Ref
				for range rapid.IntRange(1, 12).Draw(t, "refs") {
					n := len(all) + len(refs)
					refs = append(refs, record.Ref{ID: record.RefID{byte(n), byte(n >> 8)}, Count: rapid.Uint32Range(1, 9).Draw(t, "count"), Bytes: 3})
				}
				again := len(h.Tail) > 0 && rapid.IntRange(0, 5).Draw(t, "again") == 0
				if again {
					refs[len(refs)-1] = rapid.SampledFrom(h.Tail).Draw(t, "ref")
				}
				op = record.Append{Segment: segID, Refs: refs, At: 1}
				wantFailure = sealed || again || len(h.Tail)+len(refs) > queue.MaxTailRefs
				apply = func() { all = append(all, refs...) }
			case 0, 1:
				n := rapid.IntRange(0, queue.MaxTailRefs).Draw(t, "count")
				first := h.TailFirst + queue.Offset(rapid.IntRange(0, 1).Draw(t, "moved"))
				op = record.Trim{Segment: segID, First: first, Count: n}
				wantFailure = n > len(h.Tail) || first != h.TailFirst
				apply = func() { trimmed += n }
			case 2:
				if rapid.IntRange(0, 9).Draw(t, "seal") > 0 {
					continue
				}
				op = record.Seal{Segment: segID}
				apply = func() { sealed = true }
			}
			next, res, err := op.Change(item)
			if wantFailure != (err != nil) {
				t.Fatalf("%s: got error %v, want failure: %v", op.Name(), err, wantFailure)
			}
			if err == nil {
				if a, ok := op.(record.Append); ok && res.Offset != queue.Offset(record.CountOf(all)) {
					t.Fatalf("%v got offset %d, want %d", a.Refs, res.Offset, record.CountOf(all))
				}
				apply()
				item = next
			}
			h = item.Record.(*record.Head)
			if err := h.Check(); err != nil {
				t.Fatal(err)
			}
			if h.Sealed != sealed || h.Next != queue.Offset(record.CountOf(all)) || h.TailFirst != queue.Offset(record.CountOf(all[:trimmed])) ||
				len(h.Tail) != len(all)-trimmed || h.Bytes != uint64(3*len(all)) || item.Version != 5 {
				t.Fatalf("unexpected head: %+v after %d refs, %d trimmed", h, len(all), trimmed)
			}
			for i := range h.Tail {
				if !h.Tail[i].Same(&all[trimmed+i]) {
					t.Fatalf("ref %d of the tail is %+v", i, h.Tail[i])
				}
			}
		}
	})
}

// TestCheckFindsViolations violates one invariant at a time.
func TestCheckFindsViolations(t *testing.T) {
	good := func() *record.Cursor {
		return &record.Cursor{
			Subscription: subID, Segment: segID, Committed: 2, Next: 20,
			Claims:  map[queue.ClaimID]record.Claim{{1}: {ID: queue.ClaimID{1}, Attempt: 1, Parts: []record.Part{{OffsetRange: record.OffsetRange{Lo: 2, Hi: 5}}}}},
			Done:    []record.OffsetRange{{Lo: 5, Hi: 10}},
			Retries: []record.Retry{{OffsetRange: record.OffsetRange{Lo: 10, Hi: 20}}},
		}
	}
	if err := good().Check(); err != nil {
		t.Fatal(err)
	}
	for name, violate := range map[string]func(*record.Cursor){
		"committed above next":       func(c *record.Cursor) { c.Committed = 21 },
		"committed lags behind done": func(c *record.Cursor) { c.Committed = 5; c.Claims = nil },
		"a gap":                      func(c *record.Cursor) { c.Next++ },
		"an offset twice":            func(c *record.Cursor) { c.Retries[0].Lo-- },
		"an empty range":             func(c *record.Cursor) { c.Retries[0].Lo = c.Retries[0].Hi },
		"adjacent done":              func(c *record.Cursor) { c.Done = []record.OffsetRange{{Lo: 5, Hi: 7}, {Lo: 7, Hi: 10}} },
		"a claim without parts":      func(c *record.Cursor) { c.Claims[queue.ClaimID{2}] = record.Claim{ID: queue.ClaimID{2}, Attempt: 1} },
		"a claim misfiled": func(c *record.Cursor) {
			c.Claims[queue.ClaimID{2}] = c.Claims[queue.ClaimID{1}]
			delete(c.Claims, queue.ClaimID{1})
		},
	} {
		c := good()
		violate(c)
		if !queue.Is(c.Check(), queue.KindCorrupt) {
			t.Errorf("%s: Check = %v, want KindCorrupt", name, c.Check())
		}
	}
	for name, h := range map[string]*record.Head{
		"no range":           {Segment: segID},
		"next past the tail": {Segment: segID, Range: queue.Ring(), Next: 1},
		"start above next":   {Segment: segID, Range: queue.Ring(), Start: 1},
		"empty ref":          {Segment: segID, Range: queue.Ring(), Tail: []record.Ref{{}}},
		"a ref twice":        {Segment: segID, Range: queue.Ring(), Next: 2, Tail: []record.Ref{{Count: 1}, {Count: 1}}},
		"producer ahead":     {Segment: segID, Range: queue.Ring(), Producers: record.Producers{{ID: "p", ProducerState: record.ProducerState{Count: 1}}}},
		"producers unsorted": {Segment: segID, Range: queue.Ring(), Producers: record.Producers{{ID: "p"}, {ID: "o"}}},
		"a producer twice":   {Segment: segID, Range: queue.Ring(), Producers: record.Producers{{ID: "p"}, {ID: "p"}}},
	} {
		if !queue.Is(h.Check(), queue.KindCorrupt) {
			t.Errorf("%s: Check did not return KindCorrupt", name)
		}
	}
}
