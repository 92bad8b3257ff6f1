package host_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
)

func (r *fixture) setFormat(number record.FormatNumber) {
	r.t.Helper()
	records, _, _, _ := r.System.Shared()
	if err := meta.Commit(r.t.Context(), records, meta.Put{Record: &record.Format{Number: number}, Version: 1}); err != nil {
		r.t.Fatal(err)
	}
}

func TestFirstRequestStampsAnOlderTable(t *testing.T) {
	simulated(t, func(r *fixture) {
		r.setFormat(storeformat.Writes - 1)
		records, _, _, _ := r.System.Shared() // its check is recent, so a read through it stamps nothing
		r.API = r.another(cloudtest.Table, cloudtest.Bucket)
		if a := r.call("POST", "/v1/topics/t/messages", `{"messages":[{"body":"job"}]}`); a.StatusCode != http.StatusOK {
			t.Fatalf("got %d %s", a.StatusCode, a.Body)
		}
		if number, err := storeformat.Read(r.t.Context(), records); err != nil || number != storeformat.Writes {
			t.Errorf("got format %d and %v", number, err)
		}
	})
}

func TestFunctionsRefuseANewerFormat(t *testing.T) {
	simulated(t, func(r *fixture) {
		const refusal = "the data has format 13, and this program reads only formats up to 12"
		wantRefusal := func(what string) {
			a := r.call("POST", "/v1/topics/t/messages", `{"messages":[{"body":"job"}]}`)
			if _, e := outcome(a); !e.Retryable || !strings.Contains(e.Message, refusal) {
				t.Errorf("a send to %s: got %d %s", what, a.StatusCode, a.Body)
			}
			if err := r.Compact(r.t.Context()); err == nil || !strings.Contains(err.Error(), refusal) {
				t.Errorf("%s as the compactor: got %v", what, err)
			}
		}
		r.setFormat(storeformat.Reads + 1)
		running := r.API
		r.API = r.another(cloudtest.Table, cloudtest.Bucket)
		wantRefusal("a new process")
		r.API = running
		time.Sleep(5 * time.Minute)
		wantRefusal("a running process")
	})
}
