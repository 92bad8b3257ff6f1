package fsckreport

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/background/fsck"
)

// TestFsckReportsObjectsTooNewToClassify verifies that a clean summary still mentions objects that are too new to
// classify.
func TestFsckReportsObjectsTooNewToClassify(t *testing.T) {
	until := time.Date(2026, 12, 23, 13, 0, 0, 0, time.Local)
	o := &Printer{Result: Result{Summary: &fsck.Summary{Young: 2, YoungBytes: 104e6, YoungUntil: until}}}
	want := "nothing refers to 2 objects (104 MB), but they are too recent to classify: " +
		"fsck reports them if they are still unreferenced after " + until.Format(time.RFC3339) + "\nnothing else is wrong\n"
	if got := o.End(); !strings.HasSuffix(got, want) {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

// TestFsckNamesWhatToRestore verifies that a finding names the object or file, even if it also names messages.
func TestFsckNamesWhatToRestore(t *testing.T) {
	var out bytes.Buffer
	o := &Printer{c: &app.Config{}, w: &out}
	for _, f := range []fsck.Finding{
		{Kind: fsck.Missing, Topic: "orders", Messages: 1, First: "s-7", Last: "s-7", Key: "batches/one"},
		{Kind: fsck.Missing, Topic: "orders", Messages: 1, First: "s-8", Last: "s-8", Key: "batches/two", File: "/data/objects/two"},
	} {
		if err := o.Found(&f); err != nil {
			t.Fatal(err)
		}
	}
	for _, want := range []string{"topic orders, message s-7, batches/one\n", "topic orders, message s-8, /data/objects/two\n"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in\n%s", want, &out)
		}
	}
}
