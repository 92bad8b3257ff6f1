package servercmd

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// problems returns the ways in which the server differs from its configuration.
func (s *runningServer) problems(_ context.Context, scope record.Scope) []wire.Problem {
	return slices.Concat(
		s.configFailure.problems(scope, `Correct the error, check the file with "spillway serve --check", and send SIGHUP again.`),
		s.secretFailure.problems(scope, "Correct or restore the file. The server reads it again within seconds."),
	)
}

// reloadFailure is the result of the last reload, if that failed. It is safe for concurrent use.
type reloadFailure struct {
	mu            sync.Mutex
	cause, detail string
	since         time.Time
}

// set records a failure, and reports whether its error differs from the previous one.
func (f *reloadFailure) set(cause string, err error) (isNew bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.cause == "" {
		f.since = time.Now()
	}
	previous := f.detail
	f.cause, f.detail = cause, exit.Line(err, "")
	return f.detail != previous
}

func (f *reloadFailure) clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cause, f.detail = "", ""
}

func (f *reloadFailure) problems(scope record.Scope, action string) []wire.Problem {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.cause == "" {
		return nil
	}
	p := wire.Problem{
		Code: wire.ProblemReloadFailed, Severity: wire.SeverityError, Cause: f.cause, Action: action, Since: wire.Time(queue.MillisOf(f.since)),
	}
	if scope == "" { // the error can name any topic, token or file
		p.Detail = f.detail
	}
	return []wire.Problem{p}
}
