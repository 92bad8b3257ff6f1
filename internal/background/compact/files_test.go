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

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// readFiles reads the exported files of a topic. It checks that each message is in exactly one file, which is that of
// the day on which it became visible, and that the rows are in order.
func (f *fixture) readFiles(m *catalog.Map) map[queue.MessageID]readMessage {
	f.T.Helper()
	out := make(map[queue.MessageID]readMessage)
	for _, key := range f.fileKeys(m) {
		data, err := f.Objects.Get(f.T.Context(), key, blob.Span{}, nil)
		f.Must(err)
		file, err := parquet.NewReader(bytes.NewReader(data), int64(len(data)))
		f.Must(err)
		last := queue.Offset(0)
		for {
			row, err := file.Next()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				f.T.Fatal(err)
			}
			id := queue.MessageID{Segment: row.Segment, Offset: row.Offset}
			if _, twice := out[id]; twice {
				f.T.Errorf("%s is twice in the files, again in %s", id, key)
			}
			if row.Offset < last {
				f.T.Errorf("%s is not in order in %s", id, key)
			}
			last = row.Offset
			if day := row.Visible.Time().Format("day=2006-01-02"); !strings.Contains(key, day) {
				f.T.Errorf("%s is in %s, and became visible at %s", id, key, row.Visible)
			}
			headers, err := batch.MakeHeaders(row.Headers)
			if err != nil {
				f.T.Fatal(err)
			}
			if row.Size != int64(len(row.Body)) && (row.Body != nil || row.Size <= queue.MaxInlineMessageBytes) {
				f.T.Errorf("%s has size %d and a body of %d bytes", id, row.Size, len(row.Body))
			}
			out[id] = readMessage{
				key: string(row.Key), body: string(row.Body), headers: string(headers), created: row.Created,
				visible: row.Visible, expires: row.Expires,
			}
		}
	}
	return out
}

func (f *fixture) fileKeys(m *catalog.Map) []string {
	return slices.DeleteFunc(f.ObjectKeys(), func(key string) bool { return !strings.HasPrefix(key, blob.PrefixFiles+string(m.ID())) })
}

// readWithoutSlots is read without the slots, which files do not have.
func (f *fixture) readWithoutSlots(topic string) map[queue.MessageID]readMessage {
	all := f.read(topic)
	for id, s := range all {
		s.slot = 0
		all[id] = s
	}
	return all
}

// advancePastMidnight moves the clock to an hour after the end of the day.
func (f *fixture) advancePastMidnight() {
	f.Advance(day - time.Duration(int64(f.Millis())%day.Milliseconds())*time.Millisecond + time.Hour)
}

// Each message is in exactly one file soon after its day has ended, whatever was merged meanwhile. Messages of the
// current day are in none.
func TestFilesAreWrittenAfterEachDay(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{Files: record.FilesParquet, MinSegments: 3, Delays: record.DelaysAllowed})
	for n := range 4 {
		f.fill("t", 300, 1000*n)
		before := f.readWithoutSlots("t")
		if n%2 == 0 {
			f.Advance(11*time.Hour + 30*time.Minute)
			f.fill("t", 100, 1000*n+500) // across midnight on some days
			before = f.readWithoutSlots("t")
		}
		f.advancePastMidnight()
		today := int64(f.Millis())
		f.fill("t", 10, 1000*n+900)
		f.run()
		maps.DeleteFunc(before, func(_ queue.MessageID, s readMessage) bool {
			return int64(s.visible) >= today-today%day.Milliseconds()
		})
		f.wantMessages("files", f.readFiles(m), before)
		files := f.fileKeys(m)
		f.run()
		if again := f.fileKeys(m); !slices.Equal(again, files) {
			t.Errorf("an idle topic got files: %q, then %q", files, again)
		}
	}
	f.collectAll()
	f.Audit()
}

