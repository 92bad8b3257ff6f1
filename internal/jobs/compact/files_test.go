package compact_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

const oneDay = 24 * time.Hour

// rows reads the files of a topic. It holds that each message is in one file, of the day that it became visible on, in order.
func (r *rig) rows(m *topics.Map) map[queue.MessageID]seen {
	r.t.Helper()
	out := make(map[queue.MessageID]seen)
	for _, key := range r.files(m) {
		data, err := r.blob.Get(r.t.Context(), key, blob.Span{}, nil)
		if err != nil {
			r.t.Fatal(err)
		}
		file, err := parquet.NewReader(bytes.NewReader(data), int64(len(data)))
		if err != nil {
			r.t.Fatal(err)
		}
		last := queue.Offset(0)
		for {
			row, err := file.Next()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				r.t.Fatal(err)
			}
			id := queue.MessageID{Segment: row.Segment, Offset: row.Offset}
			if _, twice := out[id]; twice {
				r.t.Errorf("%s is twice in the files, again in %s", id, key)
			}
			if row.Offset < last {
				r.t.Errorf("%s is not in order in %s", id, key)
			}
			last = row.Offset
			if day := row.Visible.Time().Format("day=2006-01-02"); !strings.Contains(key, day) {
				r.t.Errorf("%s is in %s, and became visible at %s", id, key, row.Visible)
			}
			headers, err := batch.MakeHeaders(row.Headers)
			if err != nil {
				r.t.Fatal(err)
			}
			if row.Size != int64(len(row.Body)) && (row.Body != nil || row.Size <= queue.MaxInlineMessageBytes) {
				r.t.Errorf("%s has size %d and a body of %d bytes", id, row.Size, len(row.Body))
			}
			out[id] = seen{key: string(row.Key), body: string(row.Body), headers: string(headers), created: row.Created, visible: row.Visible, expires: row.Expires}
		}
	}
	return out
}

func (r *rig) files(m *topics.Map) []string {
	return slices.DeleteFunc(r.objects(), func(key string) bool { return !strings.HasPrefix(key, blob.PrefixFiles+string(m.ID())) })
}

// readable is what a reader sees, but for the slots, which files do not have.
func (r *rig) readable(topic string) map[queue.MessageID]seen {
	all := r.read(topic)
	for id, s := range all {
		s.slot = 0
		all[id] = s
	}
	return all
}

// midnight moves the clock to some time after the end of the day.
func (r *rig) midnight() {
	r.pass(oneDay - time.Duration(r.now.Load()%oneDay.Milliseconds())*time.Millisecond + time.Hour)
}

// Each message is in one file soon after its day has ended, whatever was merged meanwhile, and none of the current day is.
func TestFilesOfEachDay(t *testing.T) {
	r := newRig(t)
	m := r.create("t", topics.Config{Files: record.FilesParquet, MinSegments: 3, Delays: record.DelaysAllowed})
	for n := range 4 {
		r.fill("t", 300, 1000*n)
		before := r.readable("t")
		if n%2 == 0 {
			r.pass(11*time.Hour + 30*time.Minute)
			r.fill("t", 100, 1000*n+500) // across midnight on some days
			before = r.readable("t")
		}
		r.midnight()
		today := r.now.Load()
		r.fill("t", 10, 1000*n+900)
		r.run()
		maps.DeleteFunc(before, func(_ queue.MessageID, s seen) bool {
			return int64(s.visible) >= today-today%oneDay.Milliseconds()
		})
		r.same("files", r.rows(m), before)
		files := r.files(m)
		r.run()
		if again := r.files(m); !slices.Equal(again, files) {
			t.Errorf("an idle topic got files: %q, then %q", files, again)
		}
	}
	r.settle()
	r.audit()
}

