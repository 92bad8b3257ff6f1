package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// confine keeps a claim by reference from giving a token with prefixes the URL of another topic's object: a URL opens the whole
// object, not only the claimed messages. Such runs are delivered inline. The claim was planned without a bound on its bytes, so
// those that exceed the default of an inline claim are given back.
func (s *Service) confine(ctx context.Context, c *call, all []*fetched) {
	if !c.byReference || topics.ScopeOf(ctx) == "" {
		return
	}
	borrowed := slices.DeleteFunc(slices.Clone(all), func(f *fetched) bool { return !f.borrowed() })
	// The lowest offset goes first, as a subscription ordered by key withholds everything behind a run that is given back.
	slices.SortFunc(borrowed, func(a, b *fetched) int { return cmp.Compare(a.run.Lo, b.run.Lo) })
	room := min(s.MaxInlineBytes, queue.DefaultClaimBytes)
	for i, f := range borrowed {
		if room -= f.run.bytes; room >= 0 || i == 0 {
			f.inline = true
		} else {
			f.err = &queue.Error{Op: "claim", Subject: c.sub.Name, Kind: queue.KindThrottled, Message: "the response has no room for more inline bodies; claim again"}
		}
	}
}

// borrowed reports whether a run lies in a batch that was stored for another topic: it is a dead letter, was redriven, or is
// inherited by a fork.
func (f *fetched) borrowed() bool {
	ref := f.run.loc.Ref
	if ref.Kind != record.RefBatch || ref.Inline {
		return false
	}
	_, deadLetter := batch.Headers(ref.Headers).Get(queue.HeaderDeadSourceID)
	_, redriven := batch.Headers(ref.Headers).Get(queue.HeaderRedriveSourceID)
	return deadLetter || redriven || f.lease.m.Inherits(f.lease.seg.Epoch)
}
