// Package selftest checks a running deployment from outside, by sending messages through temporary topics.
//
// A check that the caller is not allowed to run is NotChecked, never Pass. Each check records the topics that it may
// have created, and removes only those. Creation and removal continue after the run is canceled.
//
// The findings about a stack come from package doctor, and the histograms are those of bench. The checks do not use package
// demo: its Producer and Consumer batch and retry in the background, whereas a check must time and verify single requests.
package selftest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Endpoint is one address of the deployment.
type Endpoint struct {
	// Name labels the endpoint in the report, and must not identify its host.
	Name string
	// Client calls the native API.
	Client *client.Client
	// AWS calls the SQS and SNS APIs. It is nil if the stack does not serve them.
	AWS *AWSClient
	// Anonymous means that Client has no credentials.
	Anonymous bool
}

// Options are the arguments of Run.
type Options struct {
	// Prefix starts the name of every temporary topic. Create it with RandomPrefix.
	Prefix string
	// Timeout limits each check.
	Timeout time.Duration
	// OnAWS selects the advice for a stack, and adds the cost model's durations to the report.
	OnAWS bool
	// Function is the name or ARN of the Lambda function that a trigger calls. If it is empty, that is not checked, and
	// FunctionErr may say why.
	Function    string
	FunctionErr error
	// Retries is how often a check or a removal is repeated after a transient error, with the pauses of Backoff. Notify
	// reports each repetition, and is needed only if Retries is positive.
	Retries int
	Backoff queue.Backoff
	Notify  func(format string, args ...any)
}

// RandomPrefix extends prefix so that no existing topic starts with the result.
func RandomPrefix(prefix string) string { return prefix + strings.ToLower(rand.Text()[:10]) + "-" }

// maxConcurrent leaves room within the 10 concurrent functions of a new AWS account.
const maxConcurrent = 5

// pingTimeout limits the request that tells a failed feature from an endpoint that does not respond.
const pingTimeout = 10 * time.Second

// Run runs every check at every endpoint, and adds the results to r. If ctx is canceled, unfinished checks are NotChecked.
func (r *Report) Run(ctx context.Context, endpoints []Endpoint, o Options) {
	runs := make([]*endpointRun, len(endpoints))
	slots := make(chan struct{}, maxConcurrent)
	var wg sync.WaitGroup
	for i, e := range endpoints {
		runs[i] = &endpointRun{Endpoint: e, options: o, prefix: fmt.Sprintf("%s%d-", o.Prefix, i+1)}
		wg.Go(func() { runs[i].runAll(ctx, slots) })
	}
	wg.Wait()
	for _, run := range runs {
		run.finishCleanup(ctx, runs)
	}
	var assumed cost.Durations
	if o.OnAWS {
		assumed = r.assumedDurations(ctx)
	}
	for _, run := range runs {
		r.Results = append(r.Results, run.results...)
		r.Left = append(r.Left, run.left...)
		r.Latencies = append(r.Latencies, run.timings.summarize(run.Name, assumed)...)
	}
	r.Results = append(r.Results, untestedServers(runs)...)
	r.Interrupted = ctx.Err() != nil
}

// endpointRun is the state of the checks at one endpoint.
type endpointRun struct {
	Endpoint
	options Options
	prefix  string
	timings timings
	servers []wire.Server
	// results begins with the result of the connect check.
	results []Result
	probes  []probe
	left    []string
	// unresponsive is set once the endpoint has stopped responding. Later checks and removals would only wait for their timeouts.
	unresponsive atomic.Bool
}

// probe is the state of one check at one endpoint.
type probe struct {
	*endpointRun
	// topic is the name of the check's main topic. The names of its other topics start with it.
	topic   string
	created []resource
}

func (e *endpointRun) runAll(ctx context.Context, slots chan struct{}) {
	connected := (&probe{endpointRun: e, topic: e.prefix + "connect"}).run(ctx, connectCheck())
	if connected.Status == Pass {
		e.listServers(ctx)
	}
	list := checks()
	results, probes := make([]Result, len(list)), make([]probe, len(list))
	var wg sync.WaitGroup
	for i, c := range list {
		if connected.Status == Fail {
			results[i] = Result{Endpoint: e.Name, Check: c.name, Status: NotChecked, Message: "the connect check failed"}
			continue
		}
		probes[i] = probe{endpointRun: e, topic: e.prefix + strings.ReplaceAll(c.name, " ", "-")}
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			if e.unresponsive.Load() {
				results[i] = Result{Endpoint: e.Name, Check: c.name, Status: NotChecked, Message: errUnresponsive.Error()}
				return
			}
			results[i] = probes[i].run(ctx, c)
			probes[i].removeAll(ctx)
		})
	}
	wg.Wait()
	if e.unresponsive.Load() && !slices.ContainsFunc(results, func(r Result) bool { return r.Status == Fail }) {
		// Only a removal has noticed it, and another server may still complete that removal.
		connected.Status, connected.Message, connected.Fix = Fail, errUnresponsive.Error(), fixUnresponsive
	}
	e.results, e.probes = append([]Result{connected}, results...), probes
}

