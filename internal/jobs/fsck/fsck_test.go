package fsck_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// strange is stored under the key and kind of another record, and cannot be decoded.
type strange struct {
	key  meta.Key
	kind meta.Kind
	Text string `json:"strange"`
}

func (s *strange) Key() meta.Key   { return s.key }
func (s *strange) Kind() meta.Kind { return s.kind }

func (r *rig) spoil(rec meta.Record) {
	r.t.Helper()
	key := rec.Key()
	if store, ok := r.meta.(*tabled); ok {
		item := map[string]map[string]string{"pk": {"S": key.PK}, "sk": {"S": key.SK}, "rec": {"B": "c3RyYW5nZQ=="}}
		command(r.t, store.table, "PutItem", map[string]any{"TableName": tableName, "Item": item})
		return
	}
	r.put(&strange{key: key, kind: rec.Kind()})
}

// head is that of a topic with one segment.
func (r *rig) head(topic string) *record.Head {
	r.t.Helper()
	m, err := r.sys.Topics.Reload(r.t.Context(), topic)
	r.must(err)
	h, _, err := meta.Fetch[*record.Head](r.t.Context(), r.meta, record.HeadKey(m.Open[0].ID))
	r.must(err)
	return h
}

// page is a page of a topic, which is not its last.
func (r *rig) page(topic string) *record.RefPage {
	r.t.Helper()
	seg := r.head(topic).Segment
	for _, p := range all[*record.RefPage](r) {
		if p.Segment == seg {
			return p
		}
	}
	r.t.Fatal("there is no page")
	return nil
}

// planted is a damage with the finding that is expected of it.
type planted struct {
	name string
	// undecodable records cannot be planted in the memory driver, which checks what it is given.
	undecodable bool
	damage      func(r *rig) (messages uint64)
	kind        fsck.Kind
	text        string
	harmless    bool
	// repaired: with Options.Repair nothing is found afterwards.
	repaired bool
}

