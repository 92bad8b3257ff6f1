package redrive

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// checkRecipients returns an obstacle if the filters of a destination's subscriptions would all skip the message: moving it would
// end the dead letter, and nobody would receive it. A topic without subscriptions is read as a log, and takes every message.
func checkRecipients(ctx context.Context, o *consume.TransferCandidate, to consume.Destination) error {
	recipients := slices.Collect(maps.Keys(to.Topic.Subscriptions))
	if to.Subscription != "" {
		recipients = []string{to.Subscription}
	}
	filterOf := func(name string) queue.HeaderFilter { return to.Topic.Subscriptions[name].Filter.Headers }
	if len(recipients) == 0 || slices.ContainsFunc(recipients, func(name string) bool { return len(filterOf(name)) == 0 }) {
		return nil
	}
	headers, readable, err := o.HeadersAt(ctx, to)
	switch {
	case err != nil:
		return err
	case !readable:
		return &obstacle{queue.CodeCorrupt, "the key and headers of the message cannot be read"}
	case slices.ContainsFunc(recipients, func(name string) bool { return filterOf(name).Match(headers.Get) }):
		return nil
	case len(recipients) == 1:
		return &obstacle{queue.CodeConflict, fmt.Sprintf(
			"the filter of the subscription %q of the topic %q excludes the message; change the filter, or name another topic to move it to",
			recipients[0], to.Topic.Name)}
	}
	return &obstacle{queue.CodeConflict, fmt.Sprintf(
		"the filters of all subscriptions of the topic %q exclude the message; change a filter, or name another topic to move it to", to.Topic.Name)}
}
