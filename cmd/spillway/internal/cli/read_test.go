package cli

import (
	"bytes"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestReadersReportSealedTopic(t *testing.T) {
	sys := system.New(system.Deps{
		Meta: memmeta.New(t), Blob: memblob.New(t, time.Now, memblob.Options{}), Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}),
		IDs: seed.IDs(t),
	})
	server := httptest.NewServer(rest.New(sys, rest.Deps{}))
	defer server.Close()
	run := func(command, want string) {
		t.Helper()
		var out, errs bytes.Buffer
		code := Main(Program{
			Args:  append(strings.Fields(command), "--endpoint", server.URL),
			Stdin: strings.NewReader("last\n"), Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false },
		})
		if got := out.String() + errs.String(); code != 0 || !strings.Contains(got, want) {
			t.Fatalf("%s: got exit code %d and %q, want 0 and %q", command, code, got, want)
		}
	}
	run("topic create orders", "")
	run("produce orders", "")
	if _, err := sys.Delay.Seal(t.Context(), "orders", false); err != nil {
		t.Fatal(err)
	}
	const sealed = "spillway: topic orders is sealed"
	run("tail orders", sealed)
	run("read orders", "last\n"+sealed)
	run("read orders --group index --follow", "last\n"+sealed)
	run("group show orders index", "the topic is sealed")
}