func damages() []planted {
	return []planted{
		{name: "object", kind: fsck.Missing, text: "bytes of these messages are gone", damage: func(r *rig) uint64 {
			key := r.merged()
			r.must(r.blob.Delete(r.t.Context(), key))
			return r.messagesIn(key)
		}},
		{name: "payload record", kind: fsck.Missing, text: "bytes of these messages are gone", damage: func(r *rig) uint64 {
			ref := r.inline("orders")
			r.drop(&record.Payload{ID: ref.Object})
			return 1
		}},
		{name: "delayed payload", kind: fsck.Missing, text: "bytes of delayed messages", damage: func(r *rig) uint64 {
			r.drop(&record.Payload{ID: all[*record.Delayed](r)[0].Ref.Object})
			return 1
		}},
		{name: "byte of an object", kind: fsck.Corrupt, text: "damaged", damage: func(r *rig) uint64 {
			r.blob.keys[r.merged()] = true
			return 1
		}},
		{name: "undecodable payload", undecodable: true, kind: fsck.Corrupt, text: "bytes of these messages are damaged", damage: func(r *rig) uint64 {
			r.spoil(&record.Payload{ID: r.inline("orders").Object})
			return 1
		}},
		{name: "page", kind: fsck.Missing, text: "lists these messages is gone", damage: func(r *rig) uint64 {
			p := r.page("orders")
			r.drop(p)
			return uint64(p.Next() - p.First)
		}},
		{name: "undecodable page", undecodable: true, kind: fsck.Corrupt, text: "lists these messages is damaged", damage: func(r *rig) uint64 {
			p := r.page("orders")
			r.spoil(p)
			return uint64(p.Next() - p.First)
		}},
		{name: "head", kind: fsck.Missing, text: "head is gone", damage: func(r *rig) uint64 {
			r.drop(r.head("orders"))
			return 0
		}},
		{name: "undecodable subscription", undecodable: true, kind: fsck.Corrupt, text: "decode", damage: func(r *rig) uint64 {
			r.spoil(all[*record.Subscription](r)[0])
			return 0
		}},
		{name: "topic", kind: fsck.Missing, text: "leads to a topic that is gone", damage: func(r *rig) uint64 {
			r.drop(r.topic("orders"))
			return 0
		}},
		{name: "name", kind: fsck.Missing, text: "name is gone", repaired: true, damage: func(r *rig) uint64 {
			r.drop(&record.Name{Name: "orders"})
			return 0
		}},
		{name: "descriptor", kind: fsck.Missing, text: "no topic has this segment", damage: func(r *rig) uint64 {
			h := r.head("orders")
			r.drop(&record.Segment{Topic: r.topic("orders").ID, ID: h.Segment})
			return uint64(h.Next)
		}},
		{name: "slots", kind: fsck.Inconsistent, text: "slots", damage: func(r *rig) uint64 {
			h := *r.head("orders")
			h.Range.Hi--
			r.put(&h)
			return 0
		}},
		{name: "position", kind: fsck.Inconsistent, text: "segment ends at", damage: func(r *rig) uint64 {
			c := *all[*record.Cursor](r)[0]
			c.Committed, c.Next, c.Done, c.Claims, c.Retries = 1e6, 1e6, nil, nil, nil
			r.put(&c)
			return 0
		}},
		{name: "state of a cursor", kind: fsck.Inconsistent, text: "done range", damage: func(r *rig) uint64 {
			c := *all[*record.Cursor](r)[0]
			c.Done = []record.OffsetRange{{Lo: 2, Hi: 1}}
			r.put(&c)
			return 0
		}},
		{name: "owned twice", kind: fsck.Inconsistent, text: "more messages refer to it", damage: func(r *rig) uint64 {
			h := *r.head("dead")
			p := r.page("orders")
			h.Tail = append(h.Tail[:len(h.Tail):len(h.Tail)], p.Refs[0])
			h.Next += queue.Offset(p.Refs[0].Count)
			r.put(&h)
			return 0
		}},
		{name: "unused object", kind: fsck.Unreferenced, text: "nothing refers to it", harmless: true, repaired: true, damage: func(r *rig) uint64 {
			_, err := r.blob.Create(r.t.Context(), blob.PrefixBatches, []byte("x"))
			r.must(err)
			return 0
		}},
		{name: "unused payload", kind: fsck.Unreferenced, text: "nothing refers to it", harmless: true, repaired: true, damage: func(r *rig) uint64 {
			r.put(&record.Payload{ID: record.PayloadID(queue.MillisOf(r.clock()), "x"), Data: []byte("x")})
			return 0
		}},
		{name: "topic that was not removed", kind: fsck.Unreferenced, text: "was deleted", harmless: true, repaired: true, damage: func(r *rig) uint64 {
			r.must(r.sys.Topics.Delete(r.t.Context(), "later"))
			for _, removal := range all[*record.Removal](r) {
				r.drop(removal)
			}
			return 0
		}},
		{name: "cursor of nobody", kind: fsck.Unreferenced, text: "subscription that is gone", harmless: true, repaired: true, damage: func(r *rig) uint64 {
			r.put(&record.Cursor{Subscription: r.ids.Subscription(), Segment: r.head("orders").Segment})
			return 0
		}},
		{name: "lease of nothing", kind: fsck.Unreferenced, text: "segment that is gone", harmless: true, repaired: true, damage: func(r *rig) uint64 {
			r.put(&record.Lease{Name: "compact/" + string(r.ids.Segment())})
			return 0
		}},
		{name: "page of nothing", kind: fsck.Unreferenced, text: "segment that is gone", harmless: true, repaired: true, damage: func(r *rig) uint64 {
			ref := *r.inline("orders")
			p, _, err := meta.Fetch[*record.Payload](r.t.Context(), r.meta, record.PayloadKey(ref.Object))
			r.must(err)
			ref.Object = "000000000001-x"
			r.put(&record.Payload{ID: ref.Object, Data: p.Data})
			r.put(&record.RefPage{Segment: r.ids.Segment(), Refs: []record.Ref{ref}})
			return 0
		}},
		{name: "samples of nothing", kind: fsck.Unreferenced, text: "topic that is gone", harmless: true, repaired: true, damage: func(r *rig) uint64 {
			r.put(&record.LoadSample{Topic: r.ids.Topic()})
			return 0
		}},
		{name: "file of nothing", kind: fsck.Unreferenced, text: "file is of a topic that is gone", harmless: true, damage: func(r *rig) uint64 {
			_, err := r.blob.Put(r.t.Context(), blob.PrefixFiles+string(r.ids.Topic())+"/x.parquet", strings.NewReader("PAR1PAR1"), blob.Expected{Size: 8})
			r.must(err)
			return 0
		}},
		{name: "half a file", kind: fsck.Corrupt, text: "not whole", damage: func(r *rig) uint64 {
			_, err := r.blob.Put(r.t.Context(), blob.PrefixFiles+string(r.topic("orders").ID)+"/x.parquet", strings.NewReader("PAR1PAR"), blob.Expected{Size: 7})
			r.must(err)
			return 0
		}},
		{name: "note for the compactor", kind: fsck.Inconsistent, text: "much to merge", harmless: true, damage: func(r *rig) uint64 {
			p, ref := *r.page("orders"), *r.inline("orders")
			data, _, err := meta.Fetch[*record.Payload](r.t.Context(), r.meta, record.PayloadKey(ref.Object))
			r.must(err)
			refs := make([]record.Ref, p.Next()-p.First)
			for i := range refs {
				refs[i] = ref
				refs[i].Object, refs[i].Bytes = fmt.Sprintf("000000000001-%d", i), 1<<20-1
				r.put(&record.Payload{ID: refs[i].Object, Data: data.Data})
			}
			r.drop(&p)
			p.Refs = refs
			r.put(&p)
			for _, w := range all[*record.Work](r) {
				r.drop(w)
			}
			return 0
		}},
		{name: "slots of delayed messages", kind: fsck.Inconsistent, text: "has slots for 0 of 1", damage: func(r *rig) uint64 {
			d := *all[*record.Delayed](r)[0]
			d.Slots = nil
			r.put(&d)
			return 0
		}},
		{name: "sums", kind: fsck.Inconsistent, text: "archived", harmless: true, repaired: true, damage: func(r *rig) uint64 {
			r.put(&record.Archive{Topic: r.topic("orders").ID, Segments: 5})
			return 0
		}},
	}
}

