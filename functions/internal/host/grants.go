package host

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"sync"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/aws/secret"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// grantsMaxAge is how long a change of the stored grants may go unnoticed.
	grantsMaxAge = time.Minute
	// grantsMinAge keeps denied requests from causing one reload each.
	grantsMinAge = 5 * time.Second
	// grantsCurrentAge is the age up to which records count as current. A policy is deployed after its records, which
	// takes longer than this.
	grantsCurrentAge = time.Second
	// grantsMaxStale is how long the records still allow requests at the function URL while they cannot be reloaded.
	grantsMaxStale = 15 * time.Minute
	// grantsTimeout bounds a reload, and grantsRetryTimeout the attempts of a function that has no usable records.
	grantsTimeout      = 5 * time.Second
	grantsRetryTimeout = 15 * time.Second
)

// grants checks requests against the records that the construct has stored in Parameter Store (package grant).
type grants struct {
	read   func(context.Context) ([]string, error)
	clock  queue.Clock
	jitter func(time.Duration) time.Duration
	logger *slog.Logger

	mu      sync.Mutex // guards what follows
	checks  map[string]grant.Check
	records []grant.Record
	// attemptedAt is the time of the last attempt to load the records, and loadedAt that of the last success.
	attemptedAt, loadedAt time.Time
}

// WithGrants returns c with grant checks enabled. Functions need it if grant.CheckOf requires a check for any of
// their routes, or if they serve the native API at a URL.
func (c Config) WithGrants() Config {
	if c.GrantsPath != "" {
		c.readGrants = func(ctx context.Context) ([]string, error) {
			return secret.ReadParameters(ctx, c.AWS, c.ParametersURL, c.GrantsPath)
		}
	}
	return c
}

// check returns an error response if a request from API Gateway must be rejected, and nil otherwise.
func (g *grants) check(ctx context.Context, event *events.APIGatewayV2HTTPRequest) *events.APIGatewayV2HTTPResponse {
	caller := callerOf(event)
	if g.read == nil || caller == "" {
		return nil
	}
	check := g.checkOf(event.RouteKey)
	if check == grant.NoCheck {
		return nil
	}
	request := event.RequestContext.HTTP.Method + " " + event.RawPath
	// Here the records only narrow what IAM has allowed, so old ones are better than none.
	current := g.current(ctx, grantsMaxAge, math.MaxInt64)
	if check == grant.CheckCurrent && current.usable && !grant.Allows(current.records, caller, request) {
		current = g.current(ctx, grantsCurrentAge, grantsCurrentAge)
	}
	if !current.usable {
		return grantsUnavailable()
	}
	if grant.Permits(current.records, caller, request) {
		return nil
	}
	return new(errorResponse(http.StatusForbidden, queue.CodeForbidden,
		"the caller's grants do not include this route, though a wildcard in them matches it; the construct's GrantRoutes or a grant with more rights allows it"))
}

// checkOf caches grant.CheckOf, which compares the route with every grant.
func (g *grants) checkOf(route string) grant.Check {
	g.mu.Lock()
	defer g.mu.Unlock()
	check, ok := g.checks[route]
	if !ok {
		if g.checks == nil {
			g.checks = make(map[string]grant.Check)
		}
		check = grant.CheckOf(route)
		g.checks[route] = check
	}
	return check
}

// authorizeAtURL returns the records if they allow a request at the function URL, and otherwise an error response.
func (g *grants) authorizeAtURL(ctx context.Context, caller, request string) ([]grant.Record, *events.APIGatewayV2HTTPResponse) {
	records, known := g.allowing(ctx, caller, request)
	switch {
	case !known:
		return nil, grantsUnavailable()
	case records == nil:
		return nil, notGranted(caller)
	}
	return records, nil
}

// allowing returns the records if they allow a request, and otherwise nil. Before it denies a request, it reloads the
// records, because the caller's grant may be new. known is false if they cannot be read.
func (g *grants) allowing(ctx context.Context, caller, request string) (_ []grant.Record, known bool) {
	if g.read == nil || caller == "" {
		return nil, true
	}
	var current snapshot
	for _, maxAge := range []time.Duration{grantsMaxAge, grantsMinAge} {
		current = g.current(ctx, maxAge, grantsMaxStale)
		if !current.usable {
			return nil, false
		}
		if grant.Allows(current.records, caller, request) {
			return current.records, true
		}
	}
	return nil, !current.reloadFailed
}

// callerOf returns the ARN that IAM has authenticated, or "".
func callerOf(event *events.APIGatewayV2HTTPRequest) string {
	if authorizer := event.RequestContext.Authorizer; authorizer != nil && authorizer.IAM != nil {
		return authorizer.IAM.UserARN
	}
	return ""
}

func notGranted(caller string) *events.APIGatewayV2HTTPResponse {
	return new(errorResponse(http.StatusForbidden, queue.CodeForbidden, cmp.Or(caller, "a caller without an ARN")+
		" has no grant for this request at the function URL; allow it with one of the construct's Grant methods,"+
		" or add the role or user to Props.FunctionURLAdmins"))
}

const grantsUnavailableMessage = "the stack's grants cannot be read; the function's log has the reason"

func grantsUnavailable() *events.APIGatewayV2HTTPResponse {
	return new(errorResponse(http.StatusServiceUnavailable, queue.CodeUnavailable, grantsUnavailableMessage))
}

// snapshot is the state of the records at the time of one request.
type snapshot struct {
	records              []grant.Record
	usable, reloadFailed bool
}

// current returns the records, and reloads them unless the last attempt was less than maxAge ago. If Parameter Store
// fails, the previous records stay usable until they are maxStale old.
func (g *grants) current(ctx context.Context, maxAge, maxStale time.Duration) snapshot {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.clock()
	usable := !g.loadedAt.IsZero() && now.Sub(g.loadedAt) < maxStale
	if !usable || now.Sub(g.attemptedAt).Abs() >= maxAge {
		load := g.load
		if !usable {
			load = g.loadWithRetries
		}
		if records, err := load(ctx); err != nil {
			g.logger.Error("read grants", "error", err.Error())
		} else {
			g.records, g.loadedAt, usable = records, now, true
		}
		g.attemptedAt = now
	}
	return snapshot{records: g.records, usable: usable, reloadFailed: !g.attemptedAt.Equal(g.loadedAt)}
}

// loadWithRetries retries with long, random delays. By default, Parameter Store accepts 40 requests a second from an
// account, so functions that start together must spread out their requests.
func (g *grants) loadWithRetries(ctx context.Context) (records []grant.Record, err error) {
	ctx, cancel := context.WithTimeout(ctx, grantsRetryTimeout)
	defer cancel()
	retry := backoff.Retry{Delay: backoff.RateLimit, Jitter: g.jitter}
	for range retry.Attempts(ctx) {
		if records, err = g.load(ctx); !queue.Retryable(err) {
			break
		}
	}
	return records, err
}

func (g *grants) load(ctx context.Context) ([]grant.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, grantsTimeout)
	defer cancel()
	values, err := g.read(ctx)
	if err != nil {
		return nil, err
	}
	records := make([]grant.Record, len(values))
	for i, value := range values {
		if err := json.Unmarshal([]byte(value), &records[i]); err != nil {
			return nil, fmt.Errorf("a parameter is not a grant: %w", err)
		}
	}
	return records, nil
}
