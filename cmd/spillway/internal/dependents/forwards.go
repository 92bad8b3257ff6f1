package dependents

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/client"
)

const (
	// scanConcurrency limits the concurrent requests of a search for forwards.
	scanConcurrency = 16

	forwardsWait   = "these subscriptions forward to it, and their messages wait until "
	queueLost      = "these SNS subscriptions can no longer deliver to it, and drop or dead-letter those messages"
	newDestination = "they get another destination (spillway trigger add --forward)"
)

// AfterUnlink describes the forwards whose destination is a deleted link.
func AfterUnlink(ctx context.Context, c *client.Client, link string, timeout time.Duration) []string {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	d := &List{topic: link}
	forwards := d.forwardsTo(ctx, c, link)
	return d.describe(consequence{forwards, forwardsWait + "it is set again or " + newDestination}, consequence{d.subscribed, queueLost})
}

// forwardsTo returns the subscriptions, as TOPIC/SUBSCRIPTION, whose triggers forward to one of the names. It also
// sets d.subscribed.
func (d *List) forwardsTo(ctx context.Context, c *client.Client, names ...string) (found []string) {
	var mu sync.Mutex // guards found and d
	var g errgroup.Group
	g.SetLimit(scanConcurrency)
	topics := namesIn(d, c.ListTopics(ctx, ""), func(t *client.TopicEntry) string { return nameIf(t.Link == nil, t.Name) })
	for _, topic := range named(topics) {
		g.Go(func() error {
			for t, err := range c.ListTriggers(ctx, topic) {
				mu.Lock()
				d.recordError(err)
				if err == nil && t.Forward != nil && slices.Contains(names, t.Forward.Topic) {
					found = append(found, topic+"/"+t.Subscription)
				}
				if err == nil && t.SNS != nil && (slices.Contains(names, t.SNS.Endpoint) || slices.Contains(names, t.SNS.DeadLetterQueue)) {
					d.subscribed = append(d.subscribed, topic+"/"+t.Subscription)
				}
				mu.Unlock()
			}
			return nil
		})
	}
	d.recordError(g.Wait())
	slices.Sort(found)
	slices.Sort(d.subscribed)
	return found
}
