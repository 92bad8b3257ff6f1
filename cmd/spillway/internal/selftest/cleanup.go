package selftest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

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

// uninterrupted calls f with its own time limit, even if ctx is done.
func (p *probe) uninterrupted(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.options.Timeout)
	defer cancel()
	return f(ctx)
}

// create creates a topic and records it for removal, unless the server has rejected the request. It waits for the response
// after an interrupt, because an abandoned request could take effect after the removal.
func (p *probe) create(ctx context.Context, topic string, create, remove func(context.Context) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	err := p.uninterrupted(ctx, create)
	var skip *skipError
	if !errors.As(err, &skip) && !callerDenied(err) && !errors.Is(err, client.ErrTopicExists) {
		p.created = append(p.created, resource{topic: topic, remove: remove})
	}
	return err
}

// removeAll removes the newest topic first, so that a source goes before its destination.
func (p *probe) removeAll(ctx context.Context) {
	for i, r := range slices.Backward(p.created) {
		p.created[i].err = p.uninterrupted(ctx, r.remove)
	}
}

// cleanupResult sets e.left, and returns the result of the removals if there were any.
func (e *endpointRun) cleanupResult(probes []probe) []Result {
	var total int
	var cause error
	for _, p := range probes {
		for _, r := range p.created {
			total++
			if r.err != nil {
				e.left, cause = append(e.left, r.topic), r.err
			}
		}
	}
	if total == 0 {
		return nil
	}
	r := Result{Endpoint: e.Name, Check: "cleanup", Status: Pass, Message: "all temporary topics were removed"}
	if cause != nil {
		r.Status, r.Fix = Fail, "remove each with: spillway topic delete TOPIC"
		r.Message = fmt.Sprintf("could not remove %s: %s", strings.Join(e.left, ", "), doctor.OneLine(cause))
	}
	return []Result{r}
}
