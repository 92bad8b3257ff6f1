package client

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"io"
	"math"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// signatureTolerance is how far a request's timestamp may be from the local time. It limits replays.
	signatureTolerance = 5 * time.Minute
	// maxEventBytes is above the 6 MiB at which a trigger splits a batch.
	maxEventBytes = 8 << 20
	// minSecretBytes and maxSecretBytes are the key lengths that the Standard Webhooks specification allows.
	minSecretBytes, maxSecretBytes = 24, 64
)

var (
	errSignature    = errors.New("the signature is missing or does not match the secret")
	errTimestamp    = errors.New("the timestamp is missing or more than 5 minutes off")
	errTooManyJobs  = errors.New("the webhook is running its maximum number of jobs")
	errRunningAlone = errors.New("the webhook is running a job alone")
	errShuttingDown = errors.New("the webhook is shutting down")
	errNotStarted   = errors.New("the job did not get to run alone")
)

// WebhookOptions are the arguments of NewWebhookHandler.
type WebhookOptions struct {
	// Secrets holds the trigger's secret, such as "whsec_…", and is required. To rotate the secret, list both while you change the trigger.
	Secrets []string
	// MaxJobs limits the jobs of asynchronous triggers that run in this process. Further ones are refused with status 429, which does not
	// count as a delivery. Default: no limit.
	MaxJobs int
	TargetOptions
}

// WebhookHandler is an http.Handler that runs a Handler as the webhook of a trigger, in either mode. It is safe for concurrent use.
type WebhookHandler struct {
	target  *target
	keys    [][]byte
	maxJobs int
	// Shutdown ends accepting at once, then handlers to cancel the jobs, and later settlements to give up on them.
	accepting, handlers, settlements             context.Context
	stopAccepting, stopHandlers, stopSettlements context.CancelFunc

	jobs    sync.WaitGroup // the jobs that are not settled yet
	mu      sync.Mutex     // guards the fields below, and additions to jobs
	running int            // the jobs whose handlers have not returned
	// unsettled counts jobs, and alone is set while one of them has RunAlone.
	unsettled int
	alone     bool
}

// NewWebhookHandler returns a webhook that verifies the signature of each request, and passes its messages to handler. c and handler
// are as for NewLambdaHandler. The error is of KindInvalid.
//
// For an asynchronous trigger the webhook starts the job, responds with 202, and runs the handler in the background. Call Shutdown
// before the process exits. A job with RunAlone waits for the running jobs, and further ones are refused until it has ended.
func NewWebhookHandler(c *Client, handler Handler, o WebhookOptions) (*WebhookHandler, error) {
	t, err := newTarget(c, handler, o.TargetOptions)
	if err != nil {
		return nil, err
	}
	if err := queue.Whole("max_jobs", o.MaxJobs, 0, math.MaxInt32); err != nil {
		return nil, err
	}
	if len(o.Secrets) == 0 {
		return nil, queue.Invalid("secrets", nil, "must have the secret of the trigger")
	}
	h := &WebhookHandler{target: t, maxJobs: o.MaxJobs}
	for _, secret := range o.Secrets {
		key, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(strings.TrimPrefix(strings.TrimSpace(secret), "whsec_"), "="))
		if err != nil || len(key) < minSecretBytes || len(key) > maxSecretBytes {
			return nil, queue.Invalid("secrets", nil, "must each be whsec_ and %d to %d bytes in base64", minSecretBytes, maxSecretBytes)
		}
		h.keys = append(h.keys, key)
	}
	h.accepting, h.stopAccepting = context.WithCancel(context.Background())     // #nosec G118 -- Shutdown calls it
	h.handlers, h.stopHandlers = context.WithCancel(context.Background())       // #nosec G118 -- Shutdown calls it
	h.settlements, h.stopSettlements = context.WithCancel(context.Background()) // #nosec G118 -- Shutdown calls it
	t.stop = newStopSignal(h.accepting)
	return h, nil
}

// ServeHTTP implements http.Handler. It responds with 401 to a request that is not signed with one of the secrets, and with 503 if it
// cannot start a job.
func (h *WebhookHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		w.Header().Set("Allow", http.MethodPost)
		http.Error(w, "a webhook accepts only POST", http.StatusMethodNotAllowed)
		return
	}
	event, err := h.readSigned(w, r)
	if err != nil {
		status := http.StatusUnauthorized
		if hasType[*http.MaxBytesError](err) {
			status = http.StatusRequestEntityTooLarge
		}
		http.Error(w, err.Error(), status)
		return
	}
	messages, err := h.target.decodeEvent(event)
	if err != nil {
		h.fail(w, http.StatusBadRequest, err)
		return
	}
	if messages[0].jobTimeout != 0 {
		h.acceptJob(r.Context(), w, messages[0])
		return
	}
	response, err := h.target.runBatch(r.Context(), r.Context(), messages)
	if err != nil {
		h.fail(w, http.StatusInternalServerError, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(response) // without a response, the trigger retries the batch
}

func (h *WebhookHandler) fail(w http.ResponseWriter, status int, err error) {
	h.target.report(err)
	http.Error(w, err.Error(), status)
}

// readSigned returns the body of a request that has a valid Standard Webhooks signature.
func (h *WebhookHandler) readSigned(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	timestamp := r.Header.Get("Webhook-Timestamp")
	sent, err := strconv.ParseInt(timestamp, 10, 64)
	if now, tolerance := h.target.client.clock().Unix(), int64(signatureTolerance/time.Second); err != nil || sent < now-tolerance || sent > now+tolerance {
		return nil, errTimestamp
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxEventBytes))
	if err != nil {
		return nil, err
	}
	for _, key := range h.keys {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(r.Header.Get("Webhook-Id") + "." + timestamp + "."))
		mac.Write(body)
		want := []byte("v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)))
		for signature := range strings.FieldsSeq(r.Header.Get("Webhook-Signature")) {
			if hmac.Equal([]byte(signature), want) {
				return body, nil
			}
		}
	}
	return nil, errSignature
}

