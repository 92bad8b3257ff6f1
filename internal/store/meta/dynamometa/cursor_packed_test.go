package dynamometa

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// randomCursor returns a valid first record with n skipped runs. Some of them touch each other.
func randomCursor(rng *rand.Rand, n int) *record.Cursor {
	start := queue.Offset(rng.Uint64N(uint64(queue.MaxOffset/2)) >> rng.IntN(64))
	c := &record.Cursor{Subscription: "sub", Segment: "seg", Committed: start, Next: start, Claims: map[queue.ClaimID]record.Claim{}}
	next := func() span {
		lo := c.Next
		c.Next += 1 + queue.Offset(rng.IntN(1<<rng.IntN(20)))
		return span{Lo: lo, Hi: c.Next}
	}
	for i := range n {
		c.Retries = append(c.Retries, record.Retry{OffsetRange: next()})
		switch rng.IntN(4) {
		case 0:
			c.Done = append(c.Done, next())
		case 1:
			id := queue.ClaimID{byte(i)}
			c.Claims[id] = record.Claim{ID: id, Attempt: 1, Parts: []record.Part{{OffsetRange: next(), Expires: 900}}}
		case 2: // any one field keeps a retry from being packed
			r := []record.Retry{{Attempts: 1}, {NotBefore: 1}, {Isolate: true}, {Reason: "why"}, {FirstDelivered: 1}}[rng.IntN(5)]
			r.OffsetRange = next()
			c.Retries = append(c.Retries, r)
		}
	}
	return c
}

func itemOf(t *testing.T, c *record.Cursor) attrs {
	t.Helper()
	raw, err := encodeItem(&meta.Item{Record: c})
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func wantDecoded(t *testing.T, raw attrs, want *record.Cursor) {
	t.Helper()
	if err := want.Check(); err != nil {
		t.Fatal(err)
	}
	got, err := decodeItem(want.Key(), raw)
	if err != nil {
		t.Fatal(err)
	}
	if fmt.Sprintf("%+v", got.item.Record) != fmt.Sprintf("%+v", want) {
		t.Fatalf("got\n%+v, want\n%+v", got.item.Record, want)
	}
}

func TestPackedCursorRoundTrip(t *testing.T) {
	rng := seed.Rand(t)
	for n := range 200 {
		c := randomCursor(rng, n)
		raw := itemOf(t, c)
		if packed := raw[curPacked] != nil; packed != (n > maxUnpackedRuns) {
			t.Fatalf("%d runs: packed is %t", n, packed)
		}
		wantDecoded(t, raw, c)
	}
}

func TestLeafIsNotPacked(t *testing.T) {
	leaf := samplePackedCursor()
	leaf.Leaf = "0000000000000003"
	raw := itemOf(t, leaf)
	if raw[curPacked] != nil {
		t.Error("the leaf is packed, so each claim of a skipped run would need a read")
	}
	wantDecoded(t, raw, leaf)
}

// Older programs stored all runs in the maps, and blind updates still add them there.
func TestUnpackedItemIsReadAndThenPacked(t *testing.T) {
	c := samplePackedCursor()
	raw := itemOf(t, c)
	delete(raw, curPacked)
	for off := queue.Offset(5); off < 39; off += 2 {
		objectOf(raw, curRetries)[offsetKey(off)] = binaryOf([]byte{1, 0, 0})
		objectOf(raw, curDone)[offsetKey(off+1)] = number(off + 2)
	}
	wantDecoded(t, raw, c)

	cur, err := decodeItem(c.Key(), raw)
	if err != nil {
		t.Fatal(err)
	}
	if e := compactPlan(cur); e != nil {
		t.Errorf("a compaction sets %v and removes %v, although no entry is stale", e.set, e.remove)
	}
	skip := record.ClaimUpdate{Subscription: "sub", Segment: "seg", From: 79, To: 80, AddRetries: []record.Retry{{OffsetRange: span{Lo: 79, Hi: 80}}}}
	if !repacks(skip, raw, afterClaim(skip, &cur)) {
		t.Error("an update that skips another message leaves the item unpacked")
	}
}

func TestMapsApplyBesidePackedRuns(t *testing.T) {
	c := samplePackedCursor()
	raw := itemOf(t, c)
	objectOf(raw, curDone)["3"] = number(4) // an ack
	objectOf(raw, curDone)["6"] = number(7) // left by a compaction that ran out of its budget
	objectOf(raw, curRetries)["79"], raw[curNext] = binaryOf([]byte{1, 0, 0}), number(80)

	c.Committed, c.Claims[queue.ClaimID{1}].Parts[0].Lo = 4, 4
	c.Next, c.Retries = 80, append(c.Retries, record.Retry{OffsetRange: span{Lo: 79, Hi: 80}})
	wantDecoded(t, raw, c)
}

func TestMalformedPackedRuns(t *testing.T) {
	run := func(length queue.Offset, kind uint64) []byte {
		return binary.AppendUvarint(nil, uint64(length)<<runKindBits|kind)
	}
	for name, v := range map[string]types.AttributeValue{
		"not binary":             text("x"),
		"unknown kind":           binaryOf(run(1, runSkipped+1)),
		"truncated number":       binaryOf(append(run(3, runDone), 0x80)),
		"number overflows":       binaryOf(append(bytes.Repeat([]byte{0xff}, 10), 1)),
		"run beyond any offset":  binaryOf(run(queue.MaxOffset+1, runDone)),
		"runs beyond any offset": binaryOf(slices.Concat(run(queue.MaxOffset, runElsewhere), run(1, runSkipped))),
	} {
		c := samplePackedCursor()
		raw := itemOf(t, c)
		raw[curPacked] = v
		if _, err := decodeItem(c.Key(), raw); !queue.Is(err, queue.KindCorrupt) {
			t.Errorf("%s: got %v, want KindCorrupt", name, err)
		}
	}
}

// The attribute has no checksum, so changed bytes may still be valid. They must never yield runs that overlap or wrap around.
func TestChangedPackedRunsAreRejectedOrDisjoint(t *testing.T) {
	rng := seed.Rand(t)
	for range 2000 {
		c := randomCursor(rng, 20)
		b := packRuns(c, skippedRuns(c.Retries))
		b = b[:1+rng.IntN(len(b))]
		b[rng.IntN(len(b))] = byte(rng.Uint32())
		f := fields{m: attrs{curPacked: binaryOf(b)}}
		done, skipped := f.packed()
		if f.err != nil {
			continue
		}
		runs, total := slices.Concat(done, skipped), 0
		for _, r := range runs {
			if r.Lo > r.Hi || r.Hi > queue.MaxOffset {
				t.Fatalf("%x has the run %v", b, r)
			}
			total += r.Len()
		}
		for _, r := range record.JoinRanges(runs) {
			total -= r.Len()
		}
		if total != 0 {
			t.Fatalf("%x has the overlapping runs %v and %v", b, done, skipped)
		}
	}
}
