package host

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/aws/secret"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// grantsMaxAge is how long a change of the stored grants may go unnoticed.
	grantsMaxAge  = time.Minute
	grantsTimeout = 5 * time.Second
)

// grants checks requests against the records that the construct has stored in Parameter Store (package grant).
type grants struct {
	read   func(context.Context) ([]string, error)
	clock  queue.Clock
	logger *slog.Logger

	mu      sync.Mutex // guards what follows
	records []grant.Record
	readAt  time.Time
}

// WithGrants returns c with grant checks enabled. Functions need it if grant.NeedsCheck is true for any of their
// routes.
func (c Config) WithGrants() Config {
	if c.GrantsPath != "" {
		c.readGrants = func(ctx context.Context) ([]string, error) {
			return secret.ReadParameters(ctx, c.AWS, c.ParametersURL, c.GrantsPath)
		}
	}
	return c
}

// check returns an error response if the request must be rejected, and nil otherwise.
func (g *grants) check(ctx context.Context, event *events.APIGatewayV2HTTPRequest) *events.APIGatewayV2HTTPResponse {
	authorizer := event.RequestContext.Authorizer
	if g.read == nil || authorizer == nil || authorizer.IAM == nil || !grant.NeedsCheck(event.RouteKey) {
		return nil
	}
	records, ok := g.current(ctx)
	if !ok {
		return new(errorResponse(http.StatusServiceUnavailable, queue.CodeUnavailable, "the stack's grants cannot be read; the function's log has the reason"))
	}
	if grant.Permits(records, authorizer.IAM.UserARN, event.RequestContext.HTTP.Method+" "+event.RawPath) {
		return nil
	}
	return new(errorResponse(http.StatusForbidden, queue.CodeForbidden,
		"the caller's grants do not include this route, though a wildcard in them matches it; the construct's GrantRoutes allows it"))
}

// current returns the grant records, reloading them if they are stale. If Parameter Store fails, it returns the
// previous records. ok is false if no load has succeeded yet.
func (g *grants) current(ctx context.Context) (_ []grant.Record, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now := g.clock(); now.Sub(g.readAt) >= grantsMaxAge {
		if records, err := g.load(ctx); err == nil {
			g.records = records
		} else if g.logger.Error("read grants", "error", err.Error()); g.readAt.IsZero() {
			return nil, false
		}
		g.readAt = now
	}
	return g.records, true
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
