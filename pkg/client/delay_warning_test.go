package client

import (
	"bytes"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// The warning is logged once per topic, and only if a delay was ignored.
func TestIgnoredDelayIsLogged(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		warnings := ""
		if strings.Contains(r.URL.Path, "ignores") {
			warnings = `,"warnings":["delay_ignored"]`
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"runs":[{"first":0,"count":1,"segment":"0123456789abcdef","offset":0`+warnings+`}]}`)
	}))
	defer server.Close()
	var log bytes.Buffer
	c, err := New(server.URL, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, topic := range []string{"allows", "ignores", "ignores", "ignores.too"} {
		if _, err := c.Produce(t.Context(), topic, []Message{{Body: []byte("x"), Delay: new(time.Duration)}}, Guard{}); err != nil {
			t.Fatal(err)
		}
	}
	if lines := strings.Count(log.String(), "\n"); lines != 2 || strings.Count(log.String(), "topic=ignores\n") != 1 || !strings.Contains(log.String(), "topic=ignores.too") {
		t.Errorf("logged %q", log.String())
	}
}

func TestResultWarningsReachOnWarning(t *testing.T) {
	var got []string
	c := newFake(t).client(Options{OnWarning: func(text string) { got = append(got, text) }})
	for _, topic := range []string{"a", "a", "b"} {
		c.reportWarnings(t.Context(), topic, &wire.RunsAnswer{Runs: []wire.Run{{}, {Warnings: []string{"delay_ignored"}}}})
	}
	c.reportWarnings(t.Context(), "a", &wire.ProduceAnswer{Results: []wire.ProduceResult{{Warnings: []string{"delay_ignored", "expires_before_visible"}}}})
	want := []string{"topic a: delay_ignored: ", "topic b: delay_ignored: ", "topic a: expires_before_visible: "}
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("got %q, want the prefixes %q", got, want)
	}
}
