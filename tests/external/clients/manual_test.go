//go:build clients

package clients

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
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
	// priority replaces the worker's constructor with the one from the page's section on priorities.
	priority bool
}

func manualWorkers() []manualWorker {
	return []manualWorker{
		{"README.md", "orders", "billing", "hello", "hello\n", false},
		{"docs/guides/writing-a-worker.md", "jobs", "worker", `{"order": 17}`, "order 17\n", false},
		{"docs/guides/writing-a-worker.md", "urgent", "worker", `{"order": 18}`, "order 18\n", true},
	}
}

// prepare starts a server with one message for the worker, and returns the page's code in the given language, with the
// address of that server.
func (w manualWorker) prepare(t *testing.T, language string) string {
	t.Helper()
	code, subscriptions := workerCode(t, w.page, language), []string{w.topic + "/" + w.subscription}
	if w.priority {
		code, subscriptions = w.withPriorities(t, code, language), append(subscriptions, "jobs/worker")
	}
	server := spillwaytest.Start(t, subscriptions...)
	if _, err := server.Client.Produce(t.Context(), w.topic, []client.Message{{Body: []byte(w.body)}}, client.Guard{}); err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(code, documentedAddress, server.URL)
}

func (w manualWorker) withPriorities(t *testing.T, code, language string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "..", w.page))
	if err != nil {
		t.Fatal(err)
	}
	row, imports := "Python", "PriorityConsumer, Source,"
	if language == "ts" {
		row, imports = "TypeScript", "PriorityConsumer,"
	}
	_, constructor, _ := strings.Cut(string(text), "\n| "+row+" | `")
	constructor, _, _ = strings.Cut(constructor, "`")
	code = strings.Replace(code, "Consumer,", imports, 1)
	return regexp.MustCompile(`(new )?Consumer\(.*\)`).ReplaceAllLiteralString(code, constructor)
}

const documentedAddress = "http://127.0.0.1:8080"

// workerCode returns a page's first code block in the given language, which must use documentedAddress.
func workerCode(t *testing.T, page, language string) string {
	t.Helper()
	return codeBlock(t, page, language, documentedAddress)
}

// codeBlock returns a page's first code block in the given language that contains the address that the test replaces.
func codeBlock(t *testing.T, page, language, address string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "..", page))
	if err != nil {
		t.Fatal(err)
	}
	for _, rest := range strings.Split(string(text), "\n```"+language+"\n")[1:] {
		if code, _, _ := strings.Cut(rest, "```"); strings.Contains(code, strconv.Quote(address)) {
			return code
		}
	}
	t.Fatalf("no %s block of %s uses %s", language, page, address)
	return ""
}
