package fsck_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// undecodableRecord has the key and kind of another record, and cannot be decoded as that.
type undecodableRecord struct {
	key  meta.Key
	kind meta.Kind
	Text string `json:"strange"`
}

func (s *undecodableRecord) Key() meta.Key   { return s.key }
func (s *undecodableRecord) Kind() meta.Kind { return s.kind }

func (f *fixture) putUndecodable(rec meta.Record) {
	f.T.Helper()
	key := rec.Key()
	if store, ok := f.meta.(*dynamoStore); ok {
		item := map[string]map[string]string{"pk": {"S": key.PK}, "sk": {"S": key.SK}, "rec": {"B": "c3RyYW5nZQ=="}}
		command(f.t, store.table, "PutItem", map[string]any{"TableName": tableName, "Item": item})
		return
	}
	f.put(&undecodableRecord{key: key, kind: rec.Kind()})
}

// head returns the head of a topic's first open segment.
func (f *fixture) head(topic string) *record.Head {
	f.T.Helper()
	m := f.Topic(topic)
	h, _, err := meta.Fetch[*record.Head](f.T.Context(), f.meta, record.HeadKey(m.Open[0].ID))
	f.Must(err)
	return h
}

// page returns the first page of a topic.
func (f *fixture) page(topic string) *record.RefPage {
	f.T.Helper()
	seg := f.head(topic).Segment
	for _, p := range all[*record.RefPage](f) {
		if p.Segment == seg {
			return p
		}
	}
	f.T.Fatal("there is no page")
	return nil
}

// planted is a damage and the finding that it should cause.
type planted struct {
	name string
	// undecodable damage cannot be planted in the memory driver, which validates what it stores.
	undecodable bool
	damage      func(f *fixture) (messages uint64)
	kind        fsck.Kind
	text        string
	harmless    bool
	// repaired is set if nothing is found after a check with Options.Repair.
	repaired bool
}

