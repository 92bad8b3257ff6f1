package messagecmd

import (
	"context"
	"sync"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// pauseNotifier tells the user of consume why a subscription delivers nothing, and when it continues.
type pauseNotifier struct {
	env                 *app.Env
	conn                *app.Connection
	topic, subscription string
	// printed is closed when the latest notice is printed.
	printed chan struct{}
	// isBlocked is set if that notice was about the result topic.
	isBlocked bool
}

// notifyOfPauses sets OnPause of each source. The returned function waits for the remaining notices.
func notifyOfPauses(ctx context.Context, env *app.Env, conn *app.Connection, sources []client.Source) (wait func()) {
	var pending sync.WaitGroup
	for i := range sources {
		n := &pauseNotifier{env: env, conn: conn, topic: sources[i].Topic, subscription: sources[i].Subscription}
		sources[i].OnPause = func(paused bool) {
			previous, printed := n.printed, make(chan struct{})
			n.printed = printed
			pending.Go(func() { // OnPause must not block
				defer close(printed)
				if previous != nil {
					<-previous
				}
				n.notify(ctx, paused)
			})
		}
	}
	return pending.Wait
}

func (n *pauseNotifier) notify(ctx context.Context, paused bool) {
	subject := render.Subject(n.topic, n.subscription)
	if !paused {
		if n.isBlocked {
			n.env.Notify("%s delivers again", subject)
		} else {
			n.env.Notify("%s was resumed", subject)
		}
		return
	}
	// A claim reports a blocked result topic as a pause, so only the status tells them apart.
	var sub *client.Subscription
	err := n.conn.WithTimeout(ctx, func(ctx context.Context) (err error) {
		sub, err = n.conn.Client.GetSubscription(ctx, n.topic, n.subscription)
		return err
	})
	n.isBlocked = false
	state := "is paused"
	switch {
	case err != nil || sub.Status == nil:
		state = "is paused, or its result topic accepts no results"
	case sub.Paused || sub.Status.TopicPaused || sub.Status.ResultBlocked == wire.ResultStorageFull:
	case sub.Status.ResultBlocked == wire.ResultTopicFull:
		n.isBlocked, state = true, "delivers nothing while its result topic is at its backlog limit"
	case sub.Status.ResultBlocked != "":
		n.isBlocked, state = true, "delivers nothing while its result topic is "+render.Printable(sub.Status.ResultBlocked)
	}
	if ctx.Err() == nil {
		n.env.Notify("%s %s; see: spillway status %s %s", subject, state, n.topic, n.subscription)
	}
}