// acceptJob starts a job and runs it in the background.
func (h *WebhookHandler) acceptJob(request context.Context, w http.ResponseWriter, m eventMessage) {
	if err := h.admit(m.RunAlone); err != nil {
		http.Error(w, err.Error(), http.StatusTooManyRequests) // unlike 503, this does not count as a delivery
		return
	}
	// The start outlives the request, because the trigger cannot take back a job that has started.
	job, err := h.target.start(h.settlements, m)
	if job != nil {
		go h.runJob(context.WithoutCancel(request), job, m.jobTimeout)
	} else {
		h.vacate()
		h.finishJob()
		if m.RunAlone {
			h.endIsolation()
		}
	}
	if err != nil {
		h.fail(w, http.StatusServiceUnavailable, err)
		return
	}
	w.WriteHeader(http.StatusAccepted)
}

func (h *WebhookHandler) runJob(ctx context.Context, job *runningJob, timeout time.Duration) {
	defer h.finishJob()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(h.handlers, func() { cancel(errShuttingDown) })()
	if job.message.RunAlone {
		context.AfterFunc(job.claim, h.endIsolation) // once the job is settled or has timed out
		if !h.awaitOtherJobs(ctx, job, timeout) {
			h.vacate()
			job.reportError(job.message, job.settle(h.settlements, errNotStarted, true))
			job.finish()
			return
		}
	}
	var announcing sync.WaitGroup
	ended := make(chan struct{})
	announcing.Go(func() { job.announceStop(h.settlements, h.accepting, ended) })
	defer announcing.Wait()
	defer close(ended)
	// Settling a job starts the next one, for which there must be room by then.
	job.onReturn = h.vacate
	_ = job.run(h.settlements, ctx, cancelGrace) // run has reported the error
}

func (h *WebhookHandler) vacate() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.running--
}

// awaitOtherJobs waits until a job is the only one that is not settled, and extends it so that the wait takes none of its time.
// Other jobs get one timeout, because a handler may never return. The result is false if the job must not start.
func (h *WebhookHandler) awaitOtherJobs(ctx context.Context, job *runningJob, timeout time.Duration) bool {
	began := time.Now()
	extended := began
	for waited := false; ; waited = true {
		h.mu.Lock()
		ready := h.unsettled == 1 || time.Since(began) >= timeout
		h.mu.Unlock()
		if ready && waited || time.Since(extended) >= timeout/4 {
			job.reportError(job.message, job.extend(ctx, timeout))
			extended = time.Now()
		}
		if !ready && time.Since(began) >= excuseInterval {
			job.setExcuse(ctx, excused)
		}
		ready = ready && job.setExcuse(ctx, notExcused)
		if ready || job.claim.Err() != nil || !sleepUntilDone(ctx, maxIsolationPoll) {
			return ready && job.claim.Err() == nil
		}
	}
}

func (h *WebhookHandler) endIsolation() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.alone = false
}

func (h *WebhookHandler) finishJob() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.unsettled--
	h.jobs.Done()
}

// admit counts a new job, unless it must be refused.
func (h *WebhookHandler) admit(alone bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.accepting.Err() != nil:
		return errShuttingDown
	case h.alone:
		return errRunningAlone
	case h.maxJobs > 0 && h.running >= h.maxJobs:
		return errTooManyJobs
	}
	h.running++
	h.unsettled++
	h.alone = alone
	h.jobs.Add(1)
	return nil
}

// Shutdown refuses new jobs, and waits until the running ones are settled. If one fails or times out meanwhile, or the process is killed,
// its delivery does not count; see Received.Stopping. If ctx ends first, Shutdown cancels their handlers, releases the jobs without
// counting the delivery, and returns the error of ctx. That takes at most 15 s more.
//
// The calls of a synchronous trigger are requests, for which http.Server.Shutdown waits. Call this method first, so that their failures
// do not count either.
func (h *WebhookHandler) Shutdown(ctx context.Context) error {
	h.mu.Lock()
	h.stopAccepting()
	h.mu.Unlock()
	settled := make(chan struct{})
	go func() {
		h.jobs.Wait()
		close(settled)
	}()
	select {
	case <-settled:
		return nil
	case <-ctx.Done():
	}
	h.stopHandlers()
	defer time.AfterFunc(cancelGrace+settleGrace, h.stopSettlements).Stop()
	<-settled
	return ctx.Err()
}
