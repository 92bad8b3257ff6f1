package rest

import (
	"bytes"
	"context"
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PathReset resets a server in test mode. It is not a route of the API, and other servers do not have it.
const PathReset = "/test/reset"

func resetPaths() []string { return []string{PathReset, "/moto-api/reset", "/_localstack/state/reset"} }

// TestMode adds the paths that test suites expect of an emulator.
type TestMode struct {
	// Reset discards all data.
	Reset func(context.Context) error
	// Version is reported to health checks.
	Version string
}

// addTestRoutes registers the reset at its own path, and at those of moto and LocalStack, and the health checks of
// LocalStack, ElasticMQ and moto.
func (s *server) addTestRoutes() {
	for _, path := range resetPaths() {
		s.mux.HandleFunc(path, s.reset)
	}
	// Scripts search these responses as text, so they have a space after each colon, as the originals do.
	const ok = `{"status": "ok"}`
	services := fmt.Sprintf(
		`{"services": {"sns": "running", "sqs": "running", "sts": "running"}, "features": {"initScripts": "initialized"}, `+
			`"edition": "spillway", "version": %q}`, s.TestMode.Version)
	s.emulatorHealth = map[string]string{
		"/_localstack/health":     services,
		"/_localstack/init":       `{"completed": {"BOOT": true, "START": true, "READY": true, "SHUTDOWN": false}, "scripts": []}`,
		"/_localstack/init/ready": `{"completed": true, "scripts": []}`,
		"/health":                 services, // ElasticMQ, and old versions of LocalStack
		"/moto-api":               ok,
		"/moto-api/":              ok,
		"/moto-api/data.json":     ok,
	}
}

// reset concerns all topics, so a token needs RightAdmin and must have no prefixes.
func (s *server) reset(w http.ResponseWriter, r *http.Request) {
	var err error
	if r.Method != http.MethodPost { // the cross-origin check lets any web page send a GET
		w.Header().Set("Allow", http.MethodPost)
		err = &queue.Error{Kind: queue.KindInvalid, Code: queue.CodeMethodNotAllowed, Subject: r.Method, Message: "the path supports only POST"}
	} else if token := w.(*responseWriter).token; token != nil {
		err = token.authorizeName(allTopics)
	}
	if err == nil {
		r = s.beginAudit(w.(*responseWriter), r, "reset", "reset", Subject{})
		err = s.TestMode.Reset(r.Context())
	}
	if err == nil {
		MarkApplied(w)
		err = s.writeJSON(w, http.StatusOK, map[string]string{"status": "ok"})
	}
	if err != nil {
		s.fail(w, r, err)
	}
}

func (s *server) isEmulatorHealthCheck(r *http.Request) bool {
	return s.emulatorHealth[r.URL.Path] != "" && (r.Method == http.MethodGet || r.Method == http.MethodHead)
}

// serveEmulatorHealth is like /readyz: it needs no token, and fails while the server stops.
func (s *server) serveEmulatorHealth(w http.ResponseWriter, r *http.Request) {
	r.Pattern = pathReady
	if s.Ready != nil {
		if err := s.Ready(r.Context()); err != nil {
			s.fail(w, r, err)
			return
		}
	}
	body := bytes.NewBufferString(s.emulatorHealth[r.URL.Path] + "\n")
	_ = writeBody(w, http.StatusOK, wire.MediaTypeJSON, body) // fails only if the client has disconnected
}
