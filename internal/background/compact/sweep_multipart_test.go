package compact_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

const partBody = "body"

// startUpload starts a multipart upload to a topic, as a server does, and stores its only part.
func (f *fixture) startUpload(topic, name string) blob.Multipart {
	f.T.Helper()
	up, err := f.Objects.StartMultipart(f.T.Context(), blob.PrefixUploads+string(f.Topic(topic).ID())+"/"+name, int64(len(partBody)), "")
	f.Must(err)
	f.Must(blob.PutNote(f.T.Context(), f.Objects, up.Key, blob.UploadNote{MultipartID: up.ID, Size: up.Size}))
	f.Must(f.Objects.PutPart(f.T.Context(), up, 1, strings.NewReader(partBody), blob.Expected{Size: up.Size}))
	return up
}

func (f *fixture) completeUpload(up blob.Multipart) {
	f.T.Helper()
	f.Must(f.Objects.CompleteMultipart(f.T.Context(), up, blob.CRC32C([]byte(partBody))))
}

func (f *fixture) inProgress(up blob.Multipart) bool {
	err := f.Objects.PutPart(f.T.Context(), up, 1, strings.NewReader(partBody), blob.Expected{Size: up.Size})
	return !queue.Is(err, queue.KindNotFound)
}

func (f *fixture) wantObjects(when string, want ...string) {
	f.T.Helper()
	if got := f.ObjectKeys(); !slices.Equal(got, want) {
		f.T.Errorf("%s: got the objects %q, want %q", when, got, want)
	}
}

func TestSweepEndsUploadsThatHaveNotes(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.CreateTopic("one", topics.Config{})
		abandoned, submitted := f.startUpload("one", "abandoned"), f.startUpload("one", "submitted")
		f.completeUpload(f.startUpload("one", "unsubmitted"))
		f.completeUpload(submitted)
		f.Must(f.submit("one", submitted.Key))
		f.Must(blob.PutNote(t.Context(), f.Objects, abandoned.Key+"typed", blob.UploadNote{ContentType: "text/csv"}))
		f.putObject(blob.NoteKey(abandoned.Key + "damaged"))
		all := f.ObjectKeys()
		f.Advance(23 * time.Hour)
		f.sweep()
		f.wantObjects("within a day", all...)
		if !f.inProgress(abandoned) {
			t.Error("an upload was aborted within a day")
		}
		f.Advance(7 * time.Hour)
		_, _ = f.compactor(f.Records, fault.Blob(f.Objects, plan)).Sweep(t.Context())
		plan.Heal()
		if f.inProgress(abandoned) && !slices.Contains(f.ObjectKeys(), blob.NoteKey(abandoned.Key)) {
			t.Error("a note was deleted before its upload was aborted")
		}
		f.Advance(7 * time.Hour)
		f.sweep()
		f.wantObjects("in the end", submitted.Key)
		if f.inProgress(abandoned) {
			t.Error("the abandoned upload is still in progress")
		}
		f.Audit()
	})
}

// backdated dates one object by the start of its upload, as S3 does.
type backdated struct {
	blob.Store
	key     string
	started time.Time
}

func (s backdated) Head(ctx context.Context, key string) (blob.Info, error) {
	info, err := s.Store.Head(ctx, key)
	if key == s.key {
		info.Modified = s.started
	}
	return info, err
}

func (s backdated) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	page, err := s.Store.List(ctx, prefix, after, limit)
	for i := range page.Objects {
		if page.Objects[i].Key == s.key {
			page.Objects[i].Modified = s.started
		}
	}
	return page, err
}

// Both sweeps pass the time at which the upload started, but not that of its note. Then its object appears.
func TestSweepFindsObjectThatIsDatedByTheStartOfItsUpload(t *testing.T) {
	for _, submit := range []bool{false, true} {
		f := newFixture(t)
		f.CreateTopic("one", topics.Config{})
		started := f.Now()
		f.Advance(4 * time.Hour)
		up := f.startUpload("one", "a")
		s := f.compactor(f.Records, backdated{f.Objects, up.Key, started})
		f.Advance(23 * time.Hour)
		f.Must(s.Sweep(t.Context()))
		f.completeUpload(up)
		var want []string
		if submit {
			f.Must(f.submit("one", up.Key))
			want = []string{up.Key}
		}
		f.Advance(7 * time.Hour)
		f.Must(s.Sweep(t.Context()))
		f.wantObjects("after the note is due", want...)
	}
}

func TestUploadThatIsDatedByItsCompletionOutlastsItsNote(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	up := f.startUpload("one", "a")
	f.Advance(23 * time.Hour)
	f.completeUpload(up)
	f.Advance(2 * time.Hour)
	f.sweep()
	f.wantObjects("a day after the start", up.Key)
	f.Advance(23 * time.Hour)
	f.sweep()
	f.wantObjects("a day after the completion")
}

// abortFails fails to abort the upload of one key.
type abortFails struct {
	blob.Store
	key string
}

func (s abortFails) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	if up.Key == s.key {
		return &queue.Error{Op: "abort upload", Kind: queue.KindInternal}
	}
	return s.Store.AbortMultipart(ctx, up)
}

func TestFailedAbortKeepsOnlyItsNote(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", topics.Config{})
	stuck := f.startUpload("one", "a")
	f.startUpload("one", "b")
	f.upload("one", "abandoned")
	f.Advance(30 * time.Hour) // the note is also old enough for the orphan sweep
	if _, err := f.compactor(f.Records, abortFails{f.Objects, stuck.Key}).Sweep(t.Context()); !queue.Is(err, queue.KindInternal) {
		t.Errorf("the sweep reports %v", err)
	}
	f.wantObjects("after the failure", blob.NoteKey(stuck.Key))
	f.Advance(7 * time.Hour)
	f.sweep()
	f.wantObjects("after the next sweep")
}
