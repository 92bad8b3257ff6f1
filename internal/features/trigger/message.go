package trigger

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// eachMessage yields the messages of a delivery as a trigger with the given scope may see them. One that cannot be decoded
// comes with an error.
func eachMessage(d *logview.Delivery, scope record.Scope, yield func(Message, error)) {
	f := framing.FromDelivery(d)
	framing.HideSource(f, scope)
	framing.EachMessage(f, func(delivered wire.Delivered, err error) {
		m := Message{
			Delivered: delivered, Hops: result.HopsOf(delivered.Headers) + 1, FirstDelivered: d.FirstDelivered,
			ClaimedFrom: d.ClaimedFrom, retainedFrom: d.Ref.VisibleAt(), loc: d.Source,
		}
		if f.Reference != nil && err == nil {
			m.Reference = framing.Reference(f, &delivered)
		}
		yield(m, err)
	})
}

// isolateReferences returns the messages with URLs that show no other message, because a target may read only what it is sent.
// The result shares no changed message with the argument.
func isolateReferences(ctx context.Context, views *logview.Reader, topic *catalog.Map, messages []Message) ([]Message, error) {
	inBatch := func(m Message) bool { return m.Reference != nil && m.loc.Ref.Kind == record.RefBatch }
	if !slices.ContainsFunc(messages, inBatch) {
		return messages, nil
	}
	messages = slices.Clone(messages)
	locator := views.NewLocator(topic)
	for i := range messages {
		m := &messages[i]
		if !inBatch(*m) {
			continue
		}
		run, err := findAgain(ctx, locator, m.ID)
		if err != nil {
			return nil, err
		}
		d, err := views.Presign(ctx, run, true)
		if err != nil {
			return nil, err
		}
		if m.Reference, err = framing.OnlyReference(framing.FromDelivery(d)); err != nil {
			return nil, err
		}
	}
	return messages, nil
}

// findAgain returns the current run of a claimed message. If that has been dropped, the error is temporary: the next claim skips it.
func findAgain(ctx context.Context, locator *logview.Locator, id queue.MessageID) (*logview.Run, error) {
	run, err := locator.Find(ctx, id)
	if err == nil && run == nil {
		err = &queue.Error{Op: "find message", Kind: queue.KindUnavailable, Message: "it was dropped after its claim"}
	}
	return run, err
}
