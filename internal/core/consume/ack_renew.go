package consume

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Renewed is the result of Renew for one receipt.
type Renewed struct {
	// Delivery is the message, by reference. It is nil after an error, and if the body is in the metadata store.
	Delivery *logview.Delivery
	Err      error
}

// Renew issues a new URL for the body of each receipt's message. Unless visibility is 0, it first extends the claims as
// Extend does. Otherwise it leaves the cursors unchanged, at the cost of one read per claim. It also reads each segment's head.
//
// A receipt fails with Invalid unless it names one message, with CodeClaimLost unless its claim is live and the topic still has
// the message, and with Corrupt if the body is missing or damaged. The errors of the whole request are those of Ack, but the
// limit is queue.MaxReferences receipts.
func (s *Service) Renew(ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration) ([]Renewed, error) {
	if n := len(receipts); n < 1 || n > queue.MaxReferences {
		return nil, queue.Invalid("receipts", queue.MaxReferences, "must be 1 to %d with references, not %d", queue.MaxReferences, n)
	}
	results := make([]Renewed, len(receipts))
	var single []queue.Receipt
	var positions []int
	for i, r := range receipts {
		if r.Hi != r.Lo+1 {
			results[i].Err = queue.Invalid("receipts", nil, "must each name one message, because references is set")
			continue
		}
		single, positions = append(single, r), append(positions, i)
	}
	if len(single) == 0 {
		return results, nil
	}
	errs, err := s.confirmClaims(ctx, topic, subscription, single, visibility)
	if err != nil {
		return nil, err
	}
	m, sub, err := s.Views.OpenSubscription(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	if m, _, err = m.ViewFor(ctx, sub); err != nil {
		return nil, err
	}

	r := renewal{s: s, m: m, views: make(map[queue.SegmentID]*logview.View)}
	runs := make([]*logview.Run, len(receipts))
	for n, i := range positions {
		if results[i].Err = errs[n]; errs[n] == nil {
			runs[i], results[i].Err = r.locate(ctx, &receipts[i])
		}
	}
	parallel.For(len(runs), func(i int) {
		if run := runs[i]; run != nil && !run.Loc.Ref.Inline {
			results[i].Delivery, results[i].Err = s.Views.Presign(ctx, run)
		}
	})
	return results, nil
}

// confirmClaims returns an error for each receipt whose claim is not live. An extension revives a claim that has expired, unless
// another claim has taken the message.
func (s *Service) confirmClaims(ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration) ([]error, error) {
	if visibility != 0 {
		return s.Extend(ctx, topic, subscription, receipts, visibility)
	}
	expiries, errs, err := s.readExpiries(ctx, topic, subscription, receipts)
	now := s.Clock.Millis()
	for i := range errs {
		if errs[i] == nil && expiries[i] <= now {
			errs[i] = claimLost(&receipts[i])
		}
	}
	return errs, err
}

// renewal finds the current refs of one request's messages. It is not safe for concurrent use.
type renewal struct {
	s     *Service
	m     *catalog.Map
	views map[queue.SegmentID]*logview.View
}

// locate returns the run of a receipt's message.
//
// A claim does not keep its message from being dropped, and may be extended for hours. So only the current head and page show
// that the ref's object will outlast a new URL.
func (r *renewal) locate(ctx context.Context, receipt *queue.Receipt) (*logview.Run, error) {
	v, err := r.view(ctx, receipt)
	if err != nil {
		return nil, err
	}
	loc, ok, _, err := v.Locate(ctx, receipt.Lo)
	switch {
	case err != nil:
		return nil, err
	case ok && loc.Lost():
		return nil, logview.Damaged(queue.MessageID{Segment: receipt.Segment, Offset: receipt.Lo})
	case !ok || loc.Ref.Dropped():
		return nil, claimLost(receipt)
	}
	run := &logview.Run{Segment: v.ID, Loc: loc, OffsetRange: record.OffsetRange{Lo: receipt.Lo, Hi: receipt.Hi}}
	if loc.Ref.Inline || !loc.Ref.PartlyExpired(v.Now) {
		return run, nil
	}
	// The compactor leaves an empty, expired record in place of a message that it erases from a batch.
	entries, err := v.IndexEntries(ctx, loc, run.OffsetRange)
	erased := func(e logview.IndexEntry) bool { return e.Bytes == 0 && e.Expires != 0 && e.Expires <= v.Now }
	if err != nil || slices.ContainsFunc(entries, erased) {
		return nil, cmp.Or(err, claimLost(receipt))
	}
	return run, nil
}

// view returns the view of a receipt's segment, with its head.
func (r *renewal) view(ctx context.Context, receipt *queue.Receipt) (*logview.View, error) {
	v := r.views[receipt.Segment]
	if v == nil {
		seg, err := r.s.Views.FindSegment(ctx, r.m, receipt.Segment)
		if seg == nil {
			return nil, cmp.Or(err, claimLost(receipt))
		}
		v = r.s.Views.NewView(r.m, seg, r.s.Clock.Millis())
		r.views[seg.ID] = v
	}
	return v, v.LoadHead(ctx)
}
