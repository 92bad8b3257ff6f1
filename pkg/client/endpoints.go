package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// probeTimeout is how long the first request waits for the other endpoints, if one has responded by then.
	probeTimeout = time.Second
	// objectsPath is where a server serves presigned URLs itself.
	objectsPath = "/v1/objects/"
)

// endpoint is the address of one server.
type endpoint struct {
	url  *url.URL
	base string    // url without a trailing slash
	next *endpoint // the endpoint to use when this one fails
}

// deployment is the value of wire.HeaderDeployment, and the endpoint that first reported it.
type deployment struct{ id, source string }

// endpoints are the addresses of a client. It uses one until that fails, and then the next. Requests for a topic
// with a single owner go to that owner instead.
type endpoints struct {
	all     []*endpoint
	current atomic.Pointer[endpoint]

	// The remaining fields are used only with several endpoints. probed is set once a probe has succeeded. probing is the
	// lock for probes, as a channel so that a waiter can stop when its context ends.
	probed     atomic.Bool
	probing    chan struct{}
	deployment atomic.Pointer[deployment] // nil until a server has reported one
	warnOnce   sync.Once
	affinity   affinity
	polls      sync.Map // the *endpoint of each claim in progress, by poll ID
}

// parseEndpoints parses a comma-separated list of URLs.
func parseEndpoints(list string) (*endpoints, error) {
	s := &endpoints{probing: make(chan struct{}, 1)}
	for _, text := range splitEndpoints(list) {
		u, err := parseEndpoint(strings.TrimSpace(text))
		if err != nil {
			return nil, err
		}
		s.all = append(s.all, &endpoint{url: u, base: strings.TrimRight(u.String(), "/")})
	}
	for i, e := range s.all {
		e.next = s.all[(i+1)%len(s.all)]
	}
	s.current.Store(s.all[0])
	return s, nil
}

// splitEndpoints splits a list at its commas, except for those within the path of a URL.
func splitEndpoints(list string) (urls []string) {
	for part := range strings.SplitSeq(list, ",") {
		if last := len(urls) - 1; last >= 0 && hasPath(urls[last]) && !strings.Contains(part, "://") {
			urls[last] += "," + part
		} else {
			urls = append(urls, part)
		}
	}
	return urls
}

func hasPath(endpoint string) bool {
	u, err := url.Parse(strings.TrimSpace(endpoint))
	return err == nil && strings.Trim(u.Path, "/") != ""
}

func parseEndpoint(endpoint string) (*url.URL, error) {
	u, err := url.Parse(endpoint)
	switch {
	case err != nil:
		return nil, queue.Invalid("endpoint", nil, "is not a URL such as http://127.0.0.1:8080") // err may quote a password
	case u.Scheme != "http" && u.Scheme != "https":
		return nil, queue.Invalid("endpoint", nil, "must start with http:// or https://")
	case u.Host == "":
		return nil, queue.Invalid("endpoint", nil, "has no host")
	case u.RawQuery != "" || u.Fragment != "" || u.User != nil:
		return nil, queue.Invalid("endpoint", nil, "must have no user, query or fragment")
	}
	return u, nil
}

func (s *endpoints) several() bool { return len(s.all) > 1 }

// Endpoint returns the URL that the next request goes to, unless its topic has an owner. With several endpoints, it
// first checks them as the first request does, and can fail in the same ways.
func (c *Client) Endpoint(ctx context.Context) (string, error) {
	e, err := c.pickEndpoint(ctx, "find a server")
	if err != nil {
		return "", err
	}
	return e.base, nil
}

// pickEndpoint returns the endpoint for an attempt.
func (c *Client) pickEndpoint(ctx context.Context, op string) (*endpoint, error) {
	s := c.endpoints
	if !s.several() || s.probed.Load() {
		return s.current.Load(), nil
	}
	select {
	case s.probing <- struct{}{}:
		defer func() { <-s.probing }()
	case <-ctx.Done():
		return nil, canceled(ctx, op)
	}
	if !s.probed.Load() {
		if err := c.probe(ctx, op); err != nil {
			return nil, err
		}
		s.probed.Store(true)
	}
	return s.current.Load(), nil
}

