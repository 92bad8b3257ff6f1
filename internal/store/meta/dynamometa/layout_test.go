package dynamometa

import (
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// render formats an attribute deterministically.
func render(v types.AttributeValue) string {
	switch v := v.(type) {
	case *types.AttributeValueMemberS:
		return fmt.Sprintf("%q", v.Value)
	case *types.AttributeValueMemberN:
		return v.Value
	case *types.AttributeValueMemberB:
		return "0x" + hex.EncodeToString(v.Value)
	case *types.AttributeValueMemberL:
		var parts []string
		for _, e := range v.Value {
			parts = append(parts, render(e))
		}
		return "[" + strings.Join(parts, " ") + "]"
	case *types.AttributeValueMemberM:
		return "{" + strings.Join(renderAttrs(v.Value), " ") + "}"
	}
	return "?"
}

func renderAttrs(raw attrs) []string {
	var parts []string
	for name, v := range raw {
		parts = append(parts, name+"="+render(v))
	}
	slices.Sort(parts)
	return parts
}

func sampleHead() *record.Head {
	h := &record.Head{
		Segment: "seg", Sealed: true, Epoch: 3, Range: queue.SlotRange{Lo: 1, Hi: 9}, Start: 2, Next: 12, Bytes: 77, TailFirst: 7,
		Tail:       []record.Ref{{Kind: record.RefBatch, ID: record.RefID{1}, Object: "o", Len: 4, Count: 5, Created: 6, Bytes: 7}},
		LastAppend: 5000, Producers: record.Producers{{ID: "p", ProducerState: record.ProducerState{Sequence: 258, First: 7, Count: 5, At: 4999}}},
		Load: record.Load{Commits: 12},
	}
	h.Load.Buckets[15] = 4
	return h
}

func sampleCursor() *record.Cursor {
	part := func(lo, hi queue.Offset, at queue.Millis) record.Part {
		return record.Part{OffsetRange: span{Lo: lo, Hi: hi}, Expires: at}
	}
	one, two := queue.ClaimID{1}, queue.ClaimID{2}
	return &record.Cursor{
		Subscription: "sub", Segment: "seg", Committed: 3, Next: 30,
		Claims: map[queue.ClaimID]record.Claim{
			one: {ID: one, Attempt: 1, Parts: []record.Part{part(3, 10, 900)}},
			two: {ID: two, Attempt: 2, Parts: []record.Part{part(12, 14, 901), part(14, 15, 902)}},
		},
		Done:    []span{{Lo: 10, Hi: 12}},
		Retries: []record.Retry{{OffsetRange: span{Lo: 15, Hi: 30}, Attempts: 2, NotBefore: 800, Isolate: true, Reason: "why"}},
	}
}

// samplePackedCursor has just enough skipped runs to be packed.
func samplePackedCursor() *record.Cursor {
	id := queue.ClaimID{1}
	c := &record.Cursor{
		Subscription: "sub", Segment: "seg", Committed: 3, Next: 79,
		Claims: map[queue.ClaimID]record.Claim{id: {ID: id, Attempt: 1, Parts: []record.Part{{OffsetRange: span{Lo: 3, Hi: 5}, Expires: 900}}}},
	}
	for off := queue.Offset(5); off < 39; off += 2 {
		c.Retries = append(c.Retries, record.Retry{OffsetRange: span{Lo: off, Hi: off + 1}})
		c.Done = append(c.Done, span{Lo: off + 1, Hi: off + 2})
	}
	c.Retries = append(c.Retries, record.Retry{OffsetRange: span{Lo: 39, Hi: 79}, Attempts: 2})
	return c
}

func sampleDistributedLeaf() *record.Cursor {
	return &record.Cursor{
		Subscription: "sub", Segment: "seg", Leaf: "0000000000000003", Committed: 3, Next: 30,
		Leaves:  record.Leaves{Distribution: record.Distribution{State: record.DistributionWritten, At: 800}},
		Retries: []record.Retry{{OffsetRange: span{Lo: 3, Hi: 30}, NotBefore: 800}},
	}
}

// TestGolden pins the layouts h1, c1, c2 and c3, and the expiry attribute. Tables keep these forever, so any change needs a new
// layout.
func TestGolden(t *testing.T) {
	for _, tc := range []struct {
		name string
		item meta.Item
		want string
	}{
		{"head", meta.Item{Record: sampleHead(), Version: 258}, `b15=4 e=3 hi=9 k="h1" la=5000 lc=12 lo=1 n=12 ` +
			`p={p=0x0000000000000102058e4e} pf={p=7} pk="s/seg" s=1 sk="head" st=2 ` +
			`t=[0x010001000000000000000000000000000000016f04050c07] tf=7 v=0x0000000000000102 y=77`},
		{
			"head with evicted producers",
			meta.Item{Record: &record.Head{Segment: "seg", ProducersEvicted: true}, Version: 1},
			`e=0 hi=0 k="h1" la=0 lo=0 n=0 p={} pf={} pk="s/seg" pm=1 sk="head" st=0 t=[] tf=0 v=0x0000000000000001`,
		},
		{"cursor", meta.Item{Record: sampleCursor(), Version: 1}, `c={010000000000000000000000={a=1 h=10 l=3 s=0 x=900} ` +
			`020000000000000000000000={a=2 p=0x0c028a0e0e018c0e s=0}} d={10=12} f=3 k="c1" n=30 pk="c/sub/seg" ` +
			`r={15=0x0f05c00c776879} sk="cursor" v=0x0000000000000001`},
		{
			"cursor with leaves",
			meta.Item{Record: &record.Cursor{Subscription: "sub", Segment: "seg", Committed: 9, Next: 9, Leaves: record.Leaves{Version: 2, End: 9}}, Version: 1},
			`c={} d={} e=9 f=9 k="c2" m=0 n=9 pk="c/sub/seg" r={} sk="cursor" v=0x0000000000000001 w=2`,
		},
		{"packed cursor", meta.Item{Record: samplePackedCursor(), Version: 1}, `c={010000000000000000000000={a=1 h=5 l=3 s=0 x=900}} d={} f=3 k="c1" n=79 ` +
			`pk="c/sub/seg" r={39=0x280400} s=0x0d08` + strings.Repeat("0605", 17) + ` sk="cursor" v=0x0000000000000001`},
		{"distributed leaf", meta.Item{Record: sampleDistributedLeaf(), Version: 1}, `c={} d={} e=0 f=3 g=2 k="c3" m=0 n=30 pk="c/sub/seg" ` +
			`r={3=0x1b00c00c} sk="leaf/0000000000000003" u=800 v=0x0000000000000001 w=0`},
	} {
		raw, err := encodeItem(&tc.item)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(renderAttrs(raw), " "); got != tc.want {
			t.Errorf("%s is\n%s, want\n%s", tc.name, got, tc.want)
		}
		got, err := decodeItem(tc.item.Record.Key(), raw)
		if err != nil || fmt.Sprintf("%+v", got.item.Record) != fmt.Sprintf("%+v", tc.item.Record) || got.item.Version != tc.item.Version {
			t.Errorf("%s is read as %+v, %v", tc.name, got.item, err)
		}
	}
	raw, err := encodeItem(&meta.Item{Record: &record.Attempt{Topic: "t", Token: "x", Expires: 5001}})
	if err != nil || render(raw[attrTTL]) != "6" {
		t.Errorf("an attempt's item is %v, %v", raw, err)
	}
}

// TestDamagedItems removes each attribute or changes its type. Decoding must fail with KindCorrupt and never panic.
func TestDamagedItems(t *testing.T) {
	optional := map[string]bool{attrPK: true, attrSK: true, headSealed: true, headBytes: true, headCommits: true, "b15": true}
	for _, r := range []meta.Record{sampleHead(), sampleCursor(), &record.Name{Name: "n"}} {
		raw, err := encodeItem(&meta.Item{Record: r, Version: 1})
		if err != nil {
			t.Fatal(err)
		}
		for name := range raw {
			for what, v := range map[string]types.AttributeValue{
				"gone": nil, "a flag": &types.AttributeValueMemberBOOL{}, "negative": number(-1), "no number": &types.AttributeValueMemberN{Value: "1e3"},
				"text": text("x"), "short": binaryOf([]byte{0x80}), "a map": mapOf(attrs{"x": binaryOf([]byte{0x80})}),
				"a list": &types.AttributeValueMemberL{Value: []types.AttributeValue{binaryOf(nil)}},
			} {
				bad := make(attrs)
				for k, v := range raw {
					bad[k] = v
				}
				bad[name] = v
				if v == nil {
					delete(bad, name)
				}
				_, err := decodeItem(r.Key(), bad)
				negative := name == headLast && what == "negative" // a negative time is valid
				fits := optional[name] || negative || r.Kind() == meta.KindName && name == attrVersion
				if !fits && !queue.Is(err, queue.KindCorrupt) || err != nil && !queue.Is(err, queue.KindCorrupt) {
					t.Errorf("%s with %q %s: got %v", r.Kind(), name, what, err)
				}
			}
		}
	}
}

func TestDamagedDistribution(t *testing.T) {
	for name, damage := range map[string]func(attrs){
		"no state":        func(raw attrs) { delete(raw, curDistributionState) },
		"no time":         func(raw attrs) { delete(raw, curDistributionAt) },
		"state 0":         func(raw attrs) { raw[curDistributionState] = number(0) },
		"unknown state":   func(raw attrs) { raw[curDistributionState] = number(200) },
		"next state":      func(raw attrs) { raw[curDistributionState] = number(uint64(record.DistributionSorting + 1)) },
		"state overflows": func(raw attrs) { raw[curDistributionState] = number(257) },
	} {
		leaf := sampleDistributedLeaf()
		raw, err := encodeItem(&meta.Item{Record: leaf})
		if err != nil {
			t.Fatal(err)
		}
		damage(raw)
		if _, err := decodeItem(leaf.Key(), raw); !queue.Is(err, queue.KindCorrupt) {
			t.Errorf("%s: got %v, want KindCorrupt", name, err)
		}
	}
}

// FuzzBinary decodes arbitrary bytes in the binary attributes.
func FuzzBinary(f *testing.F) {
	f.Add([]byte{0, 0, 0, 0, 0, 0, 1, 2, 5, 0x8e, 0x4e})
	f.Add([]byte{0x0c, 2, 0x8a, 0x0e})
	f.Add([]byte{0x0f, 5, 0xc0, 0x0c, 'w'})
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, ok := decodeProducer(binaryOf(b)); ok {
			if got, ok := decodeProducer(producerAttr(p)); !ok || got != p {
				t.Errorf("producer %+v was decoded as %+v", p, got)
			}
		}
		c := sampleCursor()
		raw, err := encodeItem(&meta.Item{Record: c})
		if err != nil {
			t.Fatal(err)
		}
		packed := maps.Clone(raw)
		packed[curPacked] = binaryOf(b)
		if _, err := decodeItem(c.Key(), packed); err != nil && !queue.Is(err, queue.KindCorrupt) {
			t.Error(err)
		}
		objectOf(raw, curRetries)["15"] = binaryOf(b)
		objectOf(raw, curClaims)["020000000000000000000000"].(*types.AttributeValueMemberM).Value[claimParts] = binaryOf(b)
		if _, err := decodeItem(c.Key(), raw); err != nil && !queue.Is(err, queue.KindCorrupt) {
			t.Error(err)
		}
	})
}

