package load_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// slowSender reports results only when it is closed, like a slow server.
type slowSender struct {
	messages []client.Message
	done     []func(client.Result)
	reject   string
	full     error
}

func (s *slowSender) SendFunc(_ context.Context, m client.Message, done func(client.Result)) error {
	if s.full != nil && len(s.messages) == 1 {
		return s.full
	}
	s.messages = append(s.messages, m)
	s.done = append(s.done, done)
	return nil
}

func (s *slowSender) Close(context.Context) error {
	for i, done := range s.done {
		var r client.Result
		if string(s.messages[i].Body) == s.reject {
			r.Err = errors.New("rejected")
		}
		done(r)
	}
	return nil
}

var lines = input.Options{MaxRecordBytes: 400_000}

// The reader reuses its buffers while messages are still in flight.
func TestBodiesOutliveTheReader(t *testing.T) {
	var text strings.Builder
	var want digest.Sum
	for i := range 5000 {
		body := fmt.Sprintf("%d %s", i, strings.Repeat("x", i%700))
		if i%1000 == 7 {
			body += strings.Repeat("y", 300_000) // too large for a slab
		}
		want.Add([]byte(body))
		text.WriteString(body + "\n")
	}
	var counts load.Counts
	sum, err := load.Run(t.Context(), strings.NewReader(text.String()), &slowSender{}, load.Options{Input: lines, Checksum: true}, &counts)
	if err != nil || sum != want || counts.Sent.Load() != 5000 || counts.Bytes.Load() != want.Bytes {
		t.Errorf("%v, %d sent, checksum %v, want %v", err, counts.Sent.Load(), sum.String(), want.String())
	}
}

func TestFailures(t *testing.T) {
	long := strings.Repeat("x", 500_000)
	for _, c := range []struct {
		name, text           string
		sender               slowSender
		failFast             bool
		err                  error
		read, sent, failures uint64
		format               input.Format
		reports              uint64 // set if it differs from the number of failures
	}{
		{name: "a rejected message is counted", text: "a\nb\nc\n", sender: slowSender{reject: "b"}, read: 3, sent: 2, failures: 1},
		{name: "a record that is bad is skipped", text: "a\n" + long + "\nc\n", read: 3, sent: 2, failures: 1},
		{name: "the first one can end it", text: "a\n" + long + "\nc\n", failFast: true, err: load.ErrFailFast, read: 2, sent: 1, failures: 1},
		{name: "a closed sender ends the run", text: "a\nb\nc\n", sender: slowSender{full: client.ErrClosed}, err: client.ErrClosed, read: 2, sent: 1, failures: 1},
		{name: "lines inside an unclosed quote are counted", format: input.CSV, text: "a\n1\n\"2\n3\n4\n", read: 4, sent: 1, failures: 3, reports: 1},
		{name: "nothing", text: ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			var counts load.Counts
			reported := uint64(0)
			_, err := load.Run(t.Context(), strings.NewReader(c.text), &c.sender,
				load.Options{Input: input.Options{Format: c.format, MaxRecordBytes: 400_000}, FailFast: c.failFast, Report: func(int, error) { reported++ }}, &counts)
			if !errors.Is(err, c.err) || err != nil && c.err == nil {
				t.Errorf("got error %v, want %v", err, c.err)
			}
			got := [4]uint64{counts.Read.Load(), counts.Sent.Load(), counts.Failed.Load(), reported}
			if want := [4]uint64{c.read, c.sent, c.failures, cmp.Or(c.reports, c.failures)}; got != want {
				t.Errorf("read, sent, failed, reported %v, want %v", got, want)
			}
		})
	}
}

// unavailableSender fails every message like an unreachable server, and records whether it was aborted.
type unavailableSender struct {
	slowSender
	aborted bool
}

func (s *unavailableSender) SendFunc(ctx context.Context, m client.Message, done func(client.Result)) error {
	done(client.Result{Err: &queue.Error{Op: "produce", Kind: queue.KindUnavailable}})
	return s.slowSender.SendFunc(ctx, m, func(client.Result) {})
}

func (s *unavailableSender) Close(ctx context.Context) error {
	s.aborted = ctx.Err() != nil
	return nil
}

func TestUnavailableServerStopsRun(t *testing.T) {
	var counts load.Counts
	s := &unavailableSender{}
	_, err := load.Run(t.Context(), strings.NewReader("a\nb\nc\n"), s, load.Options{}, &counts)
	if !queue.Is(err, queue.KindUnavailable) || counts.Read.Load() != 1 || !s.aborted {
		t.Errorf("%v after %d records, aborted %v", err, counts.Read.Load(), s.aborted)
	}
}

// Whatever stops a run also interrupts its wait for the next line.
func TestIdleInputDoesNotBlockStop(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		// idleAfter returns an input that has text, and then blocks.
		idleAfter := func(text string) io.Reader {
			r, w := io.Pipe()
			t.Cleanup(func() { _ = w.Close() })
			return io.MultiReader(strings.NewReader(text), r)
		}
		idle := idleAfter(strings.Repeat("x", 500_000) + "\n")
		var counts load.Counts
		if _, err := load.Run(t.Context(), idle, &slowSender{}, load.Options{Input: lines, FailFast: true}, &counts); !errors.Is(err, load.ErrFailFast) {
			t.Errorf("%v after a bad record", err)
		}
		idle = idleAfter("a\n")
		if _, err := load.Run(t.Context(), idle, &unavailableSender{}, load.Options{Input: lines}, &counts); !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("got %v after the server became unavailable", err)
		}
		idle = idleAfter("")
		ctx, cancel := context.WithCancelCause(t.Context())
		cause := errors.New("interrupted")
		time.AfterFunc(10*time.Millisecond, func() { cancel(cause) })
		if _, err := load.Run(ctx, idle, &slowSender{}, load.Options{Input: lines}, &counts); !errors.Is(err, cause) {
			t.Errorf("%v after a signal", err)
		}
	})
}

func TestCanceledContextStopsRun(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := errors.New("interrupted")
	cancel(cause)
	var counts load.Counts
	if _, err := load.Run(ctx, strings.NewReader("a\n"), &slowSender{}, load.Options{}, &counts); !errors.Is(err, cause) {
		t.Errorf("got %v, want the cancellation cause", err)
	}
}
