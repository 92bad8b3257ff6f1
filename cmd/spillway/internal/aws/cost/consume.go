package cost

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// drain makes each group claim and ack while at least atLeast messages are ready for it.
func (v *simulation) drain(ctx context.Context, atLeast int) error {
	for len(v.later) > 0 && !v.later[0].at.After(v.now) {
		for g := range v.ready {
			v.ready[g] += v.later[0].n
		}
		v.later = v.later[1:]
	}
	for g := range v.ready {
		for v.ready[g] >= atLeast {
			n, err := v.receive(ctx, g)
			if err != nil {
				return err
			}
			if n == 0 {
				return fmt.Errorf("claim returned no messages, although %d remain", v.ready[g])
			}
			v.ready[g] -= n
		}
	}
	return nil
}

// receive claims once for group g, and acknowledges the messages now or with its next claim.
func (v *simulation) receive(ctx context.Context, g int) (int, error) {
	if v.API == SQS {
		return v.receiveSQS(ctx)
	}
	req := consume.ClaimRequest{
		Topic: topicName, Subscription: groupName(g), MaxMessages: v.claimMessages(), ByReference: v.byReference(),
		Ack: v.unacked[g], Visibility: queue.MaxVisibilityTimeout,
	}
	got, err := v.consume.Consume.Claim(ctx, req)
	if err = errors.Join(append(got.Acked, err)...); err != nil {
		return 0, fmt.Errorf("claim: %w", err)
	}
	n := v.consume.countDeliveries(got.Deliveries)
	v.unacked[g] = nil
	for i := range got.Deliveries {
		d := &got.Deliveries[i]
		v.unacked[g] = append(v.unacked[g], queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
	}
	v.consume.countCall(callOverhead+len(req.Ack)*perMessage, callOverhead+n*(v.inlineBytes()+perMessage))
	if n > 0 {
		v.onClaim(g)
	}
	if v.PiggybackAcks && len(v.unacked[g]) <= queue.MaxClaimReceipts {
		return n, nil
	}
	return n, v.ack(ctx, g)
}

// ack acknowledges the receipts of group g in a separate request.
func (v *simulation) ack(ctx context.Context, g int) error {
	receipts := v.unacked[g]
	if len(receipts) == 0 {
		return nil
	}
	v.unacked[g] = nil
	v.consume.countCall(callOverhead+len(receipts)*perMessage, callOverhead)
	for len(receipts) > 0 {
		n := len(receipts)
		if v.Server { // the engine would acknowledge several claims in parallel, which makes the scheduler's order random
			n = 1
			for n < len(receipts) && receipts[n].Segment == receipts[0].Segment && receipts[n].Claim == receipts[0].Claim {
				n++
			}
		}
		lost, err := v.consume.Consume.Ack(ctx, topicName, groupName(g), receipts[:n])
		if err = errors.Join(append(lost, err)...); err != nil {
			return fmt.Errorf("ack: %w", err)
		}
		receipts = receipts[n:]
	}
	return nil
}
