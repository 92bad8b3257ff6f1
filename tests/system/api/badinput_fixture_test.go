package api

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// testServer is a running server and its log.
type testServer struct {
	t   *testing.T
	url string
	log *logBuffer
}

// logBuffer collects a log from concurrent writers.
type logBuffer struct {
	mu  sync.Mutex // guards buf
	buf bytes.Buffer
}

// Write implements io.Writer.
func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

// String returns the log so far.
func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

// secretPayload is part of every payload that the tests send. It must not appear in the log.
const secretPayload = "s3cr3t-p4yl0ad"

// startServer runs a server on a temporary directory. When the test ends, its log must contain no failed request, panic or
// secret.
func startServer(t *testing.T) *testServer {
	t.Helper()
	s := &testServer{t: t, log: new(logBuffer)}
	server, err := local.Start(t.Context(), local.Options{
		Dir: t.TempDir(), Listen: "127.0.0.1:0",
		Logger: slog.New(slog.NewTextHandler(s.log, &slog.HandlerOptions{Level: slog.LevelDebug})),
	})
	if err != nil {
		t.Fatal(err)
	}
	s.url = server.URL()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), wait.Limit)
		defer cancel()
		if err := server.Close(ctx); err != nil {
			t.Errorf("close: %v", err)
		}
		for line := range strings.Lines(s.log.String()) {
			for _, bad := range []string{"level=ERROR msg=request", "panic", secretPayload, "signature="} {
				if strings.Contains(line, bad) {
					t.Errorf("%q is in the log: %s", bad, line)
				}
			}
		}
	})
	return s
}

// send makes a request to a path of the server or to a full URL. It checks that the response is no server error, and
// that a rejection has the API's error format.
func (s *testServer) send(method, path, mediaType string, body []byte) (int, []byte) {
	s.t.Helper()
	url := path
	if strings.HasPrefix(path, "/") {
		url = s.url + path
	}
	r, err := http.NewRequestWithContext(s.t.Context(), method, url, bytes.NewReader(body))
	if err != nil {
		s.t.Errorf("%s %s: %v", method, path, err)
		return 0, nil
	}
	if mediaType != "" {
		r.Header.Set("Content-Type", mediaType)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Errorf("%s %s: %v", method, path, err)
		return 0, nil
	}
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Errorf("%s %s: %v", method, path, err)
	}
	if resp.StatusCode >= http.StatusInternalServerError {
		s.t.Errorf("%s %s: %d %s", method, path, resp.StatusCode, data)
	}
	if resp.StatusCode >= http.StatusBadRequest {
		var rejection wire.ErrorAnswer
		if err := json.Unmarshal(data, &rejection); err != nil || rejection.Error.Code == "" || rejection.Error.Message == "" {
			s.t.Errorf("%s %s: %d without a well-formed error: %s", method, path, resp.StatusCode, data)
		}
	}
	return resp.StatusCode, data
}

// json makes a request with a JSON body, given as a value or as text.
func (s *testServer) json(method, path string, in any) (int, []byte) {
	s.t.Helper()
	body, isText := in.(string)
	if !isText && in != nil {
		data, err := json.Marshal(in)
		if err != nil {
			s.t.Errorf("%s %s: %v", method, path, err)
		}
		body = string(data)
	}
	return s.send(method, path, "", []byte(body))
}

// must makes a JSON request that has to succeed, and decodes the response into out unless that is nil.
func (s *testServer) must(method, path string, in, out any) {
	s.t.Helper()
	status, data := s.json(method, path, in)
	if status >= http.StatusMultipleChoices {
		s.t.Fatalf("%s %s: %d %s", method, path, status, data)
	}
	if out != nil {
		if err := json.Unmarshal(data, out); err != nil {
			s.t.Fatalf("%s %s: %v in %s", method, path, err, data)
		}
	}
}
