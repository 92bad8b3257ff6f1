//go:build clients

package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
)

// manualWorker describes a page of the manual that shows the same worker in Python and in TypeScript.
type manualWorker struct {
	page, topic, subscription string
	// The worker prints want when it receives a message with this body.
	body, want string
}

func manualWorkers() []manualWorker {
	return []manualWorker{
		{"README.md", "orders", "billing", "hello", "hello\n"},
		{"docs/guides/writing-a-worker.md", "jobs", "worker", `{"order": 17}`, "order 17\n"},
	}
}

// prepare starts a server with one message for the worker, and returns the page's code in the given language, with the
// address of that server.
func (w manualWorker) prepare(t *testing.T, language string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "..", w.page))
	if err != nil {
		t.Fatal(err)
	}
	_, code, ok := strings.Cut(string(text), "\n```"+language+"\n")
	if !ok {
		t.Fatalf("%s has no %s block", w.page, language)
	}
	code, _, _ = strings.Cut(code, "```")
	const documented = "http://127.0.0.1:8080"
	if !strings.Contains(code, documented) {
		t.Fatalf("the %s block of %s does not use %s", language, w.page, documented)
	}
	server := spillwaytest.Start(t, w.topic+"/"+w.subscription)
	if _, err := server.Client.Produce(t.Context(), w.topic, []client.Message{{Body: []byte(w.body)}}, client.Guard{}); err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(code, documented, server.URL)
}
