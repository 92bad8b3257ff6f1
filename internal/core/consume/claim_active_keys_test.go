package consume_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func onDynamoDB(d *consume.Deps) { d.TuneForDynamoDB = true }

// eachKey repeats a list of bodies n times, and replaces each # by the number of the repetition.
func eachKey(n int, list string) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintln(&b, strings.ReplaceAll(list, "#", fmt.Sprint(i)))
	}
	return b.String()
}

func wantCount(t *testing.T, what string, got []consumetest.Received, want int) {
	t.Helper()
	if len(got) != want {
		t.Fatalf("%s: claimed %d messages, want %d", what, len(got), want)
	}
}

// wantAfterSorts claims a message behind a blocked backlog. That may take several sorts, but no response may say that there are no messages.
func wantAfterSorts(f *consumetest.Fixture, want string) {
	f.T.Helper()
	for range 20 {
		got, err := f.Service.Claim(f.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1})
		f.Must(err)
		if bodies := consumetest.InOrder(f.T, got.Deliveries); bodies == want {
			return
		} else if bodies != "" || !got.More {
			f.T.Fatalf("claimed %q, and More is %v; want %q", bodies, got.More, want)
		}
		f.Advance(100 * time.Millisecond)
	}
	f.T.Fatalf("%q has not been claimed after two seconds", want)
}

func TestSkippedMessagesShareAClaim(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, false, "a1 a2 b1 a3 c1 a4")
	first := f.WantClaim("the first", 1, "a1")
	f.WantClaim("other keys", 10, "b1 c1")
	f.Ack("a", first)
	rest := f.WantClaim("the rest of the key", 10, "a2 a3 a4")
	teststore.WantOps(t, "ack", f.Count(func() { f.Ack("a", rest) }), "settle 1")
}

func TestSkippedMessagesOfABatchShareItsBytes(t *testing.T) {
	const keys = 50
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(limitToOne)
	records := make([]batch.Record, 2*keys+1) // two of each key, and one behind them
	for i := range records {
		records[i] = batch.Record{Key: fmt.Append(nil, i/2), Body: make([]byte, 1000)}
	}
	f.AddRecords(seg, true, records)
	f.Ack("a", f.Claim("a", 2*keys))
	wantCount(t, "the second message of each key", f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: keys, MaxBytes: 120_000}), keys)
}

func TestScanWaitsForActiveKeysOnlyBriefly(t *testing.T) {
	for name, c := range map[string]struct {
		keys     int
		dynamoDB bool
		wait     time.Duration
	}{
		"few keys":         {15, true, 0},
		"dozens of keys":   {30, true, 600 * time.Millisecond},
		"hundreds of keys": {400, true, 3 * time.Second},
		"another store":    {400, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.TuneForDynamoDB = c.dynamoDB }})
			_, seg := f.CreateOrdered(nil)
			f.AddKeys(seg, true, strings.Repeat(eachKey(c.keys, "#held"), 20)+"other")
			f.Claim("a", c.keys)
			if c.wait > 0 {
				f.Advance(c.wait - time.Millisecond)
				latest := f.Millis().Add(3 * time.Second)
				got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
				if err != nil || len(got.Deliveries) != 0 || got.Next != latest {
					t.Errorf("claim = %+v, %v; want no messages until %d", got, err, latest)
				}
				f.Advance(time.Millisecond)
			}
			wantAfterSorts(f, "other")
		})
	}
}

func TestScanPassesKeysThatStayBlocked(t *testing.T) {
	for name, block := range map[string]func(*consumetest.Fixture, []consumetest.Received){
		"held": func(f *consumetest.Fixture, _ []consumetest.Received) { f.Advance(3 * time.Second) },
		"failed": func(f *consumetest.Fixture, held []consumetest.Received) {
			f.Release("a", held, consumetest.FailFor(time.Hour, ""))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{Change: onDynamoDB})
			m, seg := f.CreateOrdered(nil)
			f.AddKeys(seg, true, "first "+eachKey(400, "#held1")+eachKey(400, "#other #held2"))
			first, held := f.Claim("a", 1), f.Claim("a", 400)
			wantCount(t, "a further consumer", f.Claim("a", 1000), 0)
			teststore.WantOps(t, "claim of a consumer with acks", f.Count(func() {
				req := consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1000, Ack: consumetest.Receipts(first)}
				wantCount(t, "a consumer with acks", f.ClaimWith(req), 256)
			}), "get cursor 1, get head 1, take 1")

			block(f, held)
			wantCount(t, "the remaining keys", f.Claim("a", 1000), 400-256)
			if n := f.CountLeaves(m, seg); n != 0 {
				t.Errorf("the cursor has %d leaves, although its first record has room for the blocked messages", n)
			}
			f.WantValidCursors(m)
		})
	}
}

