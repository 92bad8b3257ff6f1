package lambdasim

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/event"
)

// handlerTimeout is the timeout of the user's function: the longest that Lambda allows.
const handlerTimeout = 15 * time.Minute

// serveInvoke is Lambda's Invoke API.
func (a *Account) serveInvoke(w http.ResponseWriter, r *http.Request) {
	payload, f := a.readBody(r), a.functions[r.PathValue("name")]
	switch kind := r.Header.Get("X-Amz-Invocation-Type"); {
	case kind == "DryRun":
		w.WriteHeader(http.StatusNoContent)
	case kind != "Event":
		a.callHandler(w, payload)
	case len(payload) > maxEventBytes:
		w.Header().Set("X-Amzn-Errortype", "RequestTooLargeException")
		a.reject(w, "Lambda", http.StatusRequestEntityTooLarge)
	default:
		a.acceptEvent(f, payload)
		w.WriteHeader(http.StatusAccepted)
	}
}

// acceptEvent queues an event for a function of the stack, or for the user's if f is nil.
func (a *Account) acceptEvent(f *function, payload []byte) {
	switch {
	case f == nil:
		a.enqueue(defaultEventPolicy(), func() (bool, error) { return a.runAsyncHandler(payload) })
	case f.name == Leader:
		var e event.Leader
		a.check(json.Unmarshal(payload, &e))
		a.invokeAsync(f, func(ctx context.Context, in *instance) error { return in.Run(ctx, e) })
	default:
		var e event.Dispatch
		a.check(json.Unmarshal(payload, &e))
		a.invokeAsync(f, func(ctx context.Context, in *instance) error { return in.Dispatch(ctx, e) })
	}
}

// invokeAsync queues an invocation of a function of the stack.
func (a *Account) invokeAsync(f *function, run invocation) {
	a.enqueue(stackEventPolicy(), func() (bool, error) { return a.invoke(f, run) })
}

// callHandler invokes the user's function synchronously.
func (a *Account) callHandler(w http.ResponseWriter, payload []byte) {
	if !a.acquireHandler() {
		w.Header().Set("X-Amzn-Errortype", "TooManyRequestsException")
		a.reject(w, "quota", http.StatusTooManyRequests)
		return
	}
	defer a.releaseHandler()
	if a.isDown(handlerService) {
		time.Sleep(handlerInvocationTime)
		w.Header().Set("X-Amz-Function-Error", "Unhandled")
		_, _ = io.WriteString(w, `{"errorType":"Error"}`)
		return
	}
	_, _ = io.WriteString(w, cmp.Or(string(a.config.Handler(payload)), "null")) // a recorder cannot fail
}

// runAsyncHandler is the eventAttempt of the user's function.
func (a *Account) runAsyncHandler(payload []byte) (admitted bool, err error) {
	var stopped bool
	a.locked(func() { stopped = a.handlerStopped })
	if stopped || !a.acquireHandler() {
		return stopped, nil // the event of a stopped function is not retried
	}
	defer a.releaseHandler()
	ctx, cancel := context.WithTimeout(a.ctx, handlerTimeout)
	defer cancel()
	return true, a.config.AsyncHandler(ctx, payload)
}

// StopHandler sets the reserved concurrency of the user's function to 0, or restores it. Running invocations continue. Lambda throttles
// all further calls, and discards all events.
func (a *Account) StopHandler(stopped bool) { a.locked(func() { a.handlerStopped = stopped }) }

// acquireHandler counts a further invocation of the user's function, unless Lambda throttles it.
func (a *Account) acquireHandler() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if limit := a.config.HandlerConcurrency; a.handlerStopped || limit > 0 && a.handlers >= limit || !a.takeQuota() {
		return false
	}
	a.handlers++
	return true
}

func (a *Account) releaseHandler() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.handlers--
	a.running--
}
