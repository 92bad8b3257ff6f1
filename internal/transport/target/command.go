package target

import (
	"bytes"
	"context"
	"errors"
	"io"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/spool"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Command runs a program for a batch. If response is nil or b.OutputIsResult is set, the batch has one message, and input is its
// whole body. Otherwise input is an SQS event. The program's output goes to response, unless that is nil.
type Command func(ctx context.Context, b *trigger.Batch, input io.Reader, response io.Writer) error

// ExcusedError is a failure of a Command that is the server's own, such as its stop. The delivery does not count.
type ExcusedError struct {
	Err error
	// RetryAfter is the least delay before the next delivery.
	RetryAfter time.Duration
}

// Error implements error.
func (e *ExcusedError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *ExcusedError) Unwrap() error { return e.Err }

// commandFailure returns the result for the error of a Command.
func commandFailure(ctx context.Context, err error) trigger.Result {
	r := trigger.Result{Err: sanitize(ctx, err)}
	if excused, ok := errors.AsType[*ExcusedError](err); ok {
		r.Throttled, r.RetryAfter = true, excused.RetryAfter
	}
	return r
}

type command struct {
	o       *Options
	run     Command
	batches bool
	// result makes the output for a single message its result.
	result bool
}

func (t *Targets) command(c trigger.Config) (trigger.Target, error) {
	run := t.o.Commands[c.Command]
	if run == nil {
		return nil, queue.Invalid("command", nil, "must be a command name that the server defines with: spillway serve --trigger-command NAME=COMMAND")
	}
	return &command{&t.o, run, c.BatchSize > 1, c.Result}, nil
}

// Deliver implements trigger.Target.
func (c *command) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	if c.batches {
		return c.o.deliver(&b, func(e event) trigger.Result {
			var response output
			err := c.run(ctx, &b, bytes.NewReader(e.json), &response)
			switch {
			case response.overflowed: // the command may have ignored the broken pipe, or died of it
				return trigger.Result{Err: errResponseTooLarge}
			case err != nil:
				return commandFailure(ctx, err)
			}
			return e.parseResponse(response.data)
		})
	}
	body := b.OpenBody(ctx)
	defer body.Close()
	var result *spool.Buffer
	var response io.Writer
	if c.result {
		result = &spool.Buffer{MemoryLimit: queue.DefaultMaxMessageBytes, Limit: queue.MaxUploadBytes}
		response = result
		b.OutputIsResult = true
	}
	err := c.run(ctx, &b, body, response)
	failure := body.Failure()
	switch {
	case failure.Err != nil && ctx.Err() != nil:
		failure = trigger.Result{Err: sanitize(ctx, ctx.Err())}
	case failure.Err != nil:
	case errors.As(err, new(*ExcusedError)):
		failure = commandFailure(ctx, err)
	case c.result && (err == nil || result.Err() != nil): // the command may have died of the broken pipe
		return trigger.Result{Results: []trigger.MessageResult{{Output: result, Headers: traceHeaders(SharedTrace(b.Messages)), Err: result.Err()}}}
	case err != nil:
		failure = commandFailure(ctx, err)
	}
	if c.result {
		result.Close()
	}
	return failure
}

// output collects a command's response, up to invoke.MaxBytes.
type output struct {
	data       []byte
	overflowed bool
}

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	if len(o.data)+len(p) > invoke.MaxBytes {
		o.overflowed = true
		return 0, errResponseTooLarge
	}
	o.data = append(o.data, p...)
	return len(p), nil
}