// probeResult is the response of one endpoint to GET /healthz.
type probeResult struct {
	resp *http.Response // its body is closed
	err  error
}

// probe verifies that all endpoints that respond belong to one deployment, and selects one: a random one of those
// with topic ownership, so that clients spread over them, or else the first.
//
// It fails if none responds, because concurrent requests could otherwise be the first to reach two different deployments.
func (c *Client) probe(ctx context.Context, op string) error {
	s, results := c.endpoints, c.probeAll(ctx)
	var selected *endpoint
	var withOwnership []*endpoint
	var found *deployment
	var failures []error
	for i, e := range s.all {
		if results[i].err != nil {
			failures = append(failures, results[i].err)
			continue
		}
		selected = cmp.Or(selected, e)
		s.affinity.learn(e, "", results[i].resp.Header)
		if results[i].resp.Header.Get(wire.HeaderServer) != "" {
			withOwnership = append(withOwnership, e)
		}
		switch id := results[i].resp.Header.Get(wire.HeaderDeployment); {
		case id == "":
			c.learnDeployment(e, results[i].resp)
		case found == nil:
			found = &deployment{id, e.base}
		case id != found.id:
			return &clientError{&queue.Error{
				Op: op, Kind: queue.KindInvalid, Code: queue.CodeWrongDeployment, Message: differentDeployments(found.source, e.base),
			}}
		}
	}
	switch {
	case ctx.Err() != nil:
		return canceled(ctx, op)
	case selected == nil:
		return &clientError{&queue.Error{
			Op: op, Kind: queue.KindUnavailable, Message: "no server can be reached", Err: errors.Join(failures...),
		}}
	}
	if len(withOwnership) > 0 {
		selected = withOwnership[c.jitter.index(len(withOwnership))]
	}
	s.deployment.Store(found)
	s.current.Store(selected)
	return nil
}

// probeAll probes all endpoints concurrently. It waits up to the attempt timeout for the first response, but only
// probeTimeout for the others, and no more than half of the time that ctx has left.
func (c *Client) probeAll(parent context.Context) []probeResult {
	ctx, cancel := context.WithTimeout(parent, c.retry.AttemptTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	giveUp := time.Now().Add(min(probeTimeout, time.Until(deadline)/2))
	results := make([]probeResult, len(c.endpoints.all))
	var probes sync.WaitGroup
	var timer *time.Timer
	var firstResponse sync.Once
	for i, e := range c.endpoints.all {
		probes.Go(func() {
			results[i] = c.probeEndpoint(ctx, e)
			if results[i].err == nil {
				firstResponse.Do(func() { timer = time.AfterFunc(time.Until(giveUp), cancel) })
			}
		})
	}
	probes.Wait()
	if timer != nil {
		timer.Stop()
	}
	return results
}

// probeEndpoint sends GET /healthz, which needs no credentials. A rejection by a gateway also counts as a response.
func (c *Client) probeEndpoint(ctx context.Context, e *endpoint) probeResult {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, e.base+"/healthz", http.NoBody)
	if err != nil {
		return probeResult{err: err}
	}
	req.Header.Set("User-Agent", c.userAgent)
	resp, err := c.http.Do(req) //nolint:bodyclose // drainAndClose closes it
	if err != nil {
		return probeResult{err: err}
	}
	drainAndClose(resp.Body)
	if isUnavailableStatus(resp.StatusCode) {
		return probeResult{err: fmt.Errorf("%s responded with status %d", e.base, resp.StatusCode)}
	}
	return probeResult{resp: resp}
}

func differentDeployments(first, second string) string {
	return fmt.Sprintf("the endpoints %s and %s belong to different deployments", first, second)
}

