package rest

import (
	"errors"
	"net/http"
	"os"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// DefaultStallTimeout is the default of Deps.StallTimeout.
	DefaultStallTimeout = 30 * time.Second
	// minBytesPerSecond is the minimum average rate of a request's body, so that a byte now and then does not count as
	// progress.
	minBytesPerSecond = 8 << 10
	// awaitedBytesPerSecond is the same, in both directions, while other calls wait for the memory that this one holds.
	awaitedBytesPerSecond = 64 << 10
	// writeBytes is how much of a response the caller has to read within the stall timeout.
	writeBytes = 256 << 10
)

// deadlines end calls whose caller has stopped sending its body or reading the response: it would hold a goroutine,
// buffers and claimed messages. They are extended as bytes are transferred, because an upload may take hours.
//
// net/http resets the read deadline at the end of the body, and the write deadline after the call. A test checks this,
// because otherwise long polls would fail by the first, and the next call of a connection by the second.
type deadlines struct {
	connection *http.ResponseController
	stall      time.Duration
	start      time.Time
	// responded is when the response began.
	responded time.Time
	awaited   func() bool
}

// newDeadlines starts a call. The read deadline is set at once, because net/http reads a part of the body before it responds
// if the handler has not.
func newDeadlines(w http.ResponseWriter, r *http.Request, stall time.Duration) *deadlines {
	p := &deadlines{connection: http.NewResponseController(w), stall: stall, start: time.Now(), awaited: func() bool { return false }}
	if r.ContentLength != 0 {
		p.beforeRead(0)
	}
	return p
}

// beforeRead is called with the number of bytes received so far. Writers without deadlines (in tests and on Lambda) have no
// caller to wait for.
func (p *deadlines) beforeRead(received int64) {
	rate := int64(minBytesPerSecond)
	if p.awaited() {
		rate = awaitedBytesPerSecond
	}
	_ = p.connection.SetReadDeadline(p.deadline(p.start, received, rate))
}

// deadline is the end of the stall timeout, or earlier if less than rate bytes a second were transferred since start.
func (p *deadlines) deadline(start time.Time, transferred, rate int64) time.Time {
	deadline := time.Now().Add(p.stall)
	if slowest := start.Add(p.stall + time.Duration(transferred/rate)*time.Second); slowest.Before(deadline) {
		return slowest
	}
	return deadline
}

// afterRead turns the error of an exceeded read deadline into one that says so.
func (p *deadlines) afterRead(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return &queue.Error{Op: "read request", Kind: queue.KindCanceled, Message: "the request body was not received in time", Err: err}
	}
	return err
}

// beforeWrite is called before each write of at most writeBytes, with the number of bytes sent so far.
func (p *deadlines) beforeWrite(sent int64) {
	now := time.Now()
	if p.responded.IsZero() {
		p.responded = now
	}
	deadline := now.Add(p.stall)
	if p.awaited() {
		deadline = p.deadline(p.responded, sent, awaitedBytesPerSecond)
	}
	_ = p.connection.SetWriteDeadline(deadline)
}
