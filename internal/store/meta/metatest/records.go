package metatest

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// everyKind returns records of many kinds, with most fields set.
func everyKind() []meta.Record {
	head := newHead(ref(1, 2), ref(2, 3))
	head.Producers = head.Producers.With("p/ü", record.ProducerState{Sequence: 1 << 60, First: 1, Count: 2, At: 1999})
	head.Load.Commits, head.Load.Buckets[7] = 5, 5
	full := record.Ref{
		Kind: record.RefPayload, Inline: true, ID: record.RefID{1, 2}, Object: "uploads/x", Pos: 7, Len: 8, First: 9, Count: 1,
		Prefix: 10, CRC: 11, HasCRC: true, Created: 12_000, Visible: 13_000, DefaultTTL: 14, MinExpires: 15_000, MaxExpires: 16_000,
		Bytes: 17, Slot: 65535, Key: []byte("key"), Headers: []byte{0, 1}, Total: 18, Reference: record.RefID{19},
	}
	home := queue.DelayedID{Visible: 4000, Entry: "ent0000000000000", Index: 3}
	return []meta.Record{
		&record.Name{Name: "shop.orders", Topic: topID, Created: 1},
		&record.Topic{ID: topID, State: record.TopicOpen, Epoch: 4, Config: record.TopicConfig{
			DefaultDelay: time.Second, MinSegments: 1, Attributes: map[string]string{"a": "<b>"},
		}},
		&record.Segment{Topic: topID, ID: segID, Range: queue.Ring(), Predecessors: []queue.SegmentID{"x"}},
		head,
		&record.RefPage{Segment: segID, First: 77, Refs: []record.Ref{full}},
		&record.Payload{ID: "0001", Data: []byte{0, 255, 0}},
		&record.Subscription{Topic: topID, Name: "s", ID: subID, Cut: map[queue.SegmentID]queue.Offset{segID: 3}},
		&record.Cursor{
			Subscription: subID, Segment: segID, Committed: 3, Next: 9,
			Claims:  map[queue.ClaimID]record.Claim{claimID(1): claim(1, 3, 5, 9000)},
			Done:    []record.OffsetRange{span(5, 7)},
			Retries: []record.Retry{{OffsetRange: span(7, 9), Attempts: 2, NotBefore: 8000, Isolate: true, Reason: "why"}},
		},
		&record.Cursor{
			Subscription: subID, Segment: segID, Leaf: "0000000000000003", Committed: 3, Next: 9,
			Claims:  map[queue.ClaimID]record.Claim{claimID(1): {ID: claimID(1), Attempt: 2, Parts: claim(1, 3, 7, 9000).Parts, FirstDelivered: 6000}},
			Retries: []record.Retry{{OffsetRange: span(7, 9), Attempts: 2, NotBefore: 8000, Reason: "why", FirstDelivered: 7000}},
		},
		&record.Delayed{
			Topic: topID, Shard: 2, Visible: 5000, ID: "ent0000000000001", Ref: full,
			Slots: []queue.Slot{3, 3, 65535}, Removed: []uint32{1}, Home: &home,
		},
		&record.Redirect{Topic: topID, Home: home, Visible: 5000, Entry: "ent0000000000001"},
		&record.Dedup{Topic: topID, Hash: "00ff", Commit: record.DedupCommit{Segment: segID, Until: 1 << 45}, Index: 2},
		&record.DedupOutcome{Topic: topID, Commit: "s/p/3", Stored: true, Offset: 11, Expires: 1 << 45},
		&record.JobIndex{
			JobIndexID: record.JobIndexID{Owner: string(topID), Subject: string(segID)}, Pivot: 8, Expires: 1 << 45,
			Refs: []record.IndexedRef{{Segment: segID, ID: record.RefID{1}, Count: 3}}, Runs: []record.JobRun{{Position: 7, Count: 3}},
			Submitted: []record.TimeRun{{At: 900, Count: 1}, {At: 700, Count: 2}}, Replayed: true,
		},
		&record.Attempt{Topic: topID, Token: "k-abc", Hash: "00", Nonce: [16]byte{9}, Response: []byte("{}"), Expires: 1 << 45},
		&record.Lease{Name: "compact/x", Owner: "o", Epoch: 3, TTL: time.Minute, Free: true, Value: 5},
		&record.Work{Due: 5000, Segment: segID},
		&record.Garbage{Due: 5002, ID: "y", Recheck: true, Runs: []record.Run{{Object: "b", Inline: true}}},
		&record.Garbage{Due: 5001, ID: "x", Pending: true, Runs: []record.Run{full.Owned(), {Object: "b", Pos: 1, First: 2, Count: 3, Total: 4}}},
		&record.ObjectReference{Object: "0001", Inline: true, ID: "0a", Total: 2, Created: 6},
		&record.ObjectRelease{Run: full.Owned()},
		&record.Tombstone{Object: "uploads/x", Expires: 1 << 45},
		&record.Progress{Name: "uploads", After: "uploads/x", Again: 7},
		&record.ArchivedSegment{Segment: record.Segment{Topic: topID, ID: segID, Range: queue.Ring(), Epoch: 2, Sealed: 8}, Next: 3},
		&record.FilesCheckpoint{Topic: topID, Due: 9, Marks: map[queue.SegmentID]record.FilesMark{segID: {Next: 3, Bytes: 4}}, Plan: []record.FilesRange{{Segment: segID, To: 3}}},
		&record.Redrive{Topic: topID, ID: "r", State: record.RedriveRunning, Ends: map[queue.SegmentID]queue.Offset{segID: 9}},
		&record.RedriveRequest{Topic: topID, Subscription: "s", ID: "r"},
		&record.CleanerCheckpoint{Topic: topID, Due: 9, Marks: map[queue.SegmentID]record.CleanerMark{segID: {Clean: 3}}, Pass: &record.CleanerPass{Expire: true}},
		&record.RateBuckets{
			RateShard: record.RateShard{Topic: topID, Subscription: "workers", Number: 8},
			Buckets:   []record.RateBucket{{Key: 7, Used: 1_500_000, At: 9}}, Expires: 1 << 45,
		},
		&record.Consumers{Subscription: subID, Recent: []record.Consumer{{Name: "web-1:42", Seen: 9, EmptyPoll: 8}}, Expires: 1 << 45},
		&record.Roster{ID: "id", Revision: 2, Expires: 1 << 45, Members: []record.RosterMember{{Subscription: subID, Name: "web-1:42"}}},
		&record.RosterTimes{ID: "id", Revision: 2, Written: 12, Expires: 1 << 45, Times: []record.MemberTimes{{Seen: 9, EmptyPoll: 8}}},
		&record.TriggerState{Trigger: "a", Owner: 1 << 63, Until: 9, Expires: 1 << 45},
		&record.ReaderGroup{Topic: topID, Name: "g", Epoch: 4, Pending: []record.PendingSegment{{ID: segID, Epoch: 2, Range: queue.Ring(), Offset: 3}}},
		&record.ReaderMember{Topic: topID, Group: "g", ID: "a", Epoch: 3, Leases: []record.SegmentLease{{Segment: segID, Epoch: 4, Offset: 5}}},
		&record.RetentionWork{Due: 5000, Topic: topID},
		&record.Schedule{Topic: topID, Name: "s", Timing: record.Timing{Cron: "@daily", Zone: "UTC"}, Message: record.ScheduledMessage{Body: []byte{255}}, Next: 5000},
		&record.Occurrence{At: 5000, Topic: topID, Name: "s"},
		&record.Retained{Topic: topID, Due: 5000, Dropped: map[record.DropReason]record.Dropped{record.DropBytes: {Messages: 1}}, Unread: map[string]uint64{"s": 1}},
		&record.Archive{Topic: topID, Segments: 1, Messages: 3, Bytes: 9},
		&record.Format{Number: 2},
		&record.Server{ID: "a", Address: "http://127.0.0.1:1", Interval: time.Second},
		&record.Assignments{Segments: []record.Assignment{{Topic: "t", Segment: "s", Owner: "a"}}},
		&record.PeerSecret{Secret: []byte("example")},
		&record.SigningKey{PrivateKey: []byte("key"), Certificate: []byte("certificate")},
		&record.LossReport{ID: "id", Primary: 1, Found: 2, Expires: 1 << 42, Ranges: []record.LostRange{
			{Topic: "t", Segment: "s", Entry: "e", Visible: 3, First: 4, End: 5, Since: 6, Until: 7},
		}},
		&record.KeyList{Subscription: subID, Segment: segID, Last: 8, Keys: []record.KeyHash{1<<64 - 1, 0, 7}, Expires: 1 << 45},
		&record.UnlocatedJobs{Topic: topID, ID: "id", Records: [][2]string{{"pk", "sk"}}, Written: 1, Expires: 1 << 45},
		&record.CancelMarks{Owner: string(topID), Segment: segID, First: 1024, Requested: record.BlockSet{3}, Confirmed: record.BlockSet{1}},
		&record.JobProgress{Owner: string(topID), Job: queue.MessageID{Segment: segID, Offset: 7}, Round: subID, Expires: 1 << 45, Value: []byte("40")},
		&record.JobCounter{Round: subID, Shard: 31, JobCounts: record.JobCounts{
			Succeeded: 3, DeadLettered: 2, DelayedDeadLettered: 1, Cancelled: 4, DelayedCancelled: 5, Retried: 6, Foreign: 7,
		}},
		&record.Activity{Subject: topID, Name: "orders", Due: 1, Since: 2, Until: 4, AffectsOthersUntil: 3},
		&record.GroupPosition{Segment: segID, Members: 7, Next: 3, Through: "a", End: 5, Advanced: 9},
		&record.GroupMembers{Segment: segID, IDs: []queue.SubscriptionID{"a", "b"}, Ahead: map[queue.SubscriptionID]queue.Offset{"b": 6}},
		&record.OutboxCheckpoint{Outbox: "id", Database: "app", Batch: 7, Token: "token", Sent: []byte{5}, Closed: true},
	}
}

