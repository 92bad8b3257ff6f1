//go:build unix

package command_test

import (
	"context"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestCredentialsAreMasked(t *testing.T) {
	t.Parallel()
	const secret = "ZXCVBNM-QWERTYU"
	environ := []string{
		"API_TOKEN=" + secret, "db_pwd=QWERTYU-JKL", "SIGNING_KEY=ZXCV'BNMQ\nWERT", "DATABASE_URL=postgres://app:Q%2FWERTY@db/shop",
		"KEYBOARD=dvorak", "TOKEN_FILE=/run/token", "USE_AUTH=true", "RETRY_TOKENS=1",
	}
	filler := func(n int) string { return strings.Repeat(".", n) }
	for name, row := range map[string]struct{ line, input, trace, reason string }{
		"a shell's trace": {line: `set -x; false "Bearer $API_TOKEN"`, trace: "Bearer ***", reason: "Bearer ***"},
		"quoted lines":    {line: `set -x; false "$SIGNING_KEY"`, trace: "***"},
		"a URL":           {input: "postgres://app:Q%2FWERTY@db Q/WERTY", reason: "postgres://app:***@db ***"},
		"a body's URL":    {input: "cannot open http://h/k?signature=ZXCV&size=5", reason: "?signature=***&size=5"},
		"overlapping":     {input: "(" + secret + "-JKL)", reason: "(***)"},
		"other variables": {input: "dvorak /run/token true 1", reason: "dvorak /run/token true 1"},
		"in two writes":   {line: `printf "$(seq -s . 20)ZXCVBNM" >&2; sleep 0.05; printf %s "-QWERTYU;" >&2; exit 1`, reason: "20***;"},
		"an early end":    {input: "got " + secret[:9], reason: "got ***"},
		"a cut trace":     {input: filler(100) + secret + filler(queue.MaxStackTraceBytes-8), trace: ".***."},
		"a cut reason":    {input: filler(505) + secret + filler(100), reason: ".***."},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if row.line == "" {
				row.line = "cat >&2; exit 1"
			}
			var out output
			c := newCommand(row.line, &out)
			c.Environ = append(c.Environ, environ...)
			err := c.Handle(t.Context(), &client.Received{}, strings.NewReader(row.input))
			if err == nil || !strings.Contains(err.Error(), row.reason) || !strings.Contains(out.String(), row.input) {
				t.Fatalf("got %v, want the reason %q, and unchanged output", err, row.reason)
			}
			var log output
			c.Stderr = &log
			ofTrigger := c.Deliver(t.Context(), &trigger.Batch{Messages: make([]trigger.Message, 1)}, strings.NewReader(row.input), nil)
			if !strings.Contains(log.String(), row.reason) {
				t.Errorf("the server's log has %q, want %q", log.String(), row.reason)
			}
			for _, trace := range []string{queue.StackTraceOf(err), queue.StackTraceOf(ofTrigger), log.String()} {
				if !strings.Contains(trace, row.trace) || strings.ContainsAny(trace+err.Error(), "ZXCVNMQWETYUJKL") {
					t.Errorf("got %q with the trace %q, want %q and no part of a secret", err, trace, row.trace)
				}
			}
		})
	}
}

func TestMaskingDoesNotDelayALine(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var log output
	c := newCommand(`echo "got $API_TOKEN." >&2; exec sleep 600`, &log)
	c.Environ = append(c.Environ, "API_TOKEN=ZXCVBNM-QWERTYU")
	done := make(chan error, 1)
	go func() {
		done <- c.Deliver(ctx, &trigger.Batch{Messages: make([]trigger.Message, 1)}, strings.NewReader(""), nil)
	}()
	wait.For(t, "the masked line", func() bool { return log.String() == "got ***.\n" })
	cancel()
	_ = wait.Receive(t, "Deliver to return", done)
}
