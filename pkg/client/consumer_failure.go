package client

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"reflect"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/secrets"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// If the subscription has no backoff, a failed message waits minRetryDelay, doubled with each attempt up to
// maxRetryDelay. Triggers use the same delays.
const (
	minRetryDelay = time.Second
	maxRetryDelay = 10 * time.Minute
)

// jitterSteps is the number of delays among which jitter chooses. Messages with the same delay share a release request.
const jitterSteps = 16

// defaultBackoff returns the delay after a failed attempt, which counts from 1.
func defaultBackoff(attempt uint32) time.Duration {
	return min(minRetryDelay<<min(max(attempt, 1)-1, 16), maxRetryDelay)
}

// applyDefaultBackoff sets the delay of a failed message, unless the handler or the subscription has chosen one.
func (r *consumerRun) applyDefaultBackoff(d *delivery, o *ReleaseOptions) {
	if !r.useDefaultBackoff || o.HasDelay || o.DeadLetter {
		return
	}
	o.Delay, o.HasDelay = defaultBackoff(d.message.Attempt), true
	if r.backoffJitter != nil {
		step := rand.IntN(jitterSteps) //nolint:gosec // jitter need not be unpredictable
		o.Delay -= time.Duration(float64(o.Delay) * *r.backoffJitter * float64(step) / jitterSteps)
	}
	if !d.message.LastAttempt && !r.options.TryOnce {
		d.retryAfter = o.Delay
	}
}

// retryOfDeadLetter returns the options for retrying a message whose release to the dead-letter topic, with o, was rejected.
func (r *consumerRun) retryOfDeadLetter(d *delivery, o ReleaseOptions) ReleaseOptions {
	o.DeadLetter = false
	r.applyDefaultBackoff(d, &o)
	d.retryAfter = 0 // every attempt will fail, so StopWhenEmpty would wait forever
	return o
}

// releaseOptionsFor returns the options for releasing a message whose handler returned err.
func releaseOptionsFor(err error) ReleaseOptions {
	if dead, ok := errors.AsType[*DeadLetterError](err); ok {
		return ReleaseOptions{DeadLetter: true, Reason: failureReason(dead.Err)}
	}
	if retry, ok := errors.AsType[*RetryError](err); ok {
		return ReleaseOptions{Delay: max(retry.After, 0), HasDelay: true, Reason: failureReason(retry.Err)}
	}
	return ReleaseOptions{Reason: failureReason(err)}
}

// DeadLetters reports whether err, as the result of the message's handler or the error that OnResult receives, moves the message to
// the dead-letter topic: it is from DeadLetter, or it is a failure that counts and this is the last attempt. A stop that begins within
// 100 ms of a failure still excuses it, which OnResult and OnError wait for.
func (m *Received) DeadLetters(err error) bool {
	switch {
	case err == nil || m.Cancelled():
		return false
	case errors.Is(err, ErrClaimLost): // the handler's result is ignored
		return m.LastAttempt
	case errors.Is(err, ErrHandlerAbandoned):
		return m.LastAttempt && errors.Is(err, ErrHandlerTimeout)
	case IsPostponed(err), hasType[*StopError](err):
		return false
	}
	return hasType[*DeadLetterError](err) || m.LastAttempt && isOwnFailure(err) && !m.result.excusedByStop()
}

// failureKind describes a handler's error for a log, without its text, which may quote a message.
func failureKind(err error) string {
	if errors.Is(err, ErrHandlerTimeout) {
		return "timeout"
	}
	return cmp.Or(ErrorType(err), "error")
}

// failureReason returns the text of err, after its type if it has one.
func failureReason(err error) string {
	if name := ErrorType(err); name != "" && !hasType[*PanicError](err) { // a panic's text already says what it is
		return fmt.Sprintf("%s: %v", name, err)
	}
	return fmt.Sprint(err)
}

// maskSecrets removes credentials from the text of a failure. It must come before any truncation.
func maskSecrets(text string) string { return secrets.Mask(os.Environ(), text) }

// failureStackTrace returns the stack of a panic, or the trace that the handler has added to err.
func failureStackTrace(err error) string {
	if p, ok := errors.AsType[*PanicError](err); ok {
		return fmt.Sprintf("panic: %.500s\n\n%s", maskSecrets(fmt.Sprint(p.Value)), handlerFrames(p.Stack))
	}
	return queue.StackTraceOf(err)
}

// ErrorType returns the name of the outermost type in err's tree that says what went wrong, such as "*fs.PathError". It
// skips the types of errors.New, errors.Join, fmt.Errorf, RetryAfter, DeadLetter and Stop, and returns "" if there is no
// other. A Consumer starts the reason of a failure with this name, and it suits a metric's label.
func ErrorType(err error) string {
	if err == nil {
		return ""
	}
	if t := reflect.TypeOf(err); !isGenericError(t) {
		return t.String()
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, inner := range joined.Unwrap() {
			if name := ErrorType(inner); name != "" {
				return name
			}
		}
	}
	return ErrorType(errors.Unwrap(err))
}

// isGenericError reports whether an error type only carries text or other errors.
func isGenericError(t reflect.Type) bool {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch t {
	case reflect.TypeFor[RetryError](), reflect.TypeFor[DeadLetterError](), reflect.TypeFor[StopError](), reflect.TypeFor[queue.StackTraceError]():
		return true
	default:
		return t.PkgPath() == "errors" || t.PkgPath() == "fmt" || t.Name() == ""
	}
}