// testRecordsRoundTrip checks that Get and Query return each record as it was written.
func testRecordsRoundTrip(t *testing.T, h Harness) {
	s := open(t, h)
	for i, r := range everyKind() {
		want := &meta.Item{Record: r, Version: meta.Version(i + 1)}
		res := s.must(meta.Put{Record: r, If: meta.Absent(), Version: want.Version})
		want.Size = res.Item.Size // each driver has its own measure, but its reads must agree with its result
		s.sameItem(r.Kind().String()+" as returned", &res.Item, want)
		if kind := record.KindAt(r.Key()); kind != r.Kind() && (kind != meta.KindWork || r.Kind() != meta.KindGarbage) {
			t.Errorf("KindAt(%s) = %s, want %s", r.Key(), kind, r.Kind())
		}
		s.sameItem(r.Kind().String()+" by get", s.find(r.Key()), want)
		page, err := s.Query(t.Context(), meta.Range{PK: r.Key().PK, From: r.Key().SK, To: meta.After(r.Key().SK), Limit: 10})
		if err != nil || len(page.Items) != 1 || page.More {
			t.Errorf("query %s: %+v, %v", r.Kind(), page, err)
			continue
		}
		s.sameItem(r.Kind().String()+" by query", &page.Items[0], want)
	}
}

