package transfer

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestExportCountsWhatIsDroppedMeanwhile: the topic is purged between the plan and the copy.
func TestExportCountsWhatIsDroppedMeanwhile(t *testing.T) {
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
	if counts, err := e.Run(t.Context()); err != nil || counts.Gone != 30 || counts.Messages != 0 || e.Total != 30 || e.Done.Load() != 30 || out.Len() > 0 {
		t.Errorf("%+v, %d of %d done, %d bytes written: %v", counts, e.Done.Load(), e.Total, out.Len(), err)
	}
	// The segments no longer begin at offset 0.
	e = newExport(c, &Stream{W: &out}, Form{Format: JSONL})
	if counts, err := run(t.Context(), e); err != nil || counts != (Counts{Messages: 30, Bytes: 60}) || e.Total != 30 {
		t.Errorf("the next export: %+v of %d, %v", counts, e.Total, err)
	}
}

// TestContinuedExportChecksItsFiles: something happens to the files of an export that was interrupted.
func TestContinuedExportChecksItsFiles(t *testing.T) {
	_, c := serve(t, 20)
	for name, tc := range map[string]struct {
		// calls is the call of the target at which the first export ends: begin, add for each message, add, finish.
		calls  int
		change func(path string) error
		want   string
	}{
		"the partial file is shortened":     {5, func(path string) error { return os.Truncate(path+unfinished, 10) }, "has 10 bytes"},
		"the partial file is gone":          {5, func(path string) error { return os.Remove(path + unfinished) }, unfinished},
		"the state is damaged":              {5, func(path string) error { return os.Truncate(path+stateOf, 10) }, "is damaged"},
		"the complete file is shortened":    {23, func(path string) error { return os.Truncate(path+unfinished, 10) }, "has 10 bytes"},
		"another file has taken its name":   {5, func(path string) error { return os.WriteFile(path, []byte("other"), 0o600) }, "the output exists"},
		"its name is taken at the very end": {23, func(path string) error { return os.WriteFile(path, []byte("other"), 0o600) }, "the output exists"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "output")
			target, read := file(path)
			if _, err := run(t.Context(), newExport(c, &mortal{Target: target, left: tc.calls}, Form{Format: JSONL})); !errors.Is(err, errKilled) {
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
