package app

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// TestReporterPrintsFirstFailuresAndCountsRest verifies that the first ten failures and each new reason are printed,
// and the rest counted.
func TestReporterPrintsFirstFailuresAndCountsRest(t *testing.T) {
	var out bytes.Buffer
	r := (&Env{Stderr: &out}).Reporter("message", "")
	for i := range 30 {
		r.Failed(fmt.Sprint(i), errors.New("no luck"))
	}
	for i := range 20 {
		r.Failed(fmt.Sprint(100+i), fmt.Errorf("disk %d", i))
	}
	r.End()
	r.End()
	var want strings.Builder
	for i := range 10 {
		fmt.Fprintf(&want, "spillway: message %d: no luck\n", i)
	}
	for i := range 9 {
		fmt.Fprintf(&want, "spillway: message %d: disk %d\n", 100+i, i)
	}
	want.WriteString("spillway: 20 more failed: no luck\nspillway: 11 more failed: other reasons\n")
	if out.String() != want.String() {
		t.Errorf("got\n%s\nwant\n%s", &out, &want)
	}
}

// TestReporterIgnoresRequestIDs verifies that the same error response to different requests counts as one reason.
func TestReporterIgnoresRequestIDs(t *testing.T) {
	var out bytes.Buffer
	r := (&Env{Stderr: &out}).Reporter("message", "")
	for i := range 1000 {
		r.Failed(fmt.Sprint(i), &client.APIError{Op: "read", Status: 500, Code: queue.CodeCorrupt, Message: "gone", RequestID: fmt.Sprint("r", i)})
	}
	r.End()
	if got := out.String(); !strings.Contains(got, "message 9: read: gone (corrupt), request r9\n") || !strings.HasSuffix(got, "spillway: 990 more failed: read: gone (corrupt)\n") {
		t.Error(got)
	}
}

// TestReporterReportsEachOutageOnce verifies that an outage is reported once, however many requests fail during it or
// shortly after.
func TestReporterReportsEachOutageOnce(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		r := (&Env{Stderr: &out}).Reporter("message", "")
		gone := errors.New("gone")
		for outage, between := range []func(){
			func() {},
			func() {
				for range 5 {
					r.Recovered()
					time.Sleep(time.Second)
				}
			},
			func() { time.Sleep(time.Minute) }, // no successful request in between
		} {
			between()
			for range 20 {
				r.Unavailable(gone)
				time.Sleep(maxBackoff)
			}
			if n := strings.Count(out.String(), "waiting: gone"); n != outage+1 {
				t.Errorf("got %d reported outages, want %d", n, outage+1)
			}
			r.Recovered()
			r.Unavailable(gone) // a request that was sent during the outage
		}
	})
}
