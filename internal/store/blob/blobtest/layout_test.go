package blobtest

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
)

type reportCount int

func (n *reportCount) Errorf(string, ...any) { *n++ }

func TestCheckedReportsCallsOutsideTheLayout(t *testing.T) {
	var reports reportCount
	s := Checked(&reports, memblob.New(nil, time.Now, memblob.Options{}))
	wantReport := func(call string, err error) {
		t.Helper()
		if err != nil || reports == 0 {
			t.Errorf("%s: %d reports, %v", call, reports, err)
		}
		reports = 0
	}
	for _, key := range []string{
		"other/a", "batches/a/b", "batches/A", "batches/a.b", "uploads/a", "uploads/t-1/a", "uploads/t/a/b", "files/t/a.parquet",
		"segments/" + strings.Repeat("k", 65),
	} {
		_, err := s.Put(t.Context(), key, strings.NewReader(""), blob.Expected{})
		wantReport("put "+key, err)
		_, err = s.StartMultipart(t.Context(), key, 1, "")
		wantReport("start "+key, err)
	}
	_, err := s.Create(t.Context(), blob.PrefixSegments, nil)
	wantReport("create", err)
	for prefix, after := range map[string]string{"batches": "", "batches/a": "", "uploads/t/": "", "batches/": "segments/a", "": "a"} {
		_, err := s.List(t.Context(), prefix, after, 1)
		wantReport("list "+prefix+" after "+after, err)
	}
}