func damages() []planted {
	return []planted{
		{name: "object", kind: fsck.Missing, text: "data of these messages is missing", damage: func(f *fixture) uint64 {
			key := f.mergedObject()
			f.Must(f.blob.Delete(f.T.Context(), key))
			return f.messagesIn(key)
		}},
		{name: "payload record", kind: fsck.Missing, text: "data of these messages is missing", damage: func(f *fixture) uint64 {
			ref := f.inlineRef("orders")
			f.deleteRecord(&record.Payload{ID: ref.Object})
			return 1
		}},
		{name: "delayed payload", kind: fsck.Missing, text: "data of delayed messages", damage: func(f *fixture) uint64 {
			f.deleteRecord(&record.Payload{ID: all[*record.Delayed](f)[0].Ref.Object})
			return 1
		}},
		{name: "byte of an object", kind: fsck.Corrupt, text: "damaged", damage: func(f *fixture) uint64 {
			f.blob.keys[f.mergedObject()] = true
			return 1
		}},
		{name: "undecodable payload", undecodable: true, kind: fsck.Corrupt, text: "data of these messages is damaged", damage: func(f *fixture) uint64 {
			f.putUndecodable(&record.Payload{ID: f.inlineRef("orders").Object})
			return 1
		}},
		{name: "page", kind: fsck.Missing, text: "lists these messages is missing", damage: func(f *fixture) uint64 {
			p := f.page("orders")
			f.deleteRecord(p)
			return uint64(p.Next() - p.First)
		}},
		{name: "undecodable page", undecodable: true, kind: fsck.Corrupt, text: "lists these messages is damaged", damage: func(f *fixture) uint64 {
			p := f.page("orders")
			f.putUndecodable(p)
			return uint64(p.Next() - p.First)
		}},
		{name: "head", kind: fsck.Missing, text: "head is missing", damage: func(f *fixture) uint64 {
			f.deleteRecord(f.head("orders"))
			return 0
		}},
		{name: "undecodable subscription", undecodable: true, kind: fsck.Corrupt, text: "decode", damage: func(f *fixture) uint64 {
			f.putUndecodable(all[*record.Subscription](f)[0])
			return 0
		}},
		{name: "topic", kind: fsck.Missing, text: "refers to a topic that no longer exists", damage: func(f *fixture) uint64 {
			f.deleteRecord(f.topicRecord("orders"))
			return 0
		}},
		{name: "name", kind: fsck.Missing, text: "name record is missing", repaired: true, damage: func(f *fixture) uint64 {
			f.deleteRecord(&record.Name{Name: "orders"})
			return 0
		}},
		{name: "descriptor", kind: fsck.Missing, text: "no topic has this segment", damage: func(f *fixture) uint64 {
			h := f.head("orders")
			f.deleteRecord(&record.Segment{Topic: f.topicRecord("orders").ID, ID: h.Segment})
			return uint64(h.Next)
		}},
		{name: "slots", kind: fsck.Inconsistent, text: "slots", damage: func(f *fixture) uint64 {
			h := *f.head("orders")
			h.Range.Hi--
			f.put(&h)
			return 0
		}},
		{name: "position", kind: fsck.Inconsistent, text: "segment ends at", repaired: true, damage: func(f *fixture) uint64 {
			c := *all[*record.Cursor](f)[0]
			c.Committed, c.Next, c.Done, c.Claims, c.Retries = 1e6, 1e6, nil, nil, nil
			f.put(&c)
			return 0
		}},
		{name: "state of a cursor", kind: fsck.Inconsistent, text: "done range", damage: func(f *fixture) uint64 {
			c := *all[*record.Cursor](f)[0]
			c.Done = []record.OffsetRange{{Lo: 2, Hi: 1}}
			f.put(&c)
			return 0
		}},
		{name: "owned twice", kind: fsck.Inconsistent, text: "more messages refer to it", damage: func(f *fixture) uint64 {
			h := *f.head("dead")
			p := f.page("orders")
			h.Tail = append(h.Tail[:len(h.Tail):len(h.Tail)], p.Refs[0])
			h.Next += queue.Offset(p.Refs[0].Count)
			f.put(&h)
			return 0
		}},
		{name: "unused object", kind: fsck.Unreferenced, text: "nothing refers to it", harmless: true, repaired: true, damage: func(f *fixture) uint64 {
			f.Must(f.blob.Create(f.T.Context(), blob.PrefixBatches, []byte("x")))
			return 0
		}},
		{name: "unused payload", kind: fsck.Unreferenced, text: "nothing refers to it", harmless: true, repaired: true, damage: func(f *fixture) uint64 {
			f.put(&record.Payload{ID: record.PayloadID(f.Millis(), "x"), Data: []byte("x")})
			return 0
		}},
		{name: "topic that was not removed", kind: fsck.Unreferenced, text: "was deleted", harmless: true, repaired: true, damage: func(f *fixture) uint64 {
			f.Must(f.Topics.Delete(f.T.Context(), "later"))
			for _, removal := range all[*record.Removal](f) {
				f.deleteRecord(removal)
			}
			return 0
		}},
		{name: "orphaned cursor", kind: fsck.Unreferenced, text: "subscription that no longer exists", harmless: true, repaired: true, damage: func(f *fixture) uint64 {
			f.put(&record.Cursor{Subscription: f.IDs.Subscription(), Segment: f.head("orders").Segment})
			return 0
		}},
		{name: "orphaned lease", kind: fsck.Unreferenced, text: "segment that no longer exists", harmless: true, repaired: true, damage: func(f *fixture) uint64 {
			f.put(&record.Lease{Name: "compact/" + string(f.IDs.Segment())})
			return 0
		}},
		{name: "orphaned page", kind: fsck.Unreferenced, text: "segment that no longer exists", harmless: true, repaired: true, damage: func(f *fixture) uint64 {
			ref := *f.inlineRef("orders")
			p, _, err := meta.Fetch[*record.Payload](f.T.Context(), f.meta, record.PayloadKey(ref.Object))
			f.Must(err)
			ref.Object = "000000000001-x"
			f.put(&record.Payload{ID: ref.Object, Data: p.Data})
			f.put(&record.RefPage{Segment: f.IDs.Segment(), Refs: []record.Ref{ref}})
			return 0
		}},
		{name: "orphaned load samples", kind: fsck.Unreferenced, text: "topic that no longer exists", harmless: true, repaired: true, damage: func(f *fixture) uint64 {
			f.put(&record.LoadSample{Topic: f.IDs.Topic()})
			return 0
		}},
		{name: "orphaned file", kind: fsck.Unreferenced, text: "files belong to a topic that no longer exists", harmless: true, damage: func(f *fixture) uint64 {
			f.Must(f.blob.Put(f.T.Context(), blob.PrefixFiles+string(f.IDs.Topic())+"/x.parquet",
				strings.NewReader("PAR1PAR1"), blob.Expected{Size: 8}))
			return 0
		}},
		{name: "half a file", kind: fsck.Corrupt, text: "file is incomplete", damage: func(f *fixture) uint64 {
			f.Must(f.blob.Put(f.T.Context(), blob.PrefixFiles+string(f.topicRecord("orders").ID)+"/x.parquet",
				strings.NewReader("PAR1PAR"), blob.Expected{Size: 7}))
			return 0
		}},
		{name: "missing work record", kind: fsck.Inconsistent, text: "many batches to merge", harmless: true, damage: func(f *fixture) uint64 {
			p, ref := *f.page("orders"), *f.inlineRef("orders")
			data, _, err := meta.Fetch[*record.Payload](f.T.Context(), f.meta, record.PayloadKey(ref.Object))
			f.Must(err)
			refs := make([]record.Ref, p.Next()-p.First)
			for i := range refs {
				refs[i] = ref
				refs[i].Object, refs[i].Bytes = fmt.Sprintf("000000000001-%d", i), 900<<10-1
				f.put(&record.Payload{ID: refs[i].Object, Data: data.Data})
			}
			f.deleteRecord(&p)
			p.Refs = refs
			f.put(&p)
			for _, w := range all[*record.Work](f) {
				f.deleteRecord(w)
			}
			return 0
		}},
		{name: "slots of delayed messages", kind: fsck.Inconsistent, text: "has slots for 0 of 1", damage: func(f *fixture) uint64 {
			d := *all[*record.Delayed](f)[0]
			d.Slots = nil
			f.put(&d)
			return 0
		}},
		{name: "delayed entry without an object", kind: fsck.Inconsistent, text: "names no object", damage: func(f *fixture) uint64 {
			d := *all[*record.Delayed](f)[0]
			d.ID, d.Ref.Object = d.ID+"x", ""
			f.put(&d)
			return 0
		}},
		{name: "archive totals", kind: fsck.Inconsistent, text: "archived", harmless: true, repaired: true, damage: func(f *fixture) uint64 {
			f.put(&record.Archive{Topic: f.topicRecord("orders").ID, Segments: 5})
			return 0
		}},
	}
}