// testInvalidInput checks that malformed input is rejected with KindInvalid.
func testInvalidInput(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead()))
	s.must(meta.Put{Record: &record.Cursor{Subscription: subID, Segment: segID, Next: 5}, Version: 1})
	long := strings.Repeat("x", 4096)
	twice := claimNew(1, 5, 10)
	twice.Done = []record.OffsetRange{span(9, 10)}
	loses := claimNew(1, 5, 10)
	loses.To = 11
	noPayloadID := appendOf(ref(1, 1))
	noPayloadID.Payload = &record.Payload{Data: []byte("x")}
	nameless := appendOf(ref(1, 1))
	nameless.Producer = &record.Sequence{}
	badID := appendOf(ref(1, 1))
	badID.Payload = &record.Payload{ID: "a\x00b"}
	backwards := ackOf(1)
	backwards.Done = []record.OffsetRange{span(3, 2)}
	longReason := ackOf(1)
	longReason.Release = []record.Retry{{OffsetRange: span(1, 2), Reason: long}}
	for name, op := range map[string]meta.Op{
		"put of nothing":           meta.Put{Version: 1},
		"put without version":      meta.Put{Record: &record.Topic{ID: topID}},
		"key with an empty part":   meta.Put{Record: &record.Name{}, Version: 1},
		"key with a NUL":           meta.Put{Record: &record.Name{Name: "a\x00b"}, Version: 1},
		"key that is too long":     meta.Put{Record: &record.Name{Name: long}, Version: 1},
		"delete without key":       meta.Delete{},
		"append of nothing":        appendOf(),
		"append of an empty ref":   appendOf(ref(1, 0)),
		"append of too many":       appendOf(refs(1, queue.MaxAppendRefs+1)...),
		"append of one ref twice":  appendOf(ref(1, 1), ref(1, 1)),
		"payload without id":       noPayloadID,
		"payload id with a NUL":    badID,
		"producer without id":      nameless,
		"trim of a negative count": record.Trim{Segment: segID, Count: -1},
		"reversed claim":           record.ClaimUpdate{Subscription: subID, Segment: segID, From: 6, To: 5},
		"claim with an overlap":    twice,
		"claim with a gap":         loses,
		"reversed ack":             backwards,
		"reason too long":          longReason,
	} {
		if _, err := s.Apply(t.Context(), op); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%s: got %v, want KindInvalid", name, err)
		}
		if _, err := s.Transact(t.Context(), []meta.Op{op}); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%s in a transaction: got %v, want KindInvalid", name, err)
		}
	}
	for name, key := range map[string]meta.Key{"empty": {}, "no sk": {PK: "a"}, "NUL": {PK: "a", SK: "b\x00"}} {
		if _, err := s.Get(t.Context(), key); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("get of a key that is %s: got %v, want KindInvalid", name, err)
		}
	}
	for name, q := range map[string]meta.Range{
		"no partition": {Limit: 1}, "no limit": {PK: "a"}, "limit too high": {PK: "a", Limit: meta.MaxQueryLimit + 1},
		"NUL": {PK: "a", From: "\x00", Limit: 1},
	} {
		if _, err := s.Query(t.Context(), q); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("query with %s: got %v, want KindInvalid", name, err)
		}
	}
}