// A compactor fails at each of its store calls, in each way. In the end each message is in exactly one file.
func TestFilesSurviveFaults_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		m := f.newTopic("t", topics.Config{Files: record.FilesParquet})
		s := f.compactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan))
		for range 3 { // without a saved plan, new messages would change the range of a repeated export
			f.Send("t", sized(3, 10)...)
			f.Send("t", sized(1, 10)...)
			f.advancePastMidnight()
			_, _ = s.Run(t.Context())
		}
		plan.Heal()
		want := f.readWithoutSlots("t")
		f.collectAll()
		f.wantMessages("files", f.readFiles(m), want)
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// Whatever a second compactor does between two store calls of the first, each message is in exactly one file.
func TestFilesSurviveConcurrentCompactors_Slow(t *testing.T) {
	for at := 1; ; at++ {
		f := newFixture(t)
		m := f.newTopic("t", topics.Config{Files: record.FilesParquet})
		f.fill("t", 10, 0)
		f.advancePastMidnight()
		tuning := compact.Tuning{FileBytes: 200}
		stalled := false
		plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
			stalled = true
			f.fill("t", 3, 500) // which may fall on the day before, if a clock is behind
			if _, err := f.tunedCompactor(f.Records, f.Objects, tuning).Run(t.Context()); err != nil {
				t.Error(err)
			}
		}}, fault.Rule{Nth: at, Fault: fault.Delay})
		f.Must(f.tunedCompactor(fault.Meta(f.Records, plan), fault.Blob(f.Objects, plan), tuning).Run(t.Context()))
		f.advancePastMidnight()
		f.Must(f.tunedCompactor(f.Records, f.Objects, tuning).Run(t.Context()))
		f.wantMessages("files", f.readFiles(m), f.readWithoutSlots("t"))
		if !stalled {
			if at < 20 {
				t.Errorf("the export made only %d calls, want at least 20", at)
			}
			return
		}
	}
}

// A full file does not wait for the end of the day, and no file is too large.
func TestFullFilesAreWrittenEarly(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{Files: record.FilesParquet})
	run := func() {
		t.Helper()
		f.Must(f.tunedCompactor(f.Records, f.Objects, compact.Tuning{FileBytes: 1 << 20, TargetBytes: 100_000}).Run(t.Context()))
	}
	f.Advance(time.Hour)
	run() // the first check, of an empty topic
	for range 512 {
		f.Send("t", sized(4, 1000)...)
	}
	run()
	if files := f.fileKeys(m); len(files) != 0 {
		t.Errorf("files of fresh messages: %q", files)
	}
	f.Advance(time.Hour)
	run()
	if n := len(f.readFiles(m)); n < 1048 || n > 1060 || len(f.fileKeys(m)) != 1 {
		t.Errorf("%d messages in %d files before the day has ended", n, len(f.fileKeys(m)))
	}
	f.Send("t", sized(40, 100_000)...) // a batch that fills some files by itself
	f.advancePastMidnight()
	run()
	f.wantMessages("files", f.readFiles(m), f.readWithoutSlots("t"))
	if n := len(f.fileKeys(m)); n < 6 || n > 8 {
		t.Errorf("got %d files, want 6 to 8", n)
	}
}

func TestHeadersCountTowardsFileSize(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{Files: record.FilesParquet})
	for range 200 {
		f.Send("t", produce.Message{Body: []byte("x"), Headers: map[string]string{"h": strings.Repeat("x", 5000)}})
	}
	f.Advance(time.Hour)
	f.run() // merges the batches
	f.advancePastMidnight()
	f.Must(f.tunedCompactor(f.Records, f.Objects, compact.Tuning{FileBytes: 100_000}).Run(t.Context()))
	f.wantMessages("files", f.readFiles(m), f.readWithoutSlots("t"))
	if n := len(f.fileKeys(m)); n != 10 {
		t.Errorf("got %d files, want 10", n)
	}
}

func TestFilesOmitLargeBodiesOfUploadedBatches(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{Files: record.FilesParquet})
	large := strings.Repeat("x", queue.MaxInlineMessageBytes+1)
	bodies := []string{"first", large, "third", large}
	encoder := batch.NewEncoder(batch.Options{})
	for _, body := range bodies {
		f.Must(encoder.Add(&batch.Record{Key: []byte("k"), Slot: queue.SlotOf([]byte("k")), Body: []byte(body)}))
	}
	data, err := encoder.Finish(nil, f.IDs.Nonce())
	f.Must(err)
	references := []produce.Reference{{Object: f.upload("t", string(data)), Batch: true}}
	f.Must(f.Produce.References(t.Context(), produce.ReferencesRequest{Topic: "t", References: references}))
	f.advancePastMidnight()
	f.run()
	got := make([]string, len(bodies))
	for id, row := range f.readFiles(m) {
		got[id.Offset] = row.key + "=" + row.body
	}
	if want := []string{"k=first", "k=", "k=third", "k="}; !slices.Equal(got, want) {
		t.Errorf("rows = %.20q, want %q", got, want)
	}
}

