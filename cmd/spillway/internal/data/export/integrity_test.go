package export

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The topic is purged between planning and copying.
func TestExportCountsMessagesDroppedWhileItRuns(t *testing.T) {
	_, c := serve(t, 30)
	var out bytes.Buffer
	e := newExport(c, &Stream{W: &out}, Form{Format: JSONL})
	if err := e.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := c.PurgeTopic(t.Context(), topic); err != nil {
		t.Fatal(err)
	}
	produce(t, c, 30, 60)
	if counts, err := e.Run(t.Context()); err != nil || counts.Gone != 30 || counts.Removed != 30 || counts.Messages != 0 || e.Total != 30 || e.Done.Load() != 30 || out.Len() > 0 {
		t.Errorf("%+v, %d of %d done, %d bytes written: %v", counts, e.Done.Load(), e.Total, out.Len(), err)
	}
	// The segments no longer begin at offset 0.
	e = newExport(c, &Stream{W: &out}, Form{Format: JSONL})
	if counts, err := run(t.Context(), e); err != nil || counts != (Counts{Messages: 30, Bytes: 60}) || e.Total != 30 {
		t.Errorf("the next export: %+v of %d, %v", counts, e.Total, err)
	}
}

// The files of an interrupted export are modified before it resumes.
func TestContinuedExportChecksItsFiles(t *testing.T) {
	_, c := serve(t, 20)
	for name, tc := range map[string]struct {
		// calls is the Target call at which the first export crashes: begin, add for each message, add, finish.
		calls  int
		change func(path string) error
		want   string
	}{
		"the partial file is shortened":     {5, func(path string) error { return os.Truncate(path+partialSuffix, 10) }, "has 10 bytes"},
		"the partial file is gone":          {5, func(path string) error { return os.Remove(path + partialSuffix) }, partialSuffix},
		"the state is damaged":              {5, func(path string) error { return os.Truncate(path+stateSuffix, 10) }, "is damaged"},
		"the complete file is shortened":    {23, func(path string) error { return os.Truncate(path+partialSuffix, 10) }, "has 10 bytes"},
		"another file has taken its name":   {5, func(path string) error { return os.WriteFile(path, []byte("other"), 0o600) }, "the output exists"},
		"its name is taken at the very end": {23, func(path string) error { return os.WriteFile(path, []byte("other"), 0o600) }, "the output exists"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "output")
			target, read := file(path)
			if _, err := run(t.Context(), newExport(c, &crashingTarget{Target: target, left: tc.calls}, Form{Format: JSONL})); !errors.Is(err, errKilled) {
				t.Fatal(err)
			}
			if err := tc.change(path); err != nil {
				t.Fatal(err)
			}
			before := read()
			if _, err := run(t.Context(), newExport(c, target, Form{Format: JSONL})); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
			if after := read(); !bytes.Equal(before, after) {
				t.Errorf("the output was %.20q, and is now %.20q", before, after)
			}
		})
	}
}

func TestExportKeepsAFileThatAppearsMeanwhile(t *testing.T) {
	_, c := serve(t, 3)
	path := filepath.Join(t.TempDir(), "output")
	target, read := file(path)
	e := newExport(c, target, Form{Format: JSONL})
	if err := errors.Join(e.Open(t.Context()), os.WriteFile(path, []byte("other"), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := e.Run(t.Context()); !queue.Is(err, queue.KindExists) || string(read()) != "other" {
		t.Errorf("the output is %.20q: %v", read(), err)
	}
}

// The finished partial file is deleted before it can replace the output.
func TestOverwriteDoesNotAcceptTheOldFile(t *testing.T) {
	_, c := serve(t, 3)
	target := &File{Path: filepath.Join(t.TempDir(), "output"), Overwrite: true}
	if _, err := run(t.Context(), newExport(c, &crashingTarget{Target: target, left: 6}, Form{Format: JSONL})); !errors.Is(err, errKilled) {
		t.Fatal(err)
	}
	if err := errors.Join(os.Remove(target.Path+partialSuffix), os.WriteFile(target.Path, []byte("old"), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := run(t.Context(), newExport(c, target, Form{Format: JSONL})); err == nil || !strings.Contains(err.Error(), "has 3 bytes") {
		t.Errorf("got %v", err)
	}
}

// S3 returns NoSuchUpload both when a lifecycle rule has removed the upload and when an earlier attempt has completed
// it. Only the latter is a success.
func TestMissingUploadAtCompletion(t *testing.T) {
	_, c := serve(t, 3)
	store := bucket(t)
	for key, completed := range map[string]bool{"aborted": false, "completed": true} {
		t.Run(key, func(t *testing.T) {
			target := &Object{S3: store, Bucket: "backups", Key: key}
			e := newExport(c, &crashingTarget{Target: target, left: 3, part: objectPart}, Form{Format: JSONL})
			if _, err := run(t.Context(), e); !errors.Is(err, errKilled) || !e.state.Complete {
				t.Fatalf("the export should end before its last step: %v", err)
			}
			end := map[bool]func(context.Context, *state) error{false: target.abort, true: target.finish}[completed]
			if err := errors.Join(end(t.Context(), e.state), target.save(t.Context(), e.state)); err != nil {
				t.Fatal(err)
			}
			_, err := run(t.Context(), newExport(c, target, Form{Format: JSONL}))
			if completed && err != nil || !completed && (err == nil || !strings.Contains(err.Error(), "its uploaded parts were deleted")) {
				t.Errorf("got %v", err)
			}
		})
	}
}

// The ranges of a segment are read concurrently and must not overlap.
func TestSegmentReadInSeveralRequests(t *testing.T) {
	const messages = 4 * callMessages // in three segments
	_, c := serve(t, messages)
	var out bytes.Buffer
	if counts, err := run(t.Context(), newExport(c, &Stream{W: &out}, Form{Format: JSONL})); err != nil || counts.Messages != messages || counts.Gone != 0 {
		t.Fatalf("%+v, %v", counts, err)
	}
	check(t, out.Bytes(), messages)
}
