package trigger

import (
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/framing"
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
			Delivered: delivered, Hops: hopsOf(&delivered) + 1, FirstDelivered: d.FirstDelivered,
			ClaimedFrom: d.ClaimedFrom, retainedFrom: d.Ref.VisibleAt(), ref: d.Ref,
		}
		if f.Reference != nil && err == nil {
			m.Reference = framing.Reference(f, &delivered)
		}
		yield(m, err)
	})
}

func hopsOf(m *wire.Delivered) int {
	text, ok := m.Headers.Get(queue.HeaderHops)
	if !ok {
		return 0
	}
	n, _ := strconv.Atoi(strings.TrimSpace(text)) // an invalid number counts as 0
	return min(max(n, 0), MaxMaxHops)
}