// Files hold the metadata of dead letters, delayed messages and large uploads, the last without their bodies. Expired
// messages are omitted.
func TestFilesHoldEveryKindOfMessage(t *testing.T) {
	f := newFixture(t)
	dead := f.newTopic("dead", topics.Config{Files: record.FilesParquet})
	m := f.newTopic("t", topics.Config{
		Files: record.FilesParquet, Delays: record.DelaysAllowed, MaxDelay: 48 * time.Hour,
		MaxMessageBytes: queue.MaxInlineMessageBytes,
	})
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	f.Subscribe("t", "sub", sub)
	f.Send("t", produce.Message{Key: []byte("k"), Headers: map[string]string{"h": "v"}, Body: []byte("x"), TTL: 100 * time.Hour})
	f.deadLetter(f.Process, "t", 1)
	f.Send("t",
		produce.Message{Body: []byte("tomorrow"), Delay: day, HasDelay: true},
		produce.Message{Body: []byte("short"), TTL: time.Minute},
		produce.Message{Body: nil, Key: []byte("empty")})
	f.Send("t", sized(3, 4<<20)...)
	small, large := f.upload("t", "small"), f.upload("t", strings.Repeat("x", queue.MaxInlineMessageBytes+1))
	f.Must(f.submit("t", small, large))
	for range 3 {
		f.advancePastMidnight()
		f.Must(delaytest.PromoteAll(t.Context(), f.Delay))
		f.run()
	}
	want := f.readWithoutSlots("t")
	for id, s := range want {
		if len(s.body) > queue.MaxInlineMessageBytes {
			s.body = ""
			want[id] = s
		}
	}
	if len(want) != 8 {
		t.Errorf("got %d messages, want 8", len(want))
	}
	f.wantMessages("files", f.readFiles(m), want)
	f.wantMessages("dead letters", f.readFiles(dead), f.readWithoutSlots("dead"))
	f.collectAll()
	f.Audit()
}

// Files are deleted when their messages are dropped, or when their topic is removed.
func TestFilesAreDeletedWithTheirMessages(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{Files: record.FilesParquet, Retention: topics.Retention{Age: 72 * time.Hour}})
	for n := range 3 {
		f.fill("t", 40, n)
		f.advancePastMidnight()
		f.run()
	}
	files := f.fileKeys(m)
	if len(files) != 3 {
		t.Fatalf("got files %q, want 3", files)
	}
	// Drop all messages of the first day, and all but one of the second.
	cut := queue.Offset(0)
	for id, s := range f.readFiles(m) {
		if s.visible.Time().Day() <= 1 {
			cut = max(cut, id.Offset)
		}
	}
	f.Must(f.Records.Apply(t.Context(), record.Truncate{Segment: m.Open[0].ID, Start: cut}))
	f.advancePastMidnight()
	f.run()
	if left := f.fileKeys(m); !slices.Equal(left, files[1:]) {
		t.Errorf("got files %q, want %q", left, files[1:])
	}
	f.Must(f.Topics.Delete(t.Context(), "t"))
	f.collectAll()
	if left := f.fileKeys(m); len(left) > 0 {
		t.Errorf("%q are left of a topic that was deleted", left)
	}
	f.Audit()
}

// Turning files on also exports a topic's history. Turning them off stops new files.
func TestFilesCanBeTurnedOnAndOff(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{MinSegments: 2})
	set := func(files string) {
		t.Helper()
		f.Must(f.Topics.Update(t.Context(), "t", wire.TopicPatch{Files: &files}))
	}
	for n := range 5 {
		f.fill("t", 40, n)
		f.advancePastMidnight()
		f.run()
	}
	if n := len(f.fileKeys(m)); n > 0 {
		t.Fatalf("got %d files while files are off, want 0", n)
	}
	set(record.FilesParquet)
	f.Advance(time.Hour)
	f.run()
	want := f.readWithoutSlots("t")
	f.wantMessages("history", f.readFiles(m), want)
	set("none")
	f.fill("t", 40, 99)
	for range 2 {
		f.advancePastMidnight()
		f.run()
	}
	f.wantMessages("turned off", f.readFiles(m), want)
	set(record.FilesParquet)
	f.Advance(time.Hour)
	f.run()
	f.wantMessages("turned on again", f.readFiles(m), f.readWithoutSlots("t"))
}

// An idle topic costs a few store calls once a day.
func TestFilesStoreCallsWhenIdle(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{Files: record.FilesParquet})
	f.Send("t", sized(40, 10)...)
	for range 2 {
		f.advancePastMidnight()
		f.run()
	}
	counts := meter.New()
	s := f.compactor(counts.Meta(f.Records), counts.Blob(f.Objects))
	run := func() int64 {
		t.Helper()
		before := counts.Snapshot().Calls()
		f.Must(s.Run(t.Context()))
		return counts.Snapshot().Calls() - before
	}
	for range 20 {
		if n := run(); n != 1 {
			t.Errorf("an idle run made %d calls, want 1", n)
		}
		f.Advance(time.Hour)
	}
	f.advancePastMidnight()
	if n := run(); n > 15 {
		t.Errorf("the daily check made %d calls, want at most 15:\n%s", n, counts.Snapshot())
	}
}