func (f *fixture) topicRecord(name string) *record.Topic {
	f.T.Helper()
	m := f.Topic(name)
	return m.Topic
}

// inlineRef returns an unmerged ref to a payload record with one message.
func (f *fixture) inlineRef(topic string) *record.Ref {
	f.T.Helper()
	tail := f.head(topic).Tail
	for i := range tail {
		if tail[i].Inline && tail[i].Count == 1 {
			return &tail[i]
		}
	}
	f.T.Fatal("the tail has no inline ref with one message")
	return nil
}

// messagesIn counts the messages that pages refer to in an object.
func (f *fixture) messagesIn(key string) (n uint64) {
	f.T.Helper()
	for _, p := range all[*record.RefPage](f) {
		for i := range p.Refs {
			if p.Refs[i].Object == key {
				n += uint64(p.Refs[i].Count)
			}
		}
	}
	return n
}

// mergedObject returns a merged object that is in use. Others are waiting to be deleted.
func (f *fixture) mergedObject() string {
	for _, key := range f.objects(blob.PrefixSegments) {
		if f.messagesIn(key) > 0 {
			return key
		}
	}
	f.T.Fatal("no object has messages")
	return ""
}

// The files of a removed topic are one finding, however many there are and whether or not they are complete. A repair
// deletes them.
func TestFilesOfRemovedTopicAreOneFinding(t *testing.T) {
	f := newFixture(t, "memory")
	folder := blob.PrefixFiles + string(f.IDs.Topic()) + "/"
	for name, text := range map[string]string{"x": "PAR1PAR1", "y": "PAR1PAR1", "z": "PAR1PAR"} {
		f.Must(f.blob.Put(t.Context(), folder+name+".parquet", strings.NewReader(text), blob.Expected{Size: int64(len(text))}))
	}
	found, sum := f.check(fsck.Options{Data: true})
	if len(found) != 1 || sum.Room != 1 || found[0].Kind != fsck.Unreferenced || found[0].Key != folder {
		t.Errorf("unexpected summary: %+v", sum)
		for _, finding := range found {
			t.Errorf("unexpected finding: %+v", finding)
		}
	}
	f.repair()
	if left, err := f.blob.List(t.Context(), folder, "", 10); err != nil || len(left.Objects) > 0 {
		t.Errorf("left: %+v, %v", left.Objects, err)
	}
}

