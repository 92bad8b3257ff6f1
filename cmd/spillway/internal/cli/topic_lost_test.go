package cli

import (
	"bytes"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/assembly"
	"github.com/spillway-mq/spillway/pkg/blob/memblob"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/meta/memmeta"
)

// TestUpdateNamesLostMessages: on a store with a TTL, raising the retention age too late for some messages is a partial failure.
func TestUpdateNamesLostMessages(t *testing.T) {
	var days atomic.Int64
	clock := func() time.Time { return time.Now().AddDate(0, 0, int(days.Load())) }
	sys := assembly.New(assembly.Deps{Meta: memmeta.New(t), Blob: memblob.New(t, clock, memblob.Options{}), Clock: clock, PayloadTTL: true})
	server := httptest.NewServer(sys.Handler(httpapi.Deps{}))
	defer server.Close()
	run := func(command string, wantCode int, want ...string) {
		t.Helper()
		var out, errs bytes.Buffer
		code := Main(Program{
			Args:  append(strings.Fields(command), "--endpoint", server.URL),
			Stdin: strings.NewReader("one\ntwo\n"), Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false },
		})
		got := out.String() + errs.String()
		if code != wantCode {
			t.Fatalf("%s: exit code %d, %s", command, code, got)
		}
		for _, text := range want {
			if !strings.Contains(got, text) {
				t.Errorf("%s: %q is missing from\n%s", command, text, got)
			}
		}
	}
	run("topic create orders --retention-age 7d", 0)
	run("produce orders", 0)
	days.Store(8)
	run("produce orders", 0)
	run("topic update orders --retention-age 30d", 6, "2 stored", "2 messages, 6 B, expired by a former", "-0 to ", "2 of 4 messages were not saved")
	run("topic show orders", 0, "2 stored", "expired by a former", "the compactor is moving")
	run("topic update orders --attribute team=shop", 0)
}
