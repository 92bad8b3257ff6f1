package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestClientWithoutAnEndpointUsesTheEnvironment(t *testing.T) {
	tokens := make(chan string, 100)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tokens <- r.Header.Get("Authorization")
		http.Error(w, `{"error":{"code":"topic_not_found"}}`, http.StatusNotFound)
	}))
	defer server.Close()
	t.Setenv("SPILLWAY_ENDPOINT", server.URL)
	t.Setenv("SPILLWAY_TOKEN", "inherited")
	for name, row := range map[string]struct{ endpoint, token, want string }{
		"neither":     {want: "Bearer inherited"},
		"a token":     {token: "own", want: "Bearer own"},
		"an endpoint": {endpoint: server.URL},
	} {
		_, _ = must(client.New(row.endpoint, client.Options{Token: row.token}))(t).GetTopic(t.Context(), "videos")
		wantSame(t, name, <-tokens, row.want)
	}

	h := must(client.NewLambdaHandler(nil, func(context.Context, *client.Received) error { return nil }, client.TargetOptions{}))(t)
	job := strings.Replace(string(batchEvent("", "a")), `"SequenceNumber": ""`, `"SpillwayJobTimeout": "60"`, 1)
	if _, err := h.Invoke(t.Context(), []byte(job)); errors.Is(err, client.ErrNoClient) {
		t.Fatal(err)
	}
	wantSame(t, "a trigger's target", <-tokens, "Bearer inherited")

	t.Setenv("SPILLWAY_ENDPOINT", "")
	if _, err := client.New("", client.Options{}); !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "SPILLWAY_ENDPOINT") {
		t.Errorf("without the variable: got %v", err)
	}
}

func TestFailureOfEachKindOfWorkerHasNoSecret(t *testing.T) {
	const secret = "ZXCVBNM-QWERTYU"
	t.Setenv("DATABASE_URL", "postgres://app:"+secret+"@db/shop")
	for name, start := range workerKinds() {
		t.Run(name, func(t *testing.T) {
			f, q := newJobQueueFixture(t)
			start(f, func(_ context.Context, m *client.Received) error {
				if string(m.Body) == "panics" {
					panic(strings.Repeat(".", 490) + secret + ".") // the trace cuts the value at 500 bytes
				}
				return client.DeadLetter(fmt.Errorf("http://h/k?signature=ZXCV %s%s;", strings.Repeat(".", wire.MaxReasonBytes-32), secret))
			})
			for _, body := range []string{"panics", "fails"} {
				_, err := submit(t, q, body).Result(t.Context())
				if err == nil || strings.Contains(err.Error(), "Z") || body == "fails" && !strings.Contains(err.Error(), ".***;") {
					t.Errorf("got %v", err)
				}
			}
			var traces string
			for _, letter := range must(f.c.DeadLetters(t.Context(), "videos.dead", client.DeadLetterOptions{}))(t).Messages {
				traces += letter.Headers()[queue.HeaderDeadStackTrace]
			}
			if strings.Contains(traces, "ZXC") || !strings.Contains(traces, ".***") {
				t.Errorf("got the traces %q", traces)
			}
		})
	}
}

func TestTargetGivesAJobBackIfItsTempFolderIsUnusable(t *testing.T) {
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "missing"))
	var log strings.Builder
	c := must(client.New("http://127.0.0.1:8080", client.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}))(t)
	h := must(client.NewLambdaHandler(c, func(ctx context.Context, m *client.Received) error {
		_, err := m.File(ctx)
		return err
	}, client.TargetOptions{}))(t)
	response := string(must(h.Invoke(t.Context(), batchEvent("", "a")))(t))
	if !strings.Contains(response, `"delay":`) || !strings.Contains(response, `"countDelivery":false`) || !strings.Contains(log.String(), "TMPDIR") {
		t.Errorf("got %s, and the log %s", response, &log)
	}
}