// Each damage is planted alone. The check finds it and nothing else, and changes nothing. A repair leaves nothing
// behind.
func TestEachPlantedDamageIsFound(t *testing.T) {
	for _, p := range damages() {
		if !p.undecodable {
			t.Run(p.name, func(t *testing.T) { p.test(t, newFixture(t, "memory")) })
		}
	}
}

func (p *planted) test(t *testing.T, f *fixture) {
	messages := p.damage(f)
	f.Advance(50 * time.Hour)
	before := len(all[meta.Record](f))
	found, sum := f.check(fsck.Options{Data: true})
	p.expect(t, found, messages)
	for _, finding := range found {
		// What the missing records referred to looks like a leftover.
		if finding.Harmless != p.harmless && !strings.Contains(finding.Remedy, "may belong to what is missing") {
			t.Errorf("unexpected finding: %+v", finding)
		}
	}
	if !p.harmless != (sum.Harm > 0) {
		t.Errorf("unexpected summary: %+v", sum)
	}
	if after := len(all[meta.Record](f)); after != before {
		t.Errorf("got %d records after the check, want %d", after, before)
	}
	if p.repaired {
		f.repair()
	}
}

// expect checks that the damage is among the findings, with all its messages.
func (p *planted) expect(t *testing.T, found []*fsck.Finding, messages uint64) {
	t.Helper()
	hit := 0
	var lost uint64
	for _, finding := range found {
		if finding.Kind == p.kind && strings.Contains(finding.Text, p.text) && finding.Harmless == p.harmless {
			hit++
			lost += finding.Messages
		}
	}
	if hit > 0 && lost == messages {
		return
	}
	t.Errorf("%s: %d findings of %d messages, want %d", p.name, hit, lost, messages)
	for _, finding := range found {
		t.Logf("found: %+v", finding)
	}
}

// repair checks that nothing is found a few hours after a repair.
func (f *fixture) repair() {
	f.T.Helper()
	f.check(fsck.Options{Repair: true})
	for range 4 {
		f.Advance(2 * time.Hour)
		f.Must(f.Compact.CollectAll(f.T.Context()))
	}
	if found, _ := f.check(fsck.Options{Data: true}); len(found) > 0 {
		f.T.Errorf("after the repair: %+v", found[0])
	}
}

// Several damages are planted at once, because these stores take longer to fill.
func TestDamageIsFoundInEveryDriver_Slow(t *testing.T) {
	groups := map[string][]string{
		"lost":   {"object", "delayed payload", "undecodable subscription", "unused object"},
		"broken": {"undecodable page", "undecodable payload", "slots", "position"},
		"repaired": {
			"unused object", "unused payload", "topic that was not removed", "orphaned cursor", "orphaned lease", "orphaned page",
			"orphaned load samples", "archive totals",
		},
		"rewound": {"position"}, // a harmful finding postpones the removal of leftovers
	}
	for _, driver := range []string{"folder", "table"} {
		for group, names := range groups {
			t.Run(driver+"/"+group, func(t *testing.T) {
				f := newFixture(t, driver)
				var done []planted
				var messages []uint64
				for _, p := range damages() {
					if slices.Contains(names, p.name) {
						done, messages = append(done, p), append(messages, p.damage(f))
					}
				}
				f.Advance(50 * time.Hour)
				found, _ := f.check(fsck.Options{})
				for i := range done {
					if done[i].text != "nothing refers to it" { // several damages cause this finding
						done[i].expect(t, found, messages[i])
					}
				}
				if len(done) != len(names) || len(found) < len(names) {
					t.Errorf("%d damages, %d findings, want %d", len(done), len(found), len(names))
				}
				if group == "repaired" || group == "rewound" {
					f.repair()
				}
			})
		}
	}
}

