package client

import (
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// eagerRequests is the number of requests in flight below which an adaptive Producer sends a partial batch at once.
// With two, one request is encoded and transmitted while the other waits for its commit. More only make the batches
// smaller.
const eagerRequests = 2

// pace returns how long a partial batch may wait, and the number of requests in flight below which it does not wait.
func (p *Producer) pace() (linger time.Duration, eager int) {
	if !p.adaptive {
		return p.options.Linger, 0
	}
	switch announced, known := p.client.linger.load(); {
	case announced > 0:
		return announced, 0
	case known:
		// The linger still bounds the wait, so that slow requests on other lanes do not hold up an idle lane.
		return defaultLinger, eagerRequests
	case p.client.signer != nil:
		// Signed requests go to a cloud gateway, which charges for each of them.
		return defaultLinger, 0
	default:
		// The server may charge by request, so risk only one small request before its first response.
		return defaultLinger, 1
	}
}

// announcedLinger is the value of wire.HeaderLinger in the server's latest produce response.
type announcedLinger struct {
	duration atomic.Int64
	known    atomic.Bool
}

// store records the header of a response. A missing or malformed header means no linger.
func (a *announcedLinger) store(header string) {
	var linger time.Duration
	if header != "" {
		if seconds, err := strconv.ParseFloat(header, 64); err == nil && seconds > 0 {
			linger = time.Duration(min(seconds, wire.MaxLinger.Seconds()) * float64(time.Second)).Round(time.Microsecond)
		}
	}
	a.duration.Store(int64(linger))
	a.known.Store(true)
}

// load returns the linger. known is false until the first response.
func (a *announcedLinger) load() (linger time.Duration, known bool) {
	known = a.known.Load() // read first, because store sets it last
	return time.Duration(a.duration.Load()), known
}

// requestGate counts a Producer's requests in flight. It admits lanes with partial batches in the order of their
// arrival, so that a busy lane cannot starve the others.
type requestGate struct {
	mu       sync.Mutex // guards the fields below; may be locked while holding a lane's mutex
	inFlight int
	waiting  []*lane
}

// enter counts a request of l if it is due, or if fewer than eager requests are in flight and l is next in line.
// Otherwise it returns false, and signals l when that may have changed.
func (g *requestGate) enter(l *lane, due bool, eager int) bool {
	if !due && eager == 0 {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	position := slices.Index(g.waiting, l)
	if next := len(g.waiting) == 0 || position == 0; !due && (!next || g.inFlight >= eager) {
		if position < 0 {
			g.waiting = append(g.waiting, l)
		}
		return false
	}
	if position >= 0 {
		g.waiting = slices.Delete(g.waiting, position, position+1)
	}
	g.inFlight++
	if g.inFlight < eager {
		g.signalNext()
	}
	return true
}

// leave ends a request that enter counted.
func (g *requestGate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inFlight--
	g.signalNext()
}

func (g *requestGate) signalNext() {
	if len(g.waiting) > 0 {
		g.waiting[0].signal()
	}
}
