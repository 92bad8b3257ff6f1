package messagecmd

import (
	"bytes"
	"errors"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestConsumeDistinguishesBrokenPipes verifies that a broken pipe on standard output ends the command normally, while
// one on the server connection is a failure.
func TestConsumeDistinguishesBrokenPipes(t *testing.T) {
	env := &app.Env{Stderr: new(bytes.Buffer)}
	for err, want := range map[error]exit.Code{
		app.ErrReaderGone: exit.OK,
		&queue.Error{Op: "claim", Kind: queue.KindOutcomeUnknown, Err: syscall.EPIPE}: exit.Unavailable,
	} {
		got := finishConsume(t.Context(), env, &consumeStats{report: env.Reporter("message", "")}, err, consumeFlags{})
		if code := exit.CodeOf(got); !errors.Is(got, app.ErrReaderGone) && code != want || errors.Is(got, app.ErrReaderGone) != (want == exit.OK) {
			t.Errorf("%v: got %v with exit code %d, want %d", err, got, code, want)
		}
	}
}

// TestConsumeStatsCountEachMessageOnce verifies that a message that succeeds on a retry does not count as failed, and
// that repeated failures of a message count once.
func TestConsumeStatsCountEachMessageOnce(t *testing.T) {
	var out bytes.Buffer
	stats := &consumeStats{report: (&app.Env{Stderr: &out}).Reporter("message", "")}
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