// The damaged topic was split into three segments and then forked twice.
func TestDamageInSplitsAndForksIsFound(t *testing.T) {
	sealed := func(m *catalog.Map) record.Segment { return *m.Segment(m.Open[0].Predecessors[0]) }
	withoutSuccessor := func(i int) func(*fixture, *catalog.Map) {
		return func(f *fixture, m *catalog.Map) {
			seg := sealed(m)
			seg.Successors = slices.Delete(slices.Clone(seg.Successors), i, i+1)
			f.put(&seg)
		}
	}
	for name, c := range map[string]struct {
		kind   fsck.Kind
		text   string
		damage func(*fixture, *catalog.Map)
	}{
		"first successor":   {fsck.Inconsistent, "do not cover all of its slots", withoutSuccessor(0)},
		"middle successor":  {fsck.Inconsistent, "do not cover all of its slots", withoutSuccessor(1)},
		"last successor":    {fsck.Inconsistent, "do not cover all of its slots", withoutSuccessor(2)},
		"middle descriptor": {fsck.Inconsistent, "do not cover all slots", func(f *fixture, m *catalog.Map) { f.deleteRecord(m.Open[1]) }},
		"last descriptor":   {fsck.Inconsistent, "do not cover all slots", func(f *fixture, m *catalog.Map) { f.deleteRecord(m.Open[2]) }},
		"head sealed alone": {fsck.Inconsistent, "whether it is sealed", func(f *fixture, _ *catalog.Map) {
			h := *f.head("orders")
			h.Sealed = true
			f.put(&h)
		}},
		"second fork forgotten": {fsck.Inconsistent, "does not list the fork", func(f *fixture, m *catalog.Map) {
			topic := *m.Topic
			topic.Forks = topic.Forks[:1]
			f.put(&topic)
		}},
		"second fork gone": {
			fsck.Missing, "one of its forks is missing", func(f *fixture, _ *catalog.Map) { f.deleteRecord(f.topicRecord("second")) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			f, ctx := newFixture(t, "memory"), t.Context()
			f.Must(f.Scale.Split(ctx, scale.SplitRequest{Topic: "orders", Segment: f.head("orders").Segment, Into: 3}))
			for _, fork := range []string{"first", "second"} {
				f.Must(f.Topics.Fork(ctx, "orders", fork, topics.Start{Kind: topics.StartLatest}))
			}
			if found, _ := f.check(fsck.Options{}); len(found) > 0 {
				t.Fatalf("before the damage: %+v", found[0])
			}
			m := f.Topic("orders")
			c.damage(f, m)
			found, _ := f.check(fsck.Options{})
			(&planted{name: name, kind: c.kind, text: c.text}).expect(t, found, 0)
		})
	}
}

// A record with an unknown field has a valid checksum. A newer version has written it, and still needs it.
func TestRepairKeepsRecordOfNewerVersion(t *testing.T) {
	records, objects := drivers["folder"](t, time.Now)
	newer := &undecodableRecord{key: record.DelayedKey("topic", 0, 1, "entry"), kind: meta.KindDelayed}
	if _, err := records.Apply(t.Context(), meta.Put{Record: newer, Version: 1}); err != nil {
		t.Fatal(err)
	}
	var s sink
	deps := fsck.Deps{Meta: records, Scanner: records, Blob: objects, IDs: seed.IDs(t), Clock: time.Now}
	if sum, err := fsck.Check(t.Context(), deps, fsck.Options{Repair: true}, &s); err != nil || sum.Harm != 1 {
		t.Errorf("got %+v and error %v, want one unrepaired finding", sum, err)
	}
	if _, err := records.Get(t.Context(), newer.key); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("the record should still be there, but reading it returns %v", err)
	}
}
