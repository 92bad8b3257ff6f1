// Package extension lets a function finish background work after its response.
//
// Lambda freezes a function's process as soon as the runtime and every extension have requested the next event. The
// process therefore registers an internal extension, which requests the next event only when the invocation and its
// background work are done. The caller does not wait for that work, but the time is still billed. See "Using the Lambda
// Extensions API to create extensions" in Lambda's developer guide.
//
// Without the Extensions API, the work runs before the response. The extension never holds the process until Lambda's
// deadline, which would count as a timeout and reset the process. Background work is best effort, because Lambda may
// end the process at any time.
package extension

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/aws/aws-lambda-go/lambda"
	"github.com/aws/aws-lambda-go/lambdacontext"

	"github.com/spillway-mq/spillway/internal/lib/tasks"
)

// Extension is a Lambda internal extension. With a nil Extension, background work runs synchronously.
type Extension struct {
	tasks.Group

	api    string // base URL: http://HOST:PORT/2020-01-01/extension
	id     string // assigned by Lambda at registration
	http   http.Client
	logger *slog.Logger
	exit   func(code int) // os.Exit, except in tests

	mu sync.Mutex // guards ended
	// ended holds a channel for each invocation in progress, closed when it ends. Lambda delivers each invocation to
	// the runtime and to the extension, in either order.
	ended map[string]chan struct{}
}

const (
	extensionName = "spillway-afterwards"
	// registerTimeout bounds the registration request, to which Lambda responds immediately.
	registerTimeout = 2 * time.Second
	// nextAttempts bounds the attempts to get the next event. If all fail, the process exits, as it does when the
	// runtime cannot get an event, and Lambda restarts it.
	nextAttempts = 3
	// maxEnded bounds the invocations that only the runtime or only the extension has received. Lambda runs one at a
	// time.
	maxEnded = 100
	// reserve is how long before Lambda's deadline the extension asks for the next event.
	reserve = 500 * time.Millisecond
)

// Register registers the internal extension. It must be called before the runtime requests its first event. It returns
// nil outside Lambda (runtimeAPI is empty) or if the registration fails.
func Register(runtimeAPI string, logger *slog.Logger) *Extension {
	return register(runtimeAPI, logger, http.DefaultTransport, os.Exit)
}

func register(runtimeAPI string, logger *slog.Logger, transport http.RoundTripper, exit func(code int)) *Extension {
	if runtimeAPI == "" {
		return nil
	}
	e := &Extension{
		api: "http://" + runtimeAPI + "/2020-01-01/extension", logger: logger, ended: make(map[string]chan struct{}),
		http: http.Client{Transport: transport}, exit: exit,
	}
	ctx, cancel := context.WithTimeout(context.Background(), registerTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, e.api+"/register", bytes.NewReader([]byte(`{"events":["INVOKE"]}`)))
	if err == nil {
		req.Header.Set("Lambda-Extension-Name", extensionName)
		req.Header.Set("Content-Type", "application/json")
		var header http.Header
		if header, _, err = e.do(req); err == nil {
			e.id = header.Get("Lambda-Extension-Identifier")
		}
	}
	if e.id == "" {
		logger.Debug("no extension: background work is done before the response", "error", fmt.Sprint(err))
		return nil
	}
	return e
}

// do sends a request and reads its small response.
func (e *Extension) do(req *http.Request) (http.Header, []byte, error) {
	resp, err := e.http.Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("extensions API responded with %d", resp.StatusCode)
	}
	return resp.Header, data, err
}

// invocation is the event that notifies an extension of an invocation.
type invocation struct {
	RequestID string `json:"requestId"`
	// Deadline is when Lambda ends the invocation, in Unix milliseconds.
	Deadline int64 `json:"deadlineMs"`
}

// run requests the next event whenever the previous invocation and its background work are done. It returns when Lambda
// no longer responds.
func (e *Extension) run() error {
	for {
		call, err := e.next()
		if err != nil {
			return err
		}
		e.finish(call)
	}
}

func (e *Extension) next() (call invocation, err error) {
	for range nextAttempts {
		var req *http.Request
		// No timeout: the response arrives with the next invocation, which may be hours later.
		if req, err = http.NewRequestWithContext(context.Background(), http.MethodGet, e.api+"/event/next", http.NoBody); err != nil {
			return call, err
		}
		req.Header.Set("Lambda-Extension-Identifier", e.id)
		var data []byte
		if _, data, err = e.do(req); err == nil {
			if err = json.Unmarshal(data, &call); err == nil {
				return call, nil
			}
		}
	}
	return call, err
}

// finish waits for an invocation and its background work, at most until shortly before the deadline.
func (e *Extension) finish(call invocation) {
	ctx, cancel := context.WithDeadline(context.Background(), time.UnixMilli(call.Deadline).Add(-reserve))
	defer cancel()
	defer e.forget(call.RequestID)
	select {
	case <-e.end(call.RequestID):
	case <-ctx.Done():
		return
	}
	if err := e.Wait(ctx); err != nil {
		e.logger.Warn("background work was not done in time", "request_id", call.RequestID)
	}
}

// end returns the channel that is closed when the invocation ends.
func (e *Extension) end(requestID string) chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	done := e.ended[requestID]
	if done == nil {
		if len(e.ended) >= maxEnded {
			clear(e.ended)
		}
		done = make(chan struct{})
		e.ended[requestID] = done
	}
	return done
}

func (e *Extension) forget(requestID string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.ended, requestID)
}

// Background returns a function that runs work without delaying the response, or nil if there is no extension.
func (e *Extension) Background() func(work func()) {
	if e == nil {
		return nil
	}
	return e.Go
}

// Handler wraps handle, which has any signature that lambda.Start accepts, and starts the extension. Call it only once.
func (e *Extension) Handler(handle any) lambda.Handler {
	inner := lambda.NewHandler(handle)
	if e == nil {
		return inner
	}
	go func() {
		e.logger.Error("extension", "error", e.run().Error())
		e.exit(1)
	}()
	return notifyingHandler{inner, e}
}

// notifyingHandler notifies the extension when an invocation ends.
type notifyingHandler struct {
	lambda.Handler
	extension *Extension
}

// Invoke implements lambda.Handler.
func (h notifyingHandler) Invoke(ctx context.Context, payload []byte) ([]byte, error) {
	if call, ok := lambdacontext.FromContext(ctx); ok {
		defer close(h.extension.end(call.AwsRequestID))
	}
	return h.Handler.Invoke(ctx, payload)
}