// requireDeployment makes a server of another deployment refuse the request.
func (s *endpoints) requireDeployment(h http.Header) {
	if d := s.deployment.Load(); d != nil {
		h.Set(wire.HeaderDeployment, d.id)
	}
}

// learnDeployment records the deployment of a response if none is known yet, and warns once if a server reports none.
func (c *Client) learnDeployment(e *endpoint, resp *http.Response) {
	s := c.endpoints
	if !s.several() {
		return
	}
	switch id := resp.Header.Get(wire.HeaderDeployment); {
	case id != "" && s.deployment.Load() == nil:
		s.deployment.CompareAndSwap(nil, &deployment{id, e.base})
	case id == "" && resp.StatusCode < http.StatusMultipleChoices: // an error may come from a proxy
		s.warnOnce.Do(func() {
			c.onWarning(e.base + " does not report its deployment, so the client cannot verify that all endpoints belong to the same one")
		})
	}
}

// failOver moves on to the endpoint after e. Of several requests that fail at e together, only the first moves on.
func (s *endpoints) failOver(e *endpoint) {
	s.affinity.forget(e, time.Now())
	s.current.CompareAndSwap(e, e.next)
}

// failOverOnError moves on from e if err shows that e is unavailable or belongs to another deployment.
func (s *endpoints) failOverOnError(e *endpoint, err error) {
	if err == nil || !s.several() {
		return
	}
	unusable := queue.Is(err, queue.KindUnavailable) || queue.Is(err, queue.KindOutcomeUnknown) ||
		errors.Is(err, context.DeadlineExceeded) // a caller with short deadlines must also leave a server that hangs
	if api, ok := errors.AsType[*APIError](err); ok {
		unusable = isUnavailableStatus(api.Status)
		if d := s.deployment.Load(); d != nil && api.Code == queue.CodeWrongDeployment {
			unusable, api.Message = true, differentDeployments(d.source, e.base)
		}
	}
	if unusable {
		s.failOver(e)
	}
}

// hasUnavailableEntry reports whether a successful response has an entry with an error of status 503. A server that is
// cut off from its storage responds like that for as long as it has the topic in its cache.
func hasUnavailableEntry(response any) bool {
	unavailable := func(e *wire.Error) bool { return e != nil && isUnavailableStatus(e.Code.Status()) }
	switch response := response.(type) {
	case *wire.RunsAnswer:
		return slices.ContainsFunc(response.Runs, func(r wire.Run) bool { return unavailable(r.Error) })
	case *wire.ProduceAnswer:
		return slices.ContainsFunc(response.Results, func(r wire.ProduceResult) bool { return unavailable(r.Error) })
	case *wire.ReceiptsAnswer:
		return slices.ContainsFunc(response.Results, func(r wire.ReceiptResult) bool { return unavailable(r.Error) })
	}
	return false
}

func isUnavailableStatus(status int) bool {
	return status == http.StatusBadGateway || status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout
}

// redirectPresigned points a presigned URL of one of several endpoints at the current one, and returns that. It returns nil
// for any other URL, such as a bucket's.
func (s *endpoints) redirectPresigned(req *http.Request) *endpoint {
	target, e := s.relocate(req.URL.String())
	if e == nil {
		return nil
	}
	u, err := url.Parse(target)
	if err != nil {
		return nil
	}
	req.URL, req.Host = u, u.Host
	s.requireDeployment(req.Header)
	return e
}

// relocate returns a presigned URL of one of several endpoints as a URL of the current one, and that endpoint. All servers of a
// deployment accept each other's URLs. It returns any other URL unchanged, and no endpoint.
func (s *endpoints) relocate(presigned string) (string, *endpoint) {
	if !s.several() {
		return presigned, nil
	}
	for _, signer := range s.all {
		if object, ok := strings.CutPrefix(presigned, signer.base+objectsPath); ok {
			e := s.current.Load()
			return e.base + objectsPath + object, e
		}
	}
	return presigned, nil
}
