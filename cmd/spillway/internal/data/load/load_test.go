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
)

// late gives results only when it is closed, as a server that is slow would.
type late struct {
	messages []client.Message
	done     []func(client.Result)
	refuse   string
	full     error
}

func (s *late) SendFunc(_ context.Context, m client.Message, done func(client.Result)) error {
	if s.full != nil && len(s.messages) == 1 {
		return s.full
	}
	s.messages = append(s.messages, m)
	s.done = append(s.done, done)
	return nil
}

func (s *late) Close(context.Context) error {
	for i, done := range s.done {
		var r client.Result
		if string(s.messages[i].Body) == s.refuse {
			r.Err = errors.New("refused")
		}
		done(r)
	}
	return nil
}

var lines = input.Options{MaxRecordBytes: 400_000}

// TestBodiesOutliveTheReader: the reader uses its memory again while messages are still on their way.
func TestBodiesOutliveTheReader(t *testing.T) {
	var text strings.Builder
	var want digest.Sum
	for i := range 5000 {
		body := fmt.Sprintf("%d %s", i, strings.Repeat("x", i%700))
		if i%1000 == 7 {
			body += strings.Repeat("y", 300_000) // past a slab's share
		}
		want.Add([]byte(body))
		text.WriteString(body + "\n")
	}
	var counts load.Counts
	sum, err := load.Run(t.Context(), strings.NewReader(text.String()), &late{}, load.Options{Input: lines, Checksum: true}, &counts)
	if err != nil || sum != want || counts.Sent.Load() != 5000 || counts.Bytes.Load() != want.Bytes {
		t.Errorf("%v, %d sent, checksum %v, want %v", err, counts.Sent.Load(), sum.String(), want.String())
	}
}

func TestFailures(t *testing.T) {
	long := strings.Repeat("x", 500_000)
	for _, c := range []struct {
		name, text           string
		sender               late
		failFast             bool
		err                  error
		read, sent, failures uint64
		format               input.Format
		reports              uint64 // if not one for each failure
	}{
		{name: "a message that is refused is counted", text: "a\nb\nc\n", sender: late{refuse: "b"}, read: 3, sent: 2, failures: 1},
		{name: "a record that is bad is skipped", text: "a\n" + long + "\nc\n", read: 3, sent: 2, failures: 1},
		{name: "the first one can end it", text: "a\n" + long + "\nc\n", failFast: true, err: load.ErrFailFast, read: 2, sent: 1, failures: 1},
		{name: "a sender that takes no more ends it", text: "a\nb\nc\n", sender: late{full: client.ErrClosed}, err: client.ErrClosed, read: 2, sent: 1, failures: 1},
		{name: "lines that could not be told apart count", format: input.CSV, text: "a\n1\n\"2\n3\n4\n", read: 4, sent: 1, failures: 3, reports: 1},
		{name: "nothing", text: ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			var counts load.Counts
			reported := uint64(0)
			_, err := load.Run(t.Context(), strings.NewReader(c.text), &c.sender,
				load.Options{Input: input.Options{Format: c.format, MaxRecordBytes: 400_000}, FailFast: c.failFast, Report: func(int, error) { reported++ }}, &counts)
			if !errors.Is(err, c.err) || err != nil && c.err == nil {
				t.Errorf("error %v, want %v", err, c.err)
			}
			got := [4]uint64{counts.Read.Load(), counts.Sent.Load(), counts.Failed.Load(), reported}
			if want := [4]uint64{c.read, c.sent, c.failures, cmp.Or(c.reports, c.failures)}; got != want {
				t.Errorf("read, sent, failed, reported %v, want %v", got, want)
			}
		})
	}
}

// gone refuses all as a server that went away does, and notes that it was told not to wait.
type gone struct {
	late
	aborted bool
}

func (s *gone) SendFunc(ctx context.Context, m client.Message, done func(client.Result)) error {
	done(client.Result{Err: &queue.Error{Op: "produce", Kind: queue.KindUnavailable}})
	return s.late.SendFunc(ctx, m, func(client.Result) {})
}

func (s *gone) Close(ctx context.Context) error {
	s.aborted = ctx.Err() != nil
	return nil
}

func TestAServerThatIsGoneEndsIt(t *testing.T) {
	var counts load.Counts
	s := &gone{}
	_, err := load.Run(t.Context(), strings.NewReader("a\nb\nc\n"), s, load.Options{}, &counts)
	if !queue.Is(err, queue.KindUnavailable) || counts.Read.Load() != 1 || !s.aborted {
		t.Errorf("%v after %d records, aborted %v", err, counts.Read.Load(), s.aborted)
	}
}

// TestAnIdleInputHoldsNothingUp: what ends a run also ends its wait for the next line.
func TestAnIdleInputHoldsNothingUp(t *testing.T) {
	idle, writer := io.Pipe()
	go func() { _, _ = io.WriteString(writer, strings.Repeat("x", 500_000)+"\n") }()
	var counts load.Counts
	if _, err := load.Run(t.Context(), idle, &late{}, load.Options{Input: lines, FailFast: true}, &counts); !errors.Is(err, load.ErrFailFast) {
		t.Errorf("%v after a bad record", err)
	}
	idle, writer = io.Pipe()
	go func() { _, _ = io.WriteString(writer, "a\n") }()
	if _, err := load.Run(t.Context(), idle, &gone{}, load.Options{Input: lines}, &counts); !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("%v after the server has gone", err)
	}
	idle, _ = io.Pipe()
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := errors.New("interrupted")
	time.AfterFunc(10*time.Millisecond, func() { cancel(cause) })
	if _, err := load.Run(ctx, idle, &late{}, load.Options{Input: lines}, &counts); !errors.Is(err, cause) {
		t.Errorf("%v after a signal", err)
	}
}

func TestTheEndOfTheContextEndsIt(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := errors.New("interrupted")
	cancel(cause)
	var counts load.Counts
	if _, err := load.Run(ctx, strings.NewReader("a\n"), &late{}, load.Options{}, &counts); !errors.Is(err, cause) {
		t.Errorf("%v, want the cause", err)
	}
}
