package client

import (
	"errors"
	"slices"
	"sync"
)

// ConsumerState says what a Consumer is doing. The SDKs for Python and TypeScript use the same values.
type ConsumerState string

// The states of a Consumer.
const (
	// ConsumerNotStarted means that Run has not been called, or that its first request has not ended yet.
	ConsumerNotStarted ConsumerState = "not_started"
	// ConsumerRunning means that the latest request succeeded.
	ConsumerRunning ConsumerState = "running"
	// ConsumerRetrying means that the latest request failed, and that the Consumer keeps trying.
	ConsumerRetrying ConsumerState = "retrying"
	// ConsumerStalled means that all of Parallelism is used by handlers that have been canceled and have not returned.
	ConsumerStalled ConsumerState = "stalled"
	// ConsumerStopping means that Run is shutting down.
	ConsumerStopping ConsumerState = "stopping"
	// ConsumerStopped means that Run has returned nil or ErrEndOfTopic.
	ConsumerStopped ConsumerState = "stopped"
	// ConsumerFailed means that Run has returned another error.
	ConsumerFailed ConsumerState = "failed"
)

// ConsumerHealth is a snapshot of a Consumer, for example for a readiness probe.
type ConsumerHealth struct {
	State ConsumerState
	// Healthy reports whether State is ConsumerRunning. Handlers that return errors do not make a Consumer unhealthy.
	Healthy bool
	// Err is the error of the latest request, or the error of Run if State is ConsumerFailed. It may be nil.
	Err error
	// Active counts the messages that are being handled, and Waiting those that are claimed and have not started.
	Active, Waiting int
}

// Health returns the Consumer's current state without contacting the server. It is safe for concurrent use. While several
// calls of Run are in progress, the counts are totals, and the state is that of the oldest unhealthy call if there is one.
// The sources of a priority consumer are combined in the same way.
func (c *Consumer) Health() ConsumerHealth {
	c.runs.mu.Lock()
	defer c.runs.mu.Unlock()
	if len(c.runs.active) == 0 {
		return c.runs.last
	}
	total := ConsumerHealth{State: ConsumerRunning, Healthy: true}
	for _, run := range c.runs.active {
		h := run.snapshot()
		total.Active += h.Active
		total.Waiting += h.Waiting
		if total.Healthy && h.State != ConsumerRunning {
			total.State, total.Healthy, total.Err = h.State, false, h.Err
		}
	}
	return total
}

// runRegistry tracks the calls of Consumer.Run.
type runRegistry struct {
	mu     sync.Mutex // guards the fields below
	active []*runHealth
	last   ConsumerHealth // the health while no call is in progress
}

func newRunRegistry() *runRegistry {
	return &runRegistry{last: ConsumerHealth{State: ConsumerNotStarted}}
}

func (g *runRegistry) add() *runHealth {
	g.mu.Lock()
	defer g.mu.Unlock()
	h := new(runHealth)
	g.active = append(g.active, h)
	return h
}

// remove records that a call of Run has returned err.
func (g *runRegistry) remove(h *runHealth, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.active = slices.DeleteFunc(g.active, func(other *runHealth) bool { return other == h })
	g.last = ConsumerHealth{State: ConsumerStopped}
	if err != nil && !errors.Is(err, ErrEndOfTopic) {
		g.last = ConsumerHealth{State: ConsumerFailed, Err: err}
	}
}

// runHealth is the health of one call of Consumer.Run.
type runHealth struct {
	mu  sync.Mutex   // guards the fields below
	run *consumerRun // nil until the subscription has been read
	err error        // of the latest request
}

func (h *runHealth) recordStart(r *consumerRun) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.run, h.err = r, nil
}

func (h *runHealth) recordRequest(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.err = err
}

func (h *runHealth) snapshot() ConsumerHealth {
	h.mu.Lock()
	r, err := h.run, h.err
	h.mu.Unlock()
	switch {
	case r == nil && err == nil:
		return ConsumerHealth{State: ConsumerNotStarted}
	case r == nil:
		return ConsumerHealth{State: ConsumerRetrying, Err: err}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	out := ConsumerHealth{State: ConsumerRunning, Err: err}
	for range r.handlerStarts {
		out.Active++
	}
	out.Waiting = r.held - out.Active
	switch {
	case r.ctx.Err() != nil || r.queueClosed:
		out.State = ConsumerStopping
	case r.stalled():
		out.State = ConsumerStalled
	case err != nil:
		out.State = ConsumerRetrying
	}
	return out
}
