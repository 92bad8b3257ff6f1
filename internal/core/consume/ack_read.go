package consume

import (
	"cmp"
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Read returns the message of a receipt again, for a process to which its job was handed. Unless visibility is 0, it first extends the
// claim. An uploaded or large body comes by reference, with a URL that shows no other message. Errors are as for Renew.
func (s *Service) Read(ctx context.Context, topic, subscription string, receipt queue.Receipt, visibility time.Duration) (Renewed, error) {
	receipts := []queue.Receipt{receipt}
	results, err := singleMessages(receipts, "message")
	if err == nil && visibility != 0 {
		err = applyToValid(results, func([]queue.Receipt) ([]error, error) {
			return s.Extend(ctx, topic, subscription, receipts, visibility)
		})
	}
	if err == nil {
		err = applyToValid(results, func([]queue.Receipt) ([]error, error) {
			read := func(ctx context.Context, rs *receiptSet) (cur *record.Cursor, held []record.OffsetRange, err error) {
				rs.readOnly = true
				if cur, err = s.Cursors.ReadWithRetry(ctx, rs.key()); err != nil || cur == nil {
					return nil, nil, err
				}
				d, err := rs.readMessage(ctx, cur.Claims[rs.claim])
				if d != nil {
					d.Claim = receipt.Claim // and not the one of a cancelled job
					results[0].Delivery, held = d, rs.ranges
				}
				return cur, held, err
			}
			return s.settle(ctx, topic, subscription, receipts, action{alone: read, ifCancelled: appliesAndTells})
		})
	}
	if err != nil {
		return Renewed{}, err
	}
	return results[0], nil
}

// readMessage returns the set's one message, or nil unless its claim is live and the topic still has it.
func (rs *receiptSet) readMessage(ctx context.Context, claim record.Claim) (*logview.Delivery, error) {
	views, id := rs.s.Views, queue.MessageID{Segment: rs.seg.ID, Offset: rs.ranges[0].Lo}
	var expires queue.Millis
	for _, p := range claim.Parts {
		if p.Lo <= id.Offset && id.Offset < p.Hi {
			expires = p.Expires
		}
	}
	if expires <= rs.s.Clock.Millis() {
		return nil, nil //nolint:nilnil // the caller reports the lost claim
	}
	run, err := views.NewLocator(rs.m).Find(ctx, id)
	if run == nil || err != nil {
		return nil, err
	}
	var d *logview.Delivery
	if ref := run.Loc.Ref; !ref.Inline && (ref.Kind == record.RefPayload || ref.Bytes > views.MaxInlineBytes) {
		if d, err = views.Presign(ctx, run, true); err != nil {
			return nil, err
		}
	} else {
		run.Bytes = ref.Bytes
		f := &logview.Fetch{Run: run}
		if err := cmp.Or(views.FetchAll(ctx, []*logview.Fetch{f}, false), f.Err); err != nil {
			return nil, err
		}
		if len(f.Unreadable) > 0 {
			return nil, logview.Damaged(id)
		}
		d = &f.Deliveries[0]
	}
	d.Segment, d.Claim, d.ClaimExpires = id.Segment, claim.ID, expires
	d.Attempt, d.LastAttempt = claim.Attempt, rs.sub.Exhausted(claim.Attempt)
	d.HasOwnJobID = logview.AssignsJobIDs(rs.m.Topic)
	return d, nil
}