// A compactor that stops at any of its calls, or whose calls take effect without an answer, or twice, leaves each message in one
// file in the end.
func TestFilesAfterCrashes(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newRig(t)
		m := r.create("t", topics.Config{Files: record.FilesParquet})
		s := r.compactor(fault.Meta(r.meta, plan), fault.Blob(r.blob, plan))
		for range 3 { // what comes in between would be in another range, if the first were not noted
			r.send("t", sized(3, 10)...)
			r.send("t", sized(1, 10)...)
			r.midnight()
			_, _ = s.Run(t.Context())
		}
		plan.Heal()
		want := r.readable("t")
		r.settle()
		r.same("files", r.rows(m), want)
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// Whatever another compactor does between two calls of one, each message is in one file.
func TestFilesByTwoCompactors(t *testing.T) {
	for at := 1; ; at++ {
		r := newRig(t)
		m := r.create("t", topics.Config{Files: record.FilesParquet})
		r.fill("t", 10, 0)
		r.midnight()
		tuning := compact.Tuning{FileBytes: 200}
		met := false
		plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
			met = true
			r.fill("t", 3, 500) // which may fall on the day before, if a clock is behind
			if _, err := r.tuned(r.meta, r.blob, tuning).Run(t.Context()); err != nil {
				t.Error(err)
			}
		}}, fault.Rule{Nth: at, Fault: fault.Delay})
		if _, err := r.tuned(fault.Meta(r.meta, plan), fault.Blob(r.blob, plan), tuning).Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		r.midnight()
		if _, err := r.tuned(r.meta, r.blob, tuning).Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		r.same("files", r.rows(m), r.readable("t"))
		if !met {
			if at < 20 {
				t.Errorf("only %d calls", at)
			}
			return
		}
	}
}

// Files do not wait for the end of the day if they are full, and no file is larger than it should be.
func TestFullFiles(t *testing.T) {
	r := newRig(t)
	m := r.create("t", topics.Config{Files: record.FilesParquet})
	run := func() {
		t.Helper()
		if _, err := r.tuned(r.meta, r.blob, compact.Tuning{FileBytes: 1 << 20, TargetBytes: 100_000}).Run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	r.pass(time.Hour)
	run() // the first look, at a topic without messages
	for range 512 {
		r.send("t", sized(4, 1000)...)
	}
	run()
	if files := r.files(m); len(files) != 0 {
		t.Errorf("files of fresh messages: %q", files)
	}
	r.pass(time.Hour)
	run()
	if n := len(r.rows(m)); n < 1048 || n > 1060 || len(r.files(m)) != 1 {
		t.Errorf("%d messages in %d files before the day has ended", n, len(r.files(m)))
	}
	r.send("t", sized(40, 100_000)...) // a batch that fills some files by itself
	r.midnight()
	run()
	r.same("files", r.rows(m), r.readable("t"))
	if n := len(r.files(m)); n < 6 || n > 8 {
		t.Errorf("%d files", n)
	}
}

// What the messages say of themselves is in the files: of dead letters, delayed ones, and large uploads, which are without their
// bodies. Expired ones are left out.
func TestFilesOfAllKinds(t *testing.T) {
	r := newRig(t)
	dead := r.create("dead", topics.Config{Files: record.FilesParquet})
	m := r.create("t", topics.Config{Files: record.FilesParquet, Delays: record.DelaysAllowed, MaxDelay: 48 * time.Hour, MaxMessageBytes: queue.MaxInlineMessageBytes})
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "t", "sub", sub, topics.Start{}); err != nil {
		t.Fatal(err)
	}
	r.send("t", produce.Message{Key: []byte("k"), Headers: map[string]string{"h": "v"}, Body: []byte("x"), TTL: 100 * time.Hour})
	r.letters(r.sys, "t", 1)
	r.send("t",
		produce.Message{Body: []byte("tomorrow"), Delay: oneDay, HasDelay: true},
		produce.Message{Body: []byte("short"), TTL: time.Minute},
		produce.Message{Body: nil, Key: []byte("empty")})
	r.send("t", sized(3, 4<<20)...)
	small, large := r.upload("t", "small"), r.upload("t", strings.Repeat("x", queue.MaxInlineMessageBytes+1))
	if err := r.submit("t", small, large); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		r.midnight()
		if _, _, err := r.sys.Delay.PromoteAll(t.Context()); err != nil {
			t.Fatal(err)
		}
		r.run()
	}
	want := r.readable("t")
	for id, s := range want {
		if len(s.body) > queue.MaxInlineMessageBytes {
			s.body = ""
			want[id] = s
		}
	}
	if len(want) != 8 {
		t.Errorf("%d messages", len(want))
	}
	r.same("files", r.rows(m), want)
	r.same("dead letters", r.rows(dead), r.readable("dead"))
	r.settle()
	r.audit()
}

