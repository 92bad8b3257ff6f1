package selftest

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/client"
)

const fixTransient = "requests were throttled, or failed briefly, at every attempt: run the self-test again; " +
	"if that repeats, check the rate limits and the proxy's backends, and on AWS the account's quota of concurrent functions"

// isTransient reports whether a request was throttled or failed briefly. An endpoint that cannot be reached does not count.
func isTransient(err error) bool {
	if response, ok := errors.AsType[*responseError](err); ok {
		return transient.IsResponse(response.status, response.code)
	}
	if api, ok := errors.AsType[*client.APIError](err); ok {
		return api.Retryable
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "read" && !op.Timeout() {
		return true // Windows has another code for a reset connection
	}
	return errors.Is(err, transient.ErrCredentials) || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
}

// retry calls f with the number of the attempt, from 0, until its error is not transient or Options.Retries are used up.
func (e *endpointRun) retry(ctx context.Context, what string, f func(attempt int) error) (err error) {
	retry := backoff.Retry{Limit: 1 + e.options.Retries, Delay: e.options.Backoff}
	for attempt := range retry.Attempts(ctx) {
		if err = f(attempt); !isTransient(err) || retry.IsLast() || ctx.Err() != nil {
			break
		}
		e.options.Notify("%s: waiting to repeat %s: %s", e.Name, what, doctor.OneLine(err))
	}
	return err
}