// testLongestKeys stores a record under a key of the maximum length. The key is random, because a database may compress
// the entries of an index.
func testLongestKeys(t *testing.T, h Harness) {
	s := open(t, h)
	rng := seed.Rand(t)
	random := func(n int) string {
		text := make([]byte, n)
		for i := range text {
			text[i] = byte('!' + rng.IntN('~'-'!'+1))
		}
		return string(text)
	}
	topic := queue.TopicID(random(meta.MaxPKBytes - len(record.RedrivePK(""))))
	longest := &record.Redrive{Topic: topic, ID: random(meta.MaxSKBytes)}
	key := longest.Key()
	want := s.must(meta.Put{Record: longest, If: meta.Absent(), Version: 1}).Item
	s.sameItem("record with the longest key", s.find(key), &want)
	if got := s.all(meta.Range{PK: key.PK, Limit: 1}); !slices.Equal(got, []string{key.SK}) {
		t.Errorf("the query returned %q, want the record's sort key", got)
	}
	for _, tooLong := range []*record.Redrive{{Topic: topic + "x", ID: "x"}, {Topic: "x", ID: key.SK + "x"}} {
		if _, err := s.Apply(t.Context(), meta.Put{Record: tooLong, Version: 1}); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("a key that is one byte too long: got %v, want KindInvalid", err)
		}
	}
}