// Files go with the messages in them, and with their topic.
func TestFilesAreDeleted(t *testing.T) {
	r := newRig(t)
	m := r.create("t", topics.Config{Files: record.FilesParquet, Retention: topics.Retention{Age: 72 * time.Hour}})
	for n := range 3 {
		r.fill("t", 40, n)
		r.midnight()
		r.run()
	}
	files := r.files(m)
	if len(files) != 3 {
		t.Fatalf("%q", files)
	}
	// All of the first day are gone, and all but one of the second.
	cut := queue.Offset(0)
	for id, s := range r.rows(m) {
		if s.visible.Time().Day() <= 1 {
			cut = max(cut, id.Offset)
		}
	}
	if _, err := r.meta.Apply(t.Context(), record.Truncate{Segment: m.Open[0].ID, Start: cut}); err != nil {
		t.Fatal(err)
	}
	r.midnight()
	r.run()
	if left := r.files(m); !slices.Equal(left, files[1:]) {
		t.Errorf("%q are left of %q", left, files)
	}
	if err := r.sys.Topics.Delete(t.Context(), "t"); err != nil {
		t.Fatal(err)
	}
	r.settle()
	if left := r.files(m); len(left) > 0 {
		t.Errorf("%q are left of a topic that was deleted", left)
	}
	r.audit()
}

// A topic that gets files later has those of its history, too; one that no longer wants them gets no more.
func TestFilesOnAndOff(t *testing.T) {
	r := newRig(t)
	m := r.create("t", topics.Config{MinSegments: 2})
	set := func(files string) {
		t.Helper()
		if _, err := r.sys.Topics.Update(t.Context(), "t", wire.TopicPatch{Files: &files}); err != nil {
			t.Fatal(err)
		}
	}
	for n := range 5 {
		r.fill("t", 40, n)
		r.midnight()
		r.run()
	}
	if n := len(r.files(m)); n > 0 {
		t.Fatalf("%d files that nobody asked for", n)
	}
	set(record.FilesParquet)
	r.pass(time.Hour)
	r.run()
	want := r.readable("t")
	r.same("history", r.rows(m), want)
	set("none")
	r.fill("t", 40, 99)
	for range 2 {
		r.midnight()
		r.run()
	}
	r.same("turned off", r.rows(m), want)
	set(record.FilesParquet)
	r.pass(time.Hour)
	r.run()
	r.same("turned on again", r.rows(m), r.readable("t"))
}

// An idle topic costs a few calls a day, and nothing between them.
func TestFilesCostOfIdleTopics(t *testing.T) {
	r := newRig(t)
	r.create("t", topics.Config{Files: record.FilesParquet})
	r.send("t", sized(40, 10)...)
	for range 2 {
		r.midnight()
		r.run()
	}
	counts := meter.New()
	s := r.compactor(counts.Meta(r.meta), counts.Blob(r.blob))
	run := func() int64 {
		t.Helper()
		before := counts.Snapshot().Calls()
		if _, err := s.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		return counts.Snapshot().Calls() - before
	}
	for range 20 {
		if n := run(); n != 1 {
			t.Errorf("a run with nothing to do made %d calls", n)
		}
		r.pass(time.Hour)
	}
	r.midnight()
	if n := run(); n > 15 {
		t.Errorf("the daily look made %d calls:\n%s", n, counts.Snapshot())
	}
}
