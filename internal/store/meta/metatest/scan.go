package metatest

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// testScan holds that a scan finds every record once, whatever the size of its pages, with each partition but those of payloads in
// one piece and in order. Wrappers of a store are no Scanners.
func testScan(t *testing.T, h Harness) {
	s := open(t, h)
	scanner, ok := s.Store.(meta.Scanner)
	if !ok {
		return
	}
	want := make(map[meta.Key]bool)
	for i := range 30 {
		recs := []meta.Record{
			&record.Segment{Topic: queue.TopicID(fmt.Sprint(i % 4)), ID: queue.SegmentID(fmt.Sprintf("%03d", i))},
			&record.Payload{ID: record.PayloadID(queue.Millis(i), "x"), Data: []byte{1}},
			&record.Name{Name: fmt.Sprint(i)},
		}
		for _, r := range recs {
			s.must(meta.Put{Record: r, Version: 1})
			want[r.Key()] = true
		}
	}
	for _, limit := range []int{1, 7, meta.MaxQueryLimit} {
		seen, ended := make(map[meta.Key]bool), make(map[string]bool)
		var last meta.Key
		for more := true; more; {
			var found []meta.Scanned
			var err error
			if found, more, err = scanner.Scan(t.Context(), last, limit); err != nil || len(found) > limit || len(found) == 0 && more {
				t.Fatalf("%d records, more %v, %v", len(found), more, err)
			}
			for _, r := range found {
				switch {
				case r.Err != nil || r.Record.Key() != r.Key || !want[r.Key] || seen[r.Key]:
					t.Errorf("found %+v, seen before: %v", r, seen[r.Key])
				case r.Record.Kind() == meta.KindPayload: // in any order
				case ended[r.Key.PK] || r.Key.PK == last.PK && r.Key.SK <= last.SK:
					t.Errorf("%s comes after %s", r.Key, last)
				case r.Key.PK != last.PK:
					ended[last.PK] = true
				}
				seen[r.Key], last = true, r.Key
			}
		}
		if len(seen) != len(want) {
			t.Errorf("by %d: %d records of %d", limit, len(seen), len(want))
		}
	}
}
