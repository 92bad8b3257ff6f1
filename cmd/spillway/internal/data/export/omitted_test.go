package export

import (
	"bytes"
	"errors"
	"net/http"
	"path/filepath"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Messages that became visible during the interruption are still missing from the output.
func TestContinuedExportKeepsDelayedCount(t *testing.T) {
	_, c := serve(t, 10)
	path := filepath.Join(t.TempDir(), "output")
	first := newExport(c, &File{Path: path}, Form{Format: JSONL})
	first.Delayed = 2
	if err := first.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	if counts, err := run(t.Context(), newExport(c, &File{Path: path}, Form{Format: JSONL})); err != nil || counts.Delayed != 2 {
		t.Errorf("%+v, %v", counts, err)
	}
}

// A fork has the same segment IDs, so the export could silently continue with the fork's messages.
func TestExportStopsWhenItsNameIsReused(t *testing.T) {
	_, c := serve(t, 10)
	e := newExport(c, &Stream{W: new(bytes.Buffer)}, Form{Format: JSONL})
	e.TopicID = "0000000000000000"
	if _, err := run(t.Context(), e); !errors.Is(err, client.ErrTopicReplaced) {
		t.Errorf("got %v", err)
	}
}

// tooOldFirst responds as if the first message of each segment were past the retention age but not yet removed.
type tooOldFirst struct{ http.RoundTripper }

func (s tooOldFirst) RoundTrip(r *http.Request) (*http.Response, error) {
	q := r.URL.Query()
	if q.Get("offset") != "0" {
		return s.RoundTripper.RoundTrip(r)
	}
	q.Set("offset", "1")
	r = r.Clone(r.Context())
	r.URL.RawQuery = q.Encode()
	resp, err := s.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Header.Set(wire.HeaderDropped, "1")
	}
	return resp, err
}

func TestExportDoesNotCountMessagesThatWereTooOldWhenItBegan(t *testing.T) {
	server, _ := serve(t, 100)
	e := newExport(connect(t, server.URL(), tooOldFirst{http.DefaultTransport}), &Stream{W: new(bytes.Buffer)}, Form{Format: JSONL})
	e.HasRetentionAge = true
	if counts, err := run(t.Context(), e); err != nil || counts.Messages != 97 || counts.Removed != 0 {
		t.Errorf("%+v, %v", counts, err)
	}
}