func (r *rig) topic(name string) *record.Topic {
	r.t.Helper()
	m, err := r.sys.Topics.Reload(r.t.Context(), name)
	r.must(err)
	return m.Topic
}

// inline is a ref to a payload record of one message that is not compacted.
func (r *rig) inline(topic string) *record.Ref {
	r.t.Helper()
	tail := r.head(topic).Tail
	for i := range tail {
		if tail[i].Inline && tail[i].Count == 1 {
			return &tail[i]
		}
	}
	r.t.Fatal("there is none")
	return nil
}

// messagesIn counts the messages of an object that is in one segment.
func (r *rig) messagesIn(key string) (n uint64) {
	r.t.Helper()
	for _, p := range all[*record.RefPage](r) {
		for i := range p.Refs {
			if p.Refs[i].Object == key {
				n += uint64(p.Refs[i].Count)
			}
		}
	}
	return n
}

// merged is an object with messages; others wait for their deletion.
func (r *rig) merged() string {
	for _, key := range r.objects(blob.PrefixSegments) {
		if r.messagesIn(key) > 0 {
			return key
		}
	}
	r.t.Fatal("no object has messages")
	return ""
}

// TestFilesOfNothing: a topic that is gone is one finding however many files it has left, whole or not, and a repair removes them.
func TestFilesOfNothing(t *testing.T) {
	r := newRig(t, "memory")
	folder := blob.PrefixFiles + string(r.ids.Topic()) + "/"
	for name, text := range map[string]string{"x": "PAR1PAR1", "y": "PAR1PAR1", "z": "PAR1PAR"} {
		_, err := r.blob.Put(t.Context(), folder+name+".parquet", strings.NewReader(text), blob.Expected{Size: int64(len(text))})
		r.must(err)
	}
	found, sum := r.check(fsck.Options{Data: true})
	if len(found) != 1 || sum.Harmless != 1 || found[0].Kind != fsck.Unreferenced || found[0].Key != folder {
		t.Errorf("%+v", sum)
		for _, f := range found {
			t.Errorf("%+v", f)
		}
	}
	r.repair()
	if left, err := r.blob.List(t.Context(), folder, "", 10); err != nil || len(left.Objects) > 0 {
		t.Errorf("left: %+v, %v", left.Objects, err)
	}
}

// TestPlanted plants each damage by itself, holds that it is found and nothing else is, that looking changes nothing, and that a
// repair leaves nothing behind.
func TestPlanted(t *testing.T) {
	for _, p := range damages() {
		if !p.undecodable {
			t.Run(p.name, func(t *testing.T) { p.test(t, newRig(t, "memory")) })
		}
	}
}

func (p *planted) test(t *testing.T, r *rig) {
	messages := p.damage(r)
	r.pass(50 * time.Hour)
	before := len(all[meta.Record](r))
	found, sum := r.check(fsck.Options{Data: true})
	p.expect(t, found, messages)
	for _, f := range found {
		// What the missing records referred to seems to be left over.
		if f.Harmless != p.harmless && !strings.Contains(f.Remedy, "may belong to what is missing") {
			t.Errorf("found besides: %+v", f)
		}
	}
	if !p.harmless != (sum.Harmful > 0) {
		t.Errorf("%+v", sum)
	}
	if after := len(all[meta.Record](r)); after != before {
		t.Errorf("looking left %d of %d records", after, before)
	}
	if p.repaired {
		r.repair()
	}
}

