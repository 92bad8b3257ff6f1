package cli

import (
	"bytes"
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

func TestBackfillWithoutWaitReportsCancellationWhileSending(t *testing.T) {
	records := memmeta.New(t)
	api := rest.New(system.New(system.Deps{
		Meta: records, Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}),
		IDs: seed.IDs(t),
	}), rest.Deps{})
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
	const want = "backfill jobs was canceled: 2 jobs, 0 succeeded, 0 failed, 2 not sent\n"
	if code != int(exit.Partial) || out.String() != want {
		t.Errorf("got exit code %d, %q and %q, want %d and %q", code, out.String(), errs.String(), exit.Partial, want)
	}
}
