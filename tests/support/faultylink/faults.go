package faultylink

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"
)

// Kind is what a fault does.
type Kind int

// The first three kinds hit the next body, of a request or a response, that reaches the fault's position. The others hit requests.
const (
	// Break closes the connection.
	Break Kind = iota
	// Silence forwards no more bytes, and keeps the connection open until BreakConnections.
	Silence
	// FlipBit inverts one bit.
	FlipBit
	// ExpireURL rejects the next request, and all later ones with the same URL, with status 403.
	ExpireURL
	// Outage rejects every request with status 503, until Inject replaces it.
	Outage
)

// Fault is one failure of the link.
type Fault struct {
	Kind Kind
	// At is the number of bytes of a body that pass unharmed.
	At int64
}

var errBroken = errors.New("the link broke")

// Inject replaces the pending faults. They occur in the given order, each once.
func (l *Link) Inject(faults ...Fault) { l.update(func() { l.faults = faults }) }

// Pending returns the number of faults that have not occurred yet. An Outage stays pending.
func (l *Link) Pending() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.faults)
}

// takeFault removes and returns the next fault, if it matches.
func (l *Link) takeFault(matches func(Fault) bool) (Fault, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.faults) == 0 || !matches(l.faults[0]) {
		return Fault{}, false
	}
	fault := l.faults[0]
	l.faults = l.faults[1:]
	return fault, true
}

// rejection returns the status with which a request fails, or 0 if it is to be forwarded.
func (l *Link) rejection(r *http.Request) int {
	if _, ok := l.takeFault(func(f Fault) bool { return f.Kind == ExpireURL }); ok {
		// An expiry is signed in whole seconds, so a URL that is renewed sooner could equal the expired one.
		time.Sleep(time.Second)
		l.update(func() { l.expired[r.RequestURI] = true })
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.expired[r.RequestURI]:
		return http.StatusForbidden
	case len(l.faults) > 0 && l.faults[0].Kind == Outage:
		return http.StatusServiceUnavailable
	default:
		return 0
	}
}

// reject responds with an error in the format of S3.
func reject(w http.ResponseWriter, r *http.Request, status int) {
	_, _ = io.Copy(io.Discard, r.Body) // otherwise the client may see a reset instead of the response
	code, message := "ServiceUnavailable", "The store is down"
	if status == http.StatusForbidden {
		code, message = "AccessDenied", "Request has expired"
	}
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	_, _ = fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message) // the client may have disconnected
}

// body is the body of a request or a response on its way over the link.
type body struct {
	io.ReadCloser
	link     *Link
	count    *int64 // guarded by link.mu
	broken   <-chan struct{}
	position int64
	pacer    pacer
	// ending is the Break or Silence that has hit this body. It takes effect once the bytes before it have been forwarded.
	ending *Fault
}

func (b *body) Read(p []byte) (int, error) {
	if b.ending != nil {
		if b.ending.Kind == Silence {
			<-b.broken
		}
		return 0, errBroken
	}
	n, err := b.ReadCloser.Read(p)
	fault, hit := b.link.takeFault(func(f Fault) bool {
		return f.Kind <= FlipBit && b.position <= f.At && f.At < b.position+int64(n)
	})
	switch {
	case hit && fault.Kind == FlipBit:
		p[fault.At-b.position] ^= 1
	case hit:
		b.ending = &fault
		n, err = int(fault.At-b.position), nil
	}
	b.position += int64(n)
	time.Sleep(b.link.admit(b, n))
	return n, err
}