func TestBelow(t *testing.T) {
	for _, tc := range [][2]string{{"b", "a\U0010FFFF\U0010FFFF\U0010FFFF\U0010FFFF"}, {"a\x01", "a"}, {"a\uE000", "a\uD7FF\U0010FFFF\U0010FFFF\U0010FFFF\U0010FFFF"}} {
		if got := below(tc[0]); got != tc[1] || got >= tc[0] {
			t.Errorf("below(%q) = %q, want %q", tc[0], got, tc[1])
		}
	}
}

// TestLongestTrim checks that the largest roll, of a full tail and as many producers as fit into a transaction, stays
// within DynamoDB's expression limits of 4 KB and 300 operators.
func TestLongestTrim(t *testing.T) {
	h := &record.Head{Segment: "seg"}
	for i := range queue.MaxTailRefs {
		h.Tail = append(h.Tail, record.Ref{Count: 1, ID: record.RefID{byte(i)}})
	}
	for i := range meta.MaxTransactOps {
		h.Producers = h.Producers.With(fmt.Sprint("producer ", i), record.ProducerState{Sequence: 1, At: 1})
	}
	e := headPlan(record.Trim{Segment: "seg", Count: len(h.Tail), Evict: h.Producers, ProducersEvicted: true}, h)
	condition, update := *e.condition(), *e.update()
	if len(condition) > 4<<10 || len(update) > 4<<10 || strings.Count(condition, "=")+strings.Count(condition, " AND ") > 300 {
		t.Errorf("the condition has %d bytes, the update %d", len(condition), len(update))
	}
}