func testTooLarge(t *testing.T, h Harness) {
	s := open(t, h)
	tooLarge := func(err error) {
		t.Helper()
		if !queue.Is(err, queue.KindTooLarge) {
			t.Errorf("got %v, want KindTooLarge", err)
		}
	}
	s.must(meta.Put{Record: &record.Topic{ID: topID, Epoch: 1}, Version: 1})
	s.must(putHead(newHead()))
	big := &record.Topic{ID: topID, Config: record.TopicConfig{PartitionKey: strings.Repeat("x", meta.MaxRecordBytes)}}
	_, err := s.Apply(t.Context(), meta.Put{Record: big, Version: 2})
	tooLarge(err)
	a := appendOf(ref(1, 1))
	a.Payload = &record.Payload{ID: "0001", Data: make([]byte, meta.MaxRecordBytes)}
	_, err = s.Apply(t.Context(), a)
	tooLarge(err)
	b := appendOf(ref(2, 1))
	b.Refs[0].Headers = make([]byte, meta.MaxRecordBytes)
	b.Payload = &record.Payload{ID: "0002", Data: []byte("x")}
	_, err = s.Apply(t.Context(), b)
	tooLarge(err)
	_, err = s.Transact(t.Context(), []meta.Op{meta.Put{Record: &record.Name{Name: "n"}, Version: 1}, b})
	tooLarge(err)
	if h := s.head(segID); h.Next != 0 || s.find(a.Payload.Key()) != nil || s.find(b.Payload.Key()) != nil || s.find(record.NameKey("n")) != nil {
		t.Errorf("an op that was too large left something behind; the head is %+v", h)
	}
	if topic := s.find(record.TopicKey(topID)).Record.(*record.Topic); topic.Epoch != 1 {
		t.Errorf("unexpected topic: %+v", topic)
	}
	// A record just below the limit is accepted.
	s.must(meta.Put{Record: &record.Payload{ID: "0003", Data: make([]byte, meta.MaxRecordBytes-64)}, Version: 1})
}

// testSnapshots checks that later writes never modify a record that was returned.
func testSnapshots(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead()))
	first := claimNew(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
	var items []meta.Item
	var frames [][]byte
	keep := func(item meta.Item) {
		items = append(items, item)
		frames = append(frames, encoded(t, &item))
	}
	for i := range queue.Offset(10) {
		a := appendOf(ref(uint64(i), 1))
		a.Producer = &record.Sequence{ID: "p", Number: uint64(i) + 1}
		keep(s.must(a).Item)
		keep(*s.find(record.HeadKey(segID)))
		update := ackOf(1)
		update.Extend, update.Until = []record.OffsetRange{span(5, 10)}, queue.Millis(9000+i)
		update.Done = []record.OffsetRange{span(i/2*2, i/2*2+1)}
		res := s.must(update)
		keep(res.Item)
		keep(meta.Item{Record: res.Before})
		keep(*s.find(record.CursorKey(subID, segID)))
	}
	s.must(record.Trim{Segment: segID, Count: 5, Evict: s.head(segID).Producers})
	for i := range items {
		if !slices.Equal(frames[i], encoded(t, &items[i])) {
			t.Errorf("snapshot %d has changed: %+v", i, items[i].Record)
		}
	}
}

func testCanceled(t *testing.T, h Harness) {
	s := open(t, h)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, getErr := s.Get(ctx, record.TopicKey(topID))
	_, queryErr := s.Query(ctx, meta.Range{PK: "a", Limit: 1})
	put := meta.Put{Record: &record.Topic{ID: topID}, Version: 1}
	_, applyErr := s.Apply(ctx, put)
	_, transactErr := s.Transact(ctx, []meta.Op{put})
	for name, err := range map[string]error{"get": getErr, "query": queryErr, "apply": applyErr, "transact": transactErr} {
		if !queue.Is(err, queue.KindCanceled) {
			t.Errorf("%s: got %v, want KindCanceled", name, err)
		}
	}
	if s.find(record.TopicKey(topID)) != nil {
		t.Error("a canceled put has written")
	}
}

func testReopen(t *testing.T, h Harness) {
	if h.Reopen == nil {
		return // the driver is not durable
	}
	s := open(t, h)
	var want []*meta.Item
	for i, r := range everyKind() {
		res := s.must(meta.Put{Record: r, If: meta.Absent(), Version: meta.Version(i + 1)})
		want = append(want, &res.Item)
	}
	s.Store = h.Reopen(t, s.Store)
	for _, item := range want {
		s.sameItem(item.Record.Kind().String()+" after reopening", s.find(item.Record.Key()), item)
	}
	s.must(appendOf(ref(100, 1)))
	head := *s.find(record.HeadKey(segID))
	s.Store = h.Reopen(t, s.Store)
	s.sameItem("head after reopening", s.find(record.HeadKey(segID)), &head)
}
