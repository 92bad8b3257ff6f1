package metatest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// testPayloadLists checks that payload records can be listed by the time in their IDs: each in one shard, in order, for
// any page size and in both directions.
func testPayloadLists(t *testing.T, h Harness) {
	s := open(t, h)
	const records = 300
	for i := range records {
		p := &record.Payload{ID: record.PayloadID(queue.Millis(1000+10*i), fmt.Sprintf("r%d", i)), Data: []byte{1}}
		s.must(meta.Put{Record: p, If: meta.Absent(), Version: 1})
	}
	s.must(meta.Put{Record: &record.Name{Name: "n"}, Version: 1})
	var want []string
	for i := range records {
		if at := queue.Millis(1000 + 10*i); at >= 1500 && at < 3000 {
			want = append(want, record.PayloadID(at, fmt.Sprintf("r%d", i)))
		}
	}
	for _, limit := range []int{1, 3, meta.MaxQueryLimit} {
		for _, reverse := range []bool{false, true} {
			var got []string
			full := 0
			for shard := range record.PayloadShards {
				q := record.PayloadsOf(shard, 1500, 3000, limit)
				q.Reverse = reverse
				ids := s.all(q)
				sorted := slices.IsSorted(ids)
				if reverse {
					sorted = slices.IsSortedFunc(ids, func(a, b string) int { return strings.Compare(b, a) })
				}
				if !sorted {
					t.Errorf("shard %d is not sorted: %v", shard, ids)
				}
				if len(ids) > 0 {
					full++
				}
				got = append(got, ids...)
			}
			slices.Sort(got)
			if !slices.Equal(got, want) || full < record.PayloadShards/2 {
				t.Errorf("limit %d, reverse %v: %d payloads of %d shards, want %d", limit, reverse, len(got), full, len(want))
			}
		}
	}
	whole := 0
	for shard := range record.PayloadShards {
		whole += len(s.all(meta.Range{PK: record.PayloadPK(shard), Limit: 7}))
	}
	if whole != records {
		t.Errorf("all shards hold %d payloads together, want %d", whole, records)
	}
}

// testPayloadExpiry checks that a payload record and its releases expire at the time in its ID and not before, however
// the record was written. A store that keeps payloads removes neither.
func testPayloadExpiry(t *testing.T, h Harness) {
	s := open(t, h)
	const visible, age = 1_000_000, 24 * time.Hour
	id := func(rest string) string { return record.ExpiringPayloadID(visible, age, rest) }
	end := record.PayloadExpires(id(""))
	s.must(putHead(newHead()))
	appended, transacted := appendOf(ref(1, 1)), appendOf(ref(2, 1))
	appended.Payload = &record.Payload{ID: id("appended"), Data: []byte{1}}
	transacted.Payload = &record.Payload{ID: id("transacted"), Data: []byte{2}}
	s.must(appended)
	if _, err := s.Transact(t.Context(), []meta.Op{transacted}); err != nil {
		t.Fatal(err)
	}
	release := &record.ObjectRelease{Run: record.Run{Object: id("put"), Inline: true, Count: 1, Total: 2}}
	expiring := []meta.Record{appended.Payload, transacted.Payload, &record.Payload{ID: id("put"), Data: []byte{3}}, release}
	for _, r := range expiring[2:] {
		s.must(meta.Put{Record: r, If: meta.Absent(), Version: 1})
	}
	stays := []meta.Record{
		&record.Payload{ID: record.PayloadID(visible, "old"), Data: []byte{4}}, &record.Payload{ID: "x", Data: []byte{5}},
		&record.ObjectRelease{Run: record.Run{Object: record.PayloadID(visible, "old"), Inline: true, Count: 1, Total: 2}},
		&record.ObjectRelease{Run: record.Run{Object: id("of an object"), Count: 1, Total: 2}},
	}
	for _, r := range stays {
		s.must(meta.Put{Record: r, If: meta.Absent(), Version: 1})
	}
	checkExists := func(when string, want bool, records []meta.Record) {
		t.Helper()
		for _, r := range records {
			if got := s.find(r.Key()); (got != nil) != want {
				t.Errorf("%s, %s exists: %v, want %v", when, r.Key(), !want, want)
			}
		}
	}
	h.Expire(t, s.Store, end-1)
	checkExists("before its time", true, expiring)
	h.Expire(t, s.Store, end.Add(time.Second))
	checkExists("after its time", h.KeepsPayloads, expiring)
	checkExists("without expiry", true, stays)
	for shard := range record.PayloadShards {
		if ids := s.all(record.PayloadsOf(shard, 0, end.Add(age), 9)); slices.ContainsFunc(ids, func(id string) bool { return record.PayloadExpires(id) != 0 }) {
			t.Errorf("records that expire are listed by their time: %v", ids)
		}
	}
}