// A split takes many write units at once, so it is the last write that a throttled cursor admits.
func TestNewMessagesDoNotWaitForAThrottledSplit(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: onDynamoDB})
	_, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, true, eachKey(400, "#failed #other"))
	var failed, others []consumetest.Received
	for pair := range slices.Chunk(f.Claim("a", 800), 2) {
		failed, others = append(failed, pair[0]), append(others, pair[1])
	}
	f.Ack("a", others)
	f.Release("a", failed, consumetest.FailFor(time.Hour, ""))
	f.Advance(time.Second)
	f.AddKeys(seg, true, "new")

	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put chain", Fault: fault.Throttle})
	deps := f.DepsOn(f.Faulty(plan))
	onDynamoDB(&deps)
	got, err := consume.New(deps).Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", FreeSlots: new(1)})
	if err != nil || consumetest.InOrder(t, got.Deliveries) != "new" {
		t.Errorf("claim = %+v, %v; want the new message", got, err)
	}
}

func TestChainsAreListedInsteadOfLookedUp(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: onDynamoDB})
	m, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, true, strings.Repeat(eachKey(40, "#stuck"), 101)+"other")
	f.Claim("a", 40)
	f.Advance(3 * time.Second)
	wantAfterSorts(f, "other")
	if n := f.CountLeaves(m, seg); n < 32 {
		t.Fatalf("%d leaves, want more than the 16 marks that a claim lists for one key", n)
	}
	for range 3 { // until no more sorts follow
		f.Advance(cursors.DistributionTime / 2)
		f.WantClaim("nothing", 1, "")
	}

	f.AddKeys(seg, true, "new")
	f.WantClaim("a key without a chain", 1, "new")

	f.AddKeys(seg, true, eachKey(500, "#free"))
	teststore.WantOps(t, "claim of 500 keys", f.Count(func() { wantCount(t, "free keys", f.Claim("a", 500), 500) }),
		"get cursor 1, get head 1, get object 1, query 7, query chain 1, query cursor 2, query due 1, take 1")
	for i := range 40 { // some marks are within the first list, and some beyond it
		f.AddKeys(seg, false, fmt.Sprintf("%dstuck %[1]dnext", i))
		wantAfterSorts(f, fmt.Sprint(i, "next"))
	}
}

func TestStuckKeyDoesNotCloseSuccessorsOnDynamoDB(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: onDynamoDB})
	m, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, false, "stuck1")
	stuck := f.WantClaim("before the split", 1, "stuck1")
	m = publish(f, splitSegment(f, m, seg))
	f.AddKeys(m.Open[0], true, strings.Repeat("stuck2 ", 1100)+"other")
	f.WantClaim("while the predecessor may be drained soon", 10, "")
	f.Advance(500 * time.Millisecond)
	f.WantClaim("another key", 10, "other")
	if f.CountLeaves(m, m.Open[0]) == 0 {
		t.Fatal("the stuck key has no chain in the successor")
	}
	f.WantClaim("the chain waits for the predecessor", 10, "")
	f.Ack("a", stuck)
	f.WantClaim("after the ack", 1, "stuck2")
}

func TestBriefFailuresGetNoChains(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: onDynamoDB})
	m, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, true, eachKey(160, "#bad #good"))
	failOrAck := func() {
		for _, msg := range f.Claim("a", 1000) {
			if one := []consumetest.Received{msg}; strings.HasSuffix(msg.Body, "bad") {
				f.Release("a", one, consumetest.FailFor(time.Second, ""))
			} else {
				f.Ack("a", one)
			}
		}
	}
	failOrAck()
	f.AddKeys(seg, true, eachKey(100, "#early"))
	f.Advance(time.Second / 2)
	var early []consumetest.Received
	for range 500 {
		early = append(early, f.Claim("a", 1)...)
	}
	wantCount(t, "beside the retries", early, 100)
	f.Ack("a", early)
	if n := countChains(f, m, seg); n != 0 {
		t.Fatalf("%d keys have chains after one failure", n)
	}
	f.Advance(time.Second / 2)
	failOrAck()
	f.AddKeys(seg, false, "new")
	f.WantClaim("once the keys have failed twice", 10, "new")
	if retries := len(f.Cursor(m, seg).Retries); retries > 0 {
		t.Errorf("the keys that keep failing have %d retries in the first record", retries)
	}
}