// expect holds that the damage is among the findings, with all its messages.
func (p *planted) expect(t *testing.T, found []*fsck.Finding, messages uint64) {
	t.Helper()
	hit := 0
	var lost uint64
	for _, f := range found {
		if f.Kind == p.kind && strings.Contains(f.Text, p.text) && f.Harmless == p.harmless {
			hit++
			lost += f.Messages
		}
	}
	if hit > 0 && lost == messages {
		return
	}
	t.Errorf("%s: %d findings of %d messages, want %d", p.name, hit, lost, messages)
	for _, f := range found {
		t.Logf("found: %+v", f)
	}
}

// repair holds that a repair and a few hours leave nothing that is wrong.
func (r *rig) repair() {
	r.t.Helper()
	r.check(fsck.Options{Repair: true})
	for range 4 {
		r.pass(2 * time.Hour)
		r.must(r.sys.Compact.CollectAll(r.t.Context()))
	}
	if found, _ := r.check(fsck.Options{Data: true}); len(found) > 0 {
		r.t.Errorf("after the repair: %+v", found[0])
	}
}

// TestDrivers plants several damages at once in stores that take longer to fill.
func TestDrivers(t *testing.T) {
	groups := map[string][]string{
		"lost":   {"object", "delayed payload", "undecodable subscription", "unused object"},
		"broken": {"undecodable page", "undecodable payload", "slots", "position"},
		"repaired": {
			"unused object", "unused payload", "topic that was not removed", "cursor of nobody", "lease of nothing", "page of nothing",
			"samples of nothing", "sums",
		},
	}
	for _, driver := range []string{"folder", "table"} {
		for group, names := range groups {
			t.Run(driver+"/"+group, func(t *testing.T) {
				r := newRig(t, driver)
				var done []planted
				var messages []uint64
				for _, p := range damages() {
					if slices.Contains(names, p.name) {
						done, messages = append(done, p), append(messages, p.damage(r))
					}
				}
				r.pass(50 * time.Hour)
				found, _ := r.check(fsck.Options{})
				for i := range done {
					if done[i].text != "nothing refers to it" { // which several are
						done[i].expect(t, found, messages[i])
					}
				}
				if len(done) != len(names) || len(found) < len(names) {
					t.Errorf("%d damages, %d findings, want %d", len(done), len(found), len(names))
				}
				if group == "repaired" {
					r.repair()
				}
			})
		}
	}
}

// TestHealthy: a system that nothing has happened to has nothing wrong.
func TestHealthy(t *testing.T) {
	for driver := range drivers {
		t.Run(driver, func(t *testing.T) {
			r := newRig(t, driver)
			found, sum := r.check(fsck.Options{Data: true})
			for _, f := range found {
				t.Errorf("%+v", f)
			}
			if sum.Topics < 3 || sum.Messages < 70 || sum.Objects < 2 || sum.SecondPass || sum.Young > 0 {
				t.Errorf("seen: %+v", sum)
			}
		})
	}
}

// TestYoung: objects that nothing refers to are counted until they are old enough to be reported.
func TestYoung(t *testing.T) {
	r := newRig(t, "memory")
	made := r.clock()
	for _, prefix := range []string{blob.PrefixBatches, blob.PrefixUploads} {
		_, err := r.blob.Create(t.Context(), prefix, []byte("left over"))
		r.must(err)
	}
	for _, step := range []struct {
		after        time.Duration
		young, found int
	}{{time.Hour, 2, 0}, {25 * time.Hour, 1, 1}, {49 * time.Hour, 0, 2}} {
		r.pass(made.Add(step.after).Sub(r.clock()))
		found, sum := r.check(fsck.Options{})
		if len(found) != step.found || sum.Young != uint64(step.young) || sum.YoungBytes != uint64(9*step.young) {
			t.Errorf("after %v: %d findings, %+v", step.after, len(found), sum)
		}
		if want := made.Add(48 * time.Hour); step.young > 0 && !sum.YoungUntil.Truncate(time.Second).Equal(want.Truncate(time.Second)) {
			t.Errorf("after %v they are judged at %v, want %v", step.after, sum.YoungUntil, want)
		}
	}
}
