// Package provider implements the CloudFormation resource Custom::SpillwayDeclarations, which takes the declarations of a
// server's configuration file. Package reconcile parses and applies them. This package adds what a stack needs beyond that:
// a record of who declared and who created each item (claims.go), removal (remove.go, retention.go), and the response (respond.go).
//
// Invariants:
//   - A dry run precedes every change, so an invalid declaration changes nothing.
//   - An item is claimed before it is created or changed, and released after it is removed. So every event can be
//     repeated, and the rollback of an interrupted one finds what it has done.
//   - Removal reads only the claims, so it works whatever the resource's properties are.
package provider

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	dynamodb "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/targethost"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxAttempts limits how often an event is handled while a store or Lambda is unavailable.
	maxAttempts = 6
	// permissionDelay is how long IAM may take to apply the permission that the same deployment has given for a function.
	permissionDelay = 20 * time.Second
)

// Provider handles the events of one deployment's resources.
type Provider struct {
	host    *host.Host
	api     http.Handler
	client  *client.Client
	account reconcile.Account
	options reconcile.Options
}

// New returns a provider on the host that open returns.
func New(c host.Config, open func(host.Config) (*host.Host, error)) (*Provider, error) {
	c.Targets = targethost.Hooks(c, slog.New(slog.DiscardHandler)) // consume reports an invalid webhookAllow
	c.Targets.Check = awaitingPermission(c.Targets.Check)
	h, err := open(c)
	if err != nil {
		return nil, err
	}
	aws := snsapi.ForConfiguration(h.System, c.Account)
	aws.NoDispatchers = false
	p := &Provider{
		host:    h,
		api:     rest.New(h.System, rest.Deps{SQS: aws, Caller: func(ctx context.Context) string { return requestOf(ctx).caller }}),
		account: reconcile.Account{ID: c.Account, Region: c.AWS.Region, Strict: c.StrictAccount},
		options: reconcile.Options{Retention: c.Retention, CheckTrigger: c.Targets.Check},
	}
	p.client = reconcile.NewClient(p.api)
	return p, nil
}

// request is what the in-process API and the validation of targets know about an event.
type request struct {
	// caller identifies the resource in the audit trail.
	caller            string
	skipFunctionCheck bool
}

type requestKey struct{}

func requestOf(ctx context.Context) request {
	r, _ := ctx.Value(requestKey{}).(request)
	return r
}

// Handle creates, updates or deletes a resource. The notices name what it has kept although it is no longer declared.
func (p *Provider) Handle(ctx context.Context, e Event) (notices []string, _ error) {
	wanted, err := e.wanted()
	if err != nil {
		return nil, err
	}
	ctx = context.WithValue(ctx, requestKey{}, request{e.StackID + " " + e.LogicalResourceID, wanted.skipFunctionCheck})
	_, ids, _, _ := p.host.System.Shared()
	retry := backoff.Retry{Limit: maxAttempts, Delay: backoff.RateLimit, Jitter: ids.Jitter}
	for range retry.Attempts(ctx) {
		notices, err = p.converge(ctx, e.owner(), wanted)
		// `spillway undeploy --delete-data` deletes the table before the stack.
		if _, gone := errors.AsType[*dynamodb.ResourceNotFoundException](err); gone && e.RequestType == "Delete" {
			return nil, nil
		}
		if exit.CodeOf(err) != exit.Unavailable {
			break
		}
	}
	return notices, err
}

// converge applies the wanted declarations, and releases the owner's other claims.
func (p *Provider) converge(ctx context.Context, who owner, wanted properties) (notices []string, _ error) {
	claims, err := p.loadClaims(ctx, who)
	if err != nil {
		return nil, err
	}
	declared, err := reconcile.ReadInline("Declarations", wanted.declarations, p.account, claims.settings())
	if err != nil {
		return nil, err
	}
	items := declared.Items()
	if err := claims.validateExclusive(ctx, items); err != nil {
		return nil, err
	}
	dropped := claims.dropExcept(items)
	if len(declared) > 0 {
		// The dry run needs the format level, which nothing has set yet in a new stack.
		_, _, clock, _ := p.host.System.Shared()
		if err := bucketowner.InitFormatBeforeClaim(ctx, claims.store, clock, claims.ids); err != nil {
			return nil, err
		}
		triggers, err := p.removableTriggers(ctx, who, dropped)
		if err != nil {
			return nil, err
		}
		declared = declared.WithoutTriggers(triggers)
		options := p.options
		options.CheckChange = claims.validateChange
		if err := declared.DryRun(ctx, claims.store, options, nil); err != nil {
			return nil, err
		}
		if err := declared.ApplyTracked(ctx, p.api, p.host.Logger.With("resource", who), claims); err != nil {
			return nil, err
		}
	}
	return p.release(ctx, claims, dropped, wanted.deleteData)
}

// awaitingPermission wraps the validation of a trigger's target. It repeats the rejected dry run of a function for a while.
func awaitingPermission(check func(context.Context, trigger.Config) error) func(context.Context, trigger.Config) error {
	return func(ctx context.Context, c trigger.Config) error {
		if c.Function == "" && !c.SNS.Lambda {
			return check(ctx, c)
		}
		if requestOf(ctx).skipFunctionCheck {
			return nil
		}
		const pause = 2 * time.Second
		for waited := time.Duration(0); ; waited += pause {
			err := check(ctx, c)
			if !queue.Is(err, queue.KindInvalid) || waited >= permissionDelay {
				return err
			}
			if err := backoff.Sleep(ctx, pause); err != nil {
				return fmt.Errorf("wait for the permission to invoke a function: %w", err)
			}
		}
	}
}
