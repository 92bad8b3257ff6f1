package sim

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// nameOp makes, deletes, finds or lists a topic that nothing else uses.
func (l *workload) nameOp() bool {
	rng := l.w.rng
	// Names come and go, so that no history of one becomes long.
	name := fmt.Sprintf("n%d.%d", l.w.opCount/400, rng.IntN(2))
	call := history.Name{Span: history.Span{Client: rng.IntN(16)}, Name: name, Kind: history.NameKind(rng.IntN(4))}
	config := topics.Config{MinSegments: 1 + rng.IntN(2)}
	call.Config = fmt.Sprint(config.MinSegments)
	missing := []queue.Code{queue.CodeTopicExists, queue.CodeTopicNotFound}
	return l.named(l.instance(), call, "name "+name, &missing, func(ctx context.Context, t *topics.Service) (string, error) {
		var status topics.Status
		var err error
		switch call.Kind {
		case history.Create:
			status, _, err = t.Create(ctx, name, config)
		case history.Delete:
			err = t.Delete(ctx, name)
		case history.Get:
			status, err = t.Status(ctx, name)
		case history.List:
			var page []*record.Name
			if page, _, err = t.List(ctx, name, "", 1); err == nil && len(page) > 0 {
				return string(page[0].Topic), nil
			}
		}
		if status.Map == nil {
			return "", err
		}
		return string(status.ID()), err
	})
}

// named makes a call about a name and records the id that it answers. missing are the codes that say what the name's model
// knows.
func (l *workload) named(
	inst *instance, call history.Name, what string, missing *[]queue.Code, do func(context.Context, *topics.Service) (string, error),
) bool {
	recorded := l.w.rec.rec.Name(call)
	id := ""
	l.w.begin(inst, fmt.Sprintf("%s %d", what, call.Kind), func(ctx context.Context) (err error) {
		id, err = do(ctx, inst.system.Topics)
		return err
	}, func(o *op) {
		if !o.killed {
			recorded.End(func(op *history.Name) { op.Answer, op.ID = history.AnswerOf(o.err, *missing...), id })
		}
	})
	return true
}

// subscriptionName makes, deletes, finds or lists a subscription that nothing else uses, or makes or deletes its topic.
func (l *workload) subscriptionName() bool {
	rng := l.w.rng
	topic := fmt.Sprintf("st%d", l.w.opCount/300)
	call := history.Name{Span: history.Span{Client: rng.IntN(16)}, Name: topic + "/s", Kind: history.NameKind(rng.IntN(4))}
	config := topics.SubscriptionConfig{MaxInFlight: 1 + rng.IntN(2)}
	call.Config = fmt.Sprint(config.MaxInFlight)
	inst := l.instance()
	switch rng.IntN(16) {
	case 0:
		call.Kind = history.Clear
	case 1, 2, 3:
		l.w.begin(inst, "create-topic "+topic, func(ctx context.Context) error {
			_, _, err := inst.system.Topics.Create(ctx, topic, topics.Config{})
			return err
		}, nil)
		return true
	}
	missing := []queue.Code{queue.CodeSubscriptionNotFound, queue.CodeTopicNotFound}
	return l.named(inst, call, "name-subscription "+topic+"/s", &missing, func(ctx context.Context, t *topics.Service) (string, error) {
		var sub *record.Subscription
		var err error
		switch call.Kind {
		case history.Create:
			missing = []queue.Code{queue.CodeSubscriptionExists}
			sub, _, err = t.CreateSubscription(ctx, topic, "s", config, topics.Start{})
		case history.Delete:
			err = t.DeleteSubscription(ctx, topic, "s")
		case history.Get:
			sub, err = t.Subscription(ctx, topic, "s")
		case history.List:
			var page []*record.Subscription
			page, _, err = t.ListSubscriptions(ctx, topic, "", 1)
			if queue.CodeOf(err) == queue.CodeTopicNotFound {
				err = nil // nothing is listed where there is no topic
			}
			if len(page) > 0 {
				sub = page[0]
			}
		case history.Clear:
			err = t.Delete(ctx, topic)
		}
		if sub == nil {
			return "", err
		}
		return string(sub.ID), err
	})
}
