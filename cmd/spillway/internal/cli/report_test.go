package cli

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

// TestReporterPrintsFirstFailuresAndCountsRest verifies that the first ten failures and each new reason are printed,
// and the rest counted.
func TestReporterPrintsFirstFailuresAndCountsRest(t *testing.T) {
	var out bytes.Buffer
	r := (&app{Program: Program{Stderr: &out}}).reporter("message", "")
	for i := range 30 {
		r.failed(fmt.Sprint(i), errors.New("no luck"))
	}
	for i := range 20 {
		r.failed(fmt.Sprint(100+i), fmt.Errorf("disk %d", i))
	}
	r.end()
	r.end()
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
	r := (&app{Program: Program{Stderr: &out}}).reporter("message", "")
	for i := range 1000 {
		r.failed(fmt.Sprint(i), &client.APIError{Op: "read", Status: 500, Code: queue.CodeCorrupt, Message: "gone", RequestID: fmt.Sprint("r", i)})
	}
	r.end()
	if got := out.String(); !strings.Contains(got, "message 9: read: gone (corrupt), request r9\n") || !strings.HasSuffix(got, "spillway: 990 more failed: read: gone (corrupt)\n") {
		t.Error(got)
	}
}

// TestReporterReportsEachOutageOnce verifies that an outage is reported once, however many requests fail during it or
// shortly after.
func TestReporterReportsEachOutageOnce(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		r := (&app{Program: Program{Stderr: &out}}).reporter("message", "")
		gone := errors.New("gone")
		for outage, between := range []func(){
			func() {},
			func() {
				for range 5 {
					r.recovered()
					time.Sleep(time.Second)
				}
			},
			func() { time.Sleep(time.Minute) }, // no successful request in between
		} {
			between()
			for range 20 {
				r.unavailable(gone)
				time.Sleep(maxBackoff)
			}
			if n := strings.Count(out.String(), "waiting: gone"); n != outage+1 {
				t.Errorf("got %d reported outages, want %d", n, outage+1)
			}
			r.recovered()
			r.unavailable(gone) // a request that was sent during the outage
		}
	})
}

// TestCommandWaitsForAServerUntilTimeout verifies that a command reports the wait once, however often it retries.
func TestCommandWaitsForAServerUntilTimeout(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		server := memnet.Serve(t, http.NotFoundHandler())
		server.Close()
		var out, errs bytes.Buffer
		a := &app{
			Program:    Program{Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false }},
			httpClient: server.Client(),
		}
		root := a.root()
		root.SetArgs([]string{"topic", "list", "--endpoint", server.URL, "--timeout", "10s"})
		if err := root.ExecuteContext(t.Context()); exit.CodeOf(err) != exit.Unavailable {
			t.Errorf("got %v, want an error with exit code %d", err, exit.Unavailable)
		}
		if want := "spillway: waiting: no server at " + server.URL + " : start one with: spillway serve\n"; errs.String() != want {
			t.Errorf("got %q, want %q", errs.String(), want)
		}
	})
}

// TestConsumeDistinguishesBrokenPipes verifies that a broken pipe on standard output ends the command normally, while
// one on the server connection is a failure.
func TestConsumeDistinguishesBrokenPipes(t *testing.T) {
	a := &app{Program: Program{Stderr: new(bytes.Buffer)}}
	for err, want := range map[error]exit.Code{
		errReaderGone: exit.OK,
		&queue.Error{Op: "claim", Kind: queue.KindOutcomeUnknown, Err: syscall.EPIPE}: exit.Unavailable,
	} {
		got := a.finishConsume(t.Context(), &consumeStats{report: a.reporter("message", "")}, err, consumeFlags{})
		if code := exit.CodeOf(got); !errors.Is(got, errReaderGone) && code != want || errors.Is(got, errReaderGone) != (want == exit.OK) {
			t.Errorf("%v: got %v with exit code %d, want %d", err, got, code, want)
		}
	}
}

// TestConsumeStatsCountEachMessageOnce verifies that a message that succeeds on a retry does not count as failed, and
// that repeated failures of a message count once.
func TestConsumeStatsCountEachMessageOnce(t *testing.T) {
	var out bytes.Buffer
	stats := &consumeStats{report: (&app{Program: Program{Stderr: &out}}).reporter("message", "")}
	message := func(offset int) *client.Received {
		return &client.Received{ID: client.MessageID{Segment: "s", Offset: queue.Offset(offset)}}
	}
	for i := range 10 {
		for range i {
			stats.onResult(message(i), errors.New("no luck"))
		}
		if i%2 == 0 {
			stats.onResult(message(i), nil)
		}
	}
	if done, failed := stats.done.Load(), stats.failed(); done != 5 || failed != 5 {
		t.Errorf("got %d done and %d failed, want 5 and 5", done, failed)
	}
	for i := range 2*maxFailing + 5 {
		stats.fail(message(1000 + i))
	}
	if failed := stats.failed(); failed != 2*maxFailing+10 || len(stats.failing) > maxFailing {
		t.Errorf("got %d failed and %d remembered, want %d and at most %d", failed, len(stats.failing), 2*maxFailing+10, maxFailing)
	}
}
