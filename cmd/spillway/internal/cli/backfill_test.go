package cli

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/backfill"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func newBackfillAPI(t *testing.T) http.Handler {
	return rest.New(system.New(system.Deps{
		Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}),
		IDs: seed.IDs(t),
	}), rest.Deps{})
}

func TestBackfillFailuresAreThoseThatRemainAfterItsRetry(t *testing.T) {
	server := httptest.NewServer(newBackfillAPI(t))
	defer server.Close()
	run := func(args ...string) string {
		var out bytes.Buffer
		Main(Program{
			Args:  append(args, "--endpoint", server.URL),
			Stdin: strings.NewReader("a\nb\nc\n"), Stdout: &out, Stderr: io.Discard, LookupEnv: func(string) (string, bool) { return "", false },
		})
		return out.String()
	}
	c, err := client.New(server.URL, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	// failAllBut acknowledges the job with one body, and dead-letters the others.
	failAllBut := func(name, body string) {
		for m, err := range c.PeekAll(t.Context(), name, client.PeekOptions{}) {
			if err != nil {
				t.Fatal(err)
			}
			if data, _ := m.Bytes(t.Context()); string(data) != body {
				run("pending", "dead-letter", name, "workers", m.ID.String())
			}
		}
		run("consume", name, "workers")
	}
	run("backfill", "run", "jobs", "-", "--no-wait")
	failAllBut("jobs", "a")
	run("backfill", "retry", "jobs", "--no-wait")
	failAllBut("jobs.retry", "b")
	if got := run("backfill", "failures", "jobs", "--output", "raw"); got != "c\n" {
		t.Errorf("got the failures %q, want only the job that has failed again", got)
	}
}

func TestBackfillWithoutWaitReportsCancellationWhileSending(t *testing.T) {
	api := newBackfillAPI(t)
	direct := httptest.NewServer(api)
	defer direct.Close()
	other, err := client.New(direct.URL, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	// Another client cancels the backfill just before its jobs arrive.
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, "/messages") {
			b, err := backfill.Open(t.Context(), other, "jobs")
			if err == nil {
				err = b.Cancel(t.Context())
			}
			if err != nil {
				t.Errorf("cancel: %v", err)
			}
		}
		api.ServeHTTP(w, r)
	}))
	defer server.Close()

	var out, errs bytes.Buffer
	code := Main(Program{
		Args:  []string{"backfill", "run", "jobs", "-", "--no-wait", "--endpoint", server.URL},
		Stdin: strings.NewReader("a\nb\n"), Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false },
	})
	const want = "backfill jobs was cancelled: 2 jobs, 0 succeeded, 0 failed, 2 not sent\n"
	if code != int(exit.Partial) || out.String() != want {
		t.Errorf("got exit code %d, %q and %q, want %d and %q", code, out.String(), errs.String(), exit.Partial, want)
	}
}
