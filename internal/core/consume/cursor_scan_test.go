package consume_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// scanner returns the scanner of a new process, for a response of n messages.
func (f *cursorFixture) scanner(plan *fault.Plan, n int) *cursors.Scanner {
	return cursors.NewScanner(f.process(plan).Views.NewView(f.m, f.seg, f.Millis()), f.Millis(), cursors.Budget{MessagesLeft: n})
}

// offsetRule is a cursors.Admission that holds back fixed offsets.
type offsetRule struct {
	withheld, rejected record.OffsetRange
	leftBehind         []queue.Offset
}

func (o *offsetRule) Withheld(r record.OffsetRange) record.OffsetRange {
	if !r.Overlaps(o.withheld) {
		return record.OffsetRange{}
	}
	return offsets(max(r.Lo, o.withheld.Lo), min(r.Hi, o.withheld.Hi))
}

func (o *offsetRule) Admit(_ context.Context, m cursors.Message) (bool, error) {
	return !o.rejected.Overlaps(offsets(m.Offset, m.Offset+1)), nil
}

func (o *offsetRule) Observe(off queue.Offset, _ logview.KeyHash, selected bool) {
	if !selected {
		o.leftBehind = append(o.leftBehind, off)
	}
}

// The segment has two batches of four messages, each of 10 bytes.
func TestScanStopsAtEachLimit(t *testing.T) {
	type scanner = cursors.Scanner
	for name, c := range map[string]struct {
		bytes      int64
		redelivery bool
		change     func(*scanner)
		want       string
	}{
		"no limit":            {want: "[{0 8}] 80 bytes"},
		"messages":            {change: func(sc *scanner) { sc.MessagesLeft = 5 }, want: "[{0 5}] 80 bytes, filled"},
		"bytes":               {bytes: 60, want: "[{0 6}] 60 bytes, filled"},
		"a large first body":  {bytes: 1, want: "[{0 1}] 10 bytes, filled"},
		"beginnings":          {bytes: 6, change: func(sc *scanner) { sc.MaxCharge = 2 }, want: "[{0 3}] 6 bytes, filled"},
		"a span":              {change: func(sc *scanner) { sc.From, sc.Until = 1, 3 }, want: "[{1 3}] 40 bytes"},
		"messages in flight":  {change: func(sc *scanner) { sc.Capacity = 5 }, want: "[{0 5}] 80 bytes, in flight"},
		"refs":                {change: func(sc *scanner) { sc.RefsLeft = 2 }, want: "[{0 4}] 40 bytes, truncated"},
		"reserved messages":   {redelivery: true, change: func(sc *scanner) { sc.ReservedMessages = 7 }, want: "[{0 3}] 40 bytes, reserve"},
		"reserved bytes":      {redelivery: true, bytes: 60, change: func(sc *scanner) { sc.ReservedBytes = 30 }, want: "[{0 3}] 30 bytes, reserve"},
		"new messages' share": {bytes: 80, change: func(sc *scanner) { sc.ReservedMessages, sc.ReservedBytes = 7, 30 }, want: "[{0 8}] 80 bytes"},
		"skips": {change: func(sc *scanner) {
			sc.SkipsLeft = 2
			sc.AddRule(&offsetRule{rejected: offsets(2, 4)}, cursors.Keys)
		}, want: "[{0 2}] 40 bytes, truncated"},
		"skips in a backlog": {change: func(sc *scanner) {
			sc.SkipsLeft, sc.SkipsBacklog = 2, true
			sc.AddRule(&offsetRule{rejected: offsets(2, 4)}, cursors.Keys)
		}, want: "[{0 2} {4 8}] 80 bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCursorFixture(t)
			for range 2 {
				f.AddKeys(f.seg, true, eachKey(4, "ten-bytes#"))
			}
			sc, sel := f.scanner(fault.NewPlan(fault.Options{}), 10), &cursors.Selection{Limit: 10}
			sc.BytesLeft, sc.LimitsBytes = c.bytes, c.bytes > 0
			if c.redelivery {
				sel.Due = &cursors.DueEntry{Attempts: 1, Retry: &record.Retry{Attempts: 1}}
			}
			if c.change != nil {
				c.change(sc)
			}
			f.Must(sc.ScanRange(t.Context(), sel, offsets(0, queue.MaxOffset)))
			got := fmt.Sprintf("%v %d bytes", sel.Consumed(), c.bytes-sc.BytesLeft)
			for limit, reached := range map[string]bool{"filled": sc.Filled, "in flight": sc.AtInFlightLimit, "reserve": sc.HitReserve, "truncated": sc.Truncated()} {
				if reached {
					got += ", " + limit
				}
			}
			if got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestScanKeepsWhatItsRulesHoldBack(t *testing.T) {
	eachFailure(t, func(t *testing.T, plan *fault.Plan) {
		f := newCursorFixture(t)
		for range 4 {
			f.AddKeys(f.seg, true, "a b")
		}
		sc, sel := f.scanner(plan, 10), &cursors.Selection{Limit: 10}
		observer := &offsetRule{withheld: offsets(6, 8), rejected: offsets(4, 5)}
		sc.AddRule(observer, cursors.Sequential)
		sc.AddRule(&offsetRule{withheld: offsets(2, 4)}, cursors.Offsets)
		sc.AddRule(&offsetRule{withheld: offsets(7, 8)}, cursors.Offsets)
		if _, err := sc.ScanRange(t.Context(), sel, offsets(0, 8)); failed(t, plan, err) {
			return
		}
		var u record.ClaimUpdate
		sel.AddTo(&u)
		want := []record.Retry{{OffsetRange: offsets(2, 5)}, {OffsetRange: offsets(6, 8)}}
		if u.To != 8 || sc.ReachedTo() != 8 || !slices.Equal(u.AddRetries, want) {
			t.Errorf("the scan reached %d with the update %+v, want 8 and the retries %v", sc.ReachedTo(), u, want)
		}
		if want := []queue.Offset{2, 3, 4, 6, 7}; !slices.Equal(observer.leftBehind, want) {
			t.Errorf("the rule saw %v left behind, want %v", observer.leftBehind, want)
		}
	})
}

func TestScanReadsOnlyTheKeysThatItExpectsToNeed(t *testing.T) {
	for name, c := range map[string]struct {
		messages, reads int
		bytes           int64
		end             queue.Offset
		upcoming        []record.OffsetRange
	}{
		"to fill the response":    {messages: 6, end: 80, reads: 3},
		"within the byte budget":  {messages: 99, bytes: 8, end: 80, reads: 4},
		"to the end of the range": {messages: 99, end: 4, reads: 2},
		"of upcoming ranges":      {messages: 99, end: 2, upcoming: []record.OffsetRange{offsets(4, 6), offsets(10, 11)}, reads: 3},
		"up to the limit":         {messages: 99, end: 80, reads: cursors.MaxKeyReadAhead},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCursorFixture(t)
			for range 40 {
				f.AddKeys(f.seg, true, "a b")
			}
			sc := f.scanner(fault.NewPlan(fault.Options{}), c.messages)
			sc.BytesLeft, sc.LimitsBytes, sc.Upcoming = c.bytes, c.bytes > 0, c.upcoming
			loc, _, _, err := sc.View.Locate(t.Context(), 0)
			f.Must(err)
			for range 2 { // the second call uses the cache
				f.Must(sc.KeysOf(t.Context(), loc, offsets(0, 2), c.end))
			}
			if reads := cursors.MaxScanRefs - sc.RefsLeft; reads != c.reads || !sc.CachedNewKeys {
				t.Errorf("read %d batches (cached: %v), want %d", reads, sc.CachedNewKeys, c.reads)
			}
		})
	}
}

func TestScanPastItsDeadlineMakesProgressAndStops(t *testing.T) {
	f := newCursorFixture(t)
	for range 10 {
		f.Add(f.seg, true, consumetest.Message{TTL: time.Second}, consumetest.Message{}) // the scan must read each index
	}
	f.Advance(time.Second)
	sc, sel := f.scanner(fault.NewPlan(fault.Options{}), 100), &cursors.Selection{Limit: 100}
	sc.Deadline = cursors.DeadlineAfter(f.Now, 0)
	for _, from := range []queue.Offset{0, 8} {
		if next, err := sc.ScanRange(t.Context(), sel, offsets(from, 20)); err != nil || next != from+8 || !sc.Truncated() {
			t.Fatalf("the scan from %d ended at %d, %v; want it truncated after four batches", from, next, err)
		}
		sc.ResetReads()
	}
}

func TestScanReportsAFailedReadOfAnIndex(t *testing.T) {
	for name, change := range map[string]func(*cursors.Scanner){
		"for the sizes":     func(sc *cursors.Scanner) { sc.LimitsBytes = true },
		"for withheld keys": func(sc *cursors.Scanner) { sc.AddRule(&offsetRule{withheld: offsets(0, 2)}, cursors.Sequential) },
	} {
		f := newCursorFixture(t)
		f.AddKeys(f.seg, true, "a b")
		sc := f.scanner(fault.NewPlan(fault.Options{}, fault.Rule{Op: "get object", Fault: fault.FailBefore}), 10)
		change(sc)
		if next, err := sc.ScanRange(t.Context(), &cursors.Selection{Limit: 10}, offsets(0, 2)); next != 0 || !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("%s: the scan ended at %d, %v; want the store's error at 0", name, next, err)
		}
	}
}

func TestOnlyEqualAdjacentRetriesAreMerged(t *testing.T) {
	separate := []record.Retry{
		{OffsetRange: offsets(3, 4)},
		{OffsetRange: offsets(4, 5), Attempts: 1},
		{OffsetRange: offsets(5, 6), Isolate: true},
		{OffsetRange: offsets(6, 7), Isolate: true},
	}
	got := cursors.MergeRetries(slices.Concat(separate, []record.Retry{{OffsetRange: offsets(1, 2)}, {OffsetRange: offsets(0, 1)}}))
	if want := slices.Concat([]record.Retry{{OffsetRange: offsets(0, 2)}}, separate); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
