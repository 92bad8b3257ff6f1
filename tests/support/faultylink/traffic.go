package faultylink

import (
	"net/http"
	"net/url"
	"slices"
	"time"
)

// catchUp is how far a body may fall behind its rate and still make up for it. Without it, every late timer would lower the rate.
const catchUp = 20 * time.Millisecond

// Rates limits the bodies on a link, in bytes a second. Zero means no limit.
type Rates struct {
	PerConnection, Total float64
}

// Limit sets the rates.
func (l *Link) Limit(rates Rates) { l.update(func() { l.rates = rates }) }

// pacer spreads bytes over time.
type pacer struct{ busyUntil time.Time }

// delay returns how long it takes until n more bytes have passed.
func (p *pacer) delay(n int, rate float64) time.Duration {
	if rate == 0 {
		return 0
	}
	now := time.Now()
	if p.busyUntil.IsZero() {
		p.busyUntil = now
	} else if earliest := now.Add(-catchUp); p.busyUntil.Before(earliest) {
		p.busyUntil = earliest
	}
	p.busyUntil = p.busyUntil.Add(time.Duration(float64(n) / rate * float64(time.Second)))
	return p.busyUntil.Sub(now)
}

// admit counts n bytes of a body, and returns how long they must wait.
func (l *Link) admit(b *body, n int) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	*b.count += int64(n)
	return max(b.pacer.delay(n, l.rates.PerConnection), l.shared.delay(n, l.rates.Total))
}

// Request is a request that has reached a link.
type Request struct {
	Method  string
	URL     url.URL
	Arrived time.Time
	// Status is 0 if there has been no response.
	Status int
	// Sent and Received are the forwarded bytes of the request's body and of the response's body.
	Sent, Received int64
}

// record adds a request to the traffic. The channel is closed when BreakConnections closes the request's connection.
func (l *Link) record(r *http.Request) (*Request, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	record := &Request{Method: r.Method, URL: *r.URL, Arrived: time.Now()}
	l.requests = append(l.requests, record)
	return record, l.broken
}

// Traffic is a list of requests in the order of their arrival.
type Traffic []Request

// TakeTraffic returns the requests since its last call.
func (l *Link) TakeTraffic() Traffic {
	l.mu.Lock()
	defer l.mu.Unlock()
	traffic := make(Traffic, len(l.requests))
	for i, r := range l.requests {
		traffic[i] = *r
	}
	l.requests = nil
	return traffic
}

// Uploaded returns the bytes that PUT requests have carried, whether or not they succeeded.
func (t Traffic) Uploaded() (bytes int64) {
	for _, r := range t {
		if r.Method == http.MethodPut {
			bytes += r.Sent
		}
	}
	return bytes
}

// Downloaded returns the bytes that were read from objects. Errors and lists of parts do not count.
func (t Traffic) Downloaded() (bytes int64) {
	for _, r := range t {
		if r.Method == http.MethodGet && r.Status/100 == 2 && !r.URL.Query().Has("uploadId") {
			bytes += r.Received
		}
	}
	return bytes
}

// OfObjectsIn returns the requests for the objects that other traffic has used.
func (t Traffic) OfObjectsIn(other Traffic) Traffic {
	paths := map[string]bool{}
	for _, r := range other {
		paths[r.URL.Path] = true
	}
	return slices.DeleteFunc(slices.Clone(t), func(r Request) bool { return !paths[r.URL.Path] })
}