// skipError says why a check cannot run, and what it needs.
type skipError struct{ reason, fix string }

// Error returns the reason.
func (e *skipError) Error() string { return e.reason }

func (p *probe) run(ctx context.Context, c check) Result {
	limited, cancel := context.WithTimeout(ctx, p.options.Timeout)
	defer cancel()
	// A check starts over on new topics, because a failed request may have taken effect.
	topic, retries := p.topic, 0
	err := p.retry(limited, "the check "+c.name, func(attempt int) error {
		if attempt > 0 {
			p.topic, retries = fmt.Sprintf("%s-%d", topic, attempt+1), attempt
		}
		return c.run(p, limited)
	})
	r := Result{Endpoint: p.Name, Check: c.name, Status: NotChecked}
	skip, skipped := errors.AsType[*skipError](err)
	switch {
	case err == nil:
		r.Status, r.Message = Pass, c.proves
		if retries > 0 {
			r.Message += fmt.Sprintf(" (at attempt %d, after throttling or a brief failure)", retries+1)
		}
	case ctx.Err() != nil:
		r.Message = "interrupted"
	case skipped:
		r.Message, r.Fix = skip.reason, skip.fix
	case callerDenied(err):
		r.Message, r.Fix = doctor.OneLine(err), p.accessFix(err)
		if statusOf(err) == http.StatusUnauthorized && !p.hasOnlyAKey() {
			r.Status = Fail // unlike a missing right, a missing or unknown token prevents every check
		}
	default:
		r.Status, r.Message, r.Fix = Fail, doctor.OneLine(err), p.fixFor(ctx, c, err)
		if p.options.OnAWS {
			r.Fix += "; fix what spillway doctor reports for the stack, and read the functions' logs"
		} else {
			r.Fix += "; read the server's log"
		}
		if limited.Err() != nil {
			r.Message = fmt.Sprintf("not finished within %s (--check-timeout): %s", p.options.Timeout, r.Message)
		}
	}
	return r
}

// hasOnlyAKey reports whether the caller can use only the SQS and SNS APIs, as on a server that has keys but no tokens.
func (e Endpoint) hasOnlyAKey() bool { return e.Anonymous && e.AWS != nil && e.AWS.KeyID != "" }

var errUnresponsive = errors.New("the endpoint has stopped responding")

const fixUnresponsive = "check that the server is still running and reachable"

// fixFor returns the advice for a failed check. If a simple request fails too, the feature under test is not the cause.
func (p *probe) fixFor(ctx context.Context, c check, err error) string {
	const storage = "the server cannot use its storage; check its disk, or its database with spillway doctor --postgres URL"
	if rejected, ok := errors.AsType[*diagnosedError](err); ok {
		return rejected.fix
	}
	fix := c.fix
	if isTransient(err) {
		fix = fixTransient
	}
	if c.name != "connect" {
		ctx, cancel := context.WithTimeout(ctx, min(p.options.Timeout, pingTimeout))
		defer cancel()
		_, err = p.Client.GetTopic(ctx, p.topic)
	}
	switch {
	case statusOf(err) == http.StatusServiceUnavailable && !p.options.OnAWS:
		return storage
	case !lacksResponse(err), c.name == "connect", ctx.Err() != nil:
		return fix
	}
	p.unresponsive.Store(true)
	return errUnresponsive.Error() + "; " + fixUnresponsive
}

// lacksResponse reports whether a request of the native API has failed without a response.
func lacksResponse(err error) bool { return err != nil && statusOf(err) == 0 }

// statusOf returns the HTTP status with which the native API rejected a request, or 0 for any other error.
func statusOf(err error) int {
	if api, ok := errors.AsType[*client.APIError](err); ok {
		return api.Status
	}
	return 0
}

// callerDenied reports whether the API rejected the caller.
func callerDenied(err error) bool {
	return statusOf(err) == http.StatusUnauthorized || statusOf(err) == http.StatusForbidden
}

func (p *probe) accessFix(err error) string {
	switch {
	case strings.Contains(err.Error(), "forwardAdmins"):
		return "add your role or user to the stack's setting forwardAdmins"
	case p.options.OnAWS:
		return "allow yourself execute-api:Invoke at the gateway (with auth=jwt, pass --token-file); " +
			"a function URL needs lambda:InvokeFunctionUrl and lambda:InvokeFunction, and with the construct an entry in FunctionURLAdmins"
	}
	return "pass a token with the right admin in --token-file; if it has prefixes, pass one of them as --prefix"
}
