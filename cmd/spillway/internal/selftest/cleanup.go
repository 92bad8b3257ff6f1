package selftest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/pkg/client"
)

// resource is a temporary topic that may exist.
type resource struct {
	topic string
	// remove succeeds if the topic does not exist.
	remove func(context.Context) error
	// err is the result of remove.
	err error
}

// uninterruptedTimeout limits each creation and removal. It equals the limit of API Gateway.
const uninterruptedTimeout = 30 * time.Second

// uninterrupted calls f with its own time limit, even if ctx is done.
func (e *endpointRun) uninterrupted(ctx context.Context, f func(context.Context) error) error {
	if e.unresponsive.Load() {
		return errUnresponsive
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(e.options.Timeout, uninterruptedTimeout))
	defer cancel()
	return f(ctx)
}

// deleteTopic deletes a topic through the native API. It succeeds if the topic does not exist.
func (e *endpointRun) deleteTopic(ctx context.Context, topic string) error {
	return e.uninterrupted(ctx, func(ctx context.Context) error {
		err := ignoreMissing(e.Client.DeleteTopic(ctx, topic))
		if lacksResponse(err) {
			e.unresponsive.Store(true)
		}
		return err
	})
}

// create creates a topic and records it for removal, unless the server has rejected the request. It waits for the response
// after an interrupt, because an abandoned request could take effect after the removal.
func (p *probe) create(ctx context.Context, topic string, create, remove func(context.Context) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	err := p.uninterrupted(ctx, create)
	rejected := errors.As(err, new(*skipError)) || errors.As(err, new(*diagnosedError)) || callerDenied(err) || errors.Is(err, client.ErrTopicExists)
	if !rejected && !errors.Is(err, errUnresponsive) {
		p.created = append(p.created, resource{topic: topic, remove: remove})
	}
	return err
}

// removeAll removes the newest topic first, so that a source goes before its destination.
func (p *probe) removeAll(ctx context.Context) {
	for i, r := range slices.Backward(p.created) {
		p.created[i].err = p.retry(context.WithoutCancel(ctx), "the removal of "+r.topic, func(int) error { return p.uninterrupted(ctx, r.remove) })
	}
}

// finishCleanup repeats the failed removals at other servers of the same deployment. It sets e.left, and adds the result of
// the removals if there were any.
func (e *endpointRun) finishCleanup(ctx context.Context, runs []*endpointRun) {
	var total int
	var cause error
	for _, p := range e.probes {
		for _, r := range slices.Backward(p.created) {
			total++
			removesIt := func(other *endpointRun) bool { return e.isPeerOf(other) && other.deleteTopic(ctx, r.topic) == nil }
			if r.err != nil && !slices.ContainsFunc(runs, removesIt) {
				e.left, cause = append(e.left, r.topic), r.err
			}
		}
	}
	if total == 0 {
		return
	}
	r := Result{Endpoint: e.Name, Check: "cleanup", Status: Pass, Message: "all temporary topics were removed"}
	if cause != nil {
		r.Status, r.Fix = Fail, "remove each with: spillway topic delete TOPIC"
		r.Message = fmt.Sprintf("could not remove %s: %s", strings.Join(e.left, ", "), doctor.OneLine(cause))
	}
	e.results = append(e.results, r)
}
