package diagnose

import (
	"context"
	"encoding/json"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// readerGroupHistory is what the diagnosis of a reader group stores for later ones, which may run in other processes.
type readerGroupHistory struct {
	Loss Loss `json:"loss,omitzero"`
	// Truncated is the value of readers.Lag.Truncated that Loss accounts for.
	Truncated uint64 `json:"truncated,omitempty"`
	// Expiry is apart from Loss, because dropped_unread does not count expired messages.
	Expiry readerGroupExpiry `json:"expiry,omitzero"`
	// Samples has a few samples of a group that is late or nearly so, newest first.
	Samples []readerGroupSample `json:"samples,omitempty"`
}

func (h readerGroupHistory) storeIn(g *record.ReaderGroup) error {
	encoded, err := json.Marshal(h)
	if err == nil {
		g.Advisory, err = g.Advisory.With(record.GroupHistoryTag, string(encoded))
	}
	return err
}

// updateReaderGroupHistory is like updateHistory.
func (s *Service) updateReaderGroupHistory(ctx context.Context, m *catalog.Map, f *ReaderGroupFacts, h readerGroupHistory) {
	sampleDue := f.isSampleDue(h.Samples)
	if !f.Loss.isDue(h.Loss, f.Now) && !sampleDue && f.Truncated == h.Truncated && !f.expiry.isDue(h.Expiry, f.Now) {
		return
	}
	if f.Truncated < h.Truncated {
		// Either segments have been removed, or m predates a truncation. The next diagnosis would then count that a second time,
		// and so dismiss a real loss.
		if current, err := s.Catalog.Reload(ctx, m.Name); err != nil || current.Version != m.Version {
			return
		}
	}
	h.Loss, h.Truncated, h.Expiry = f.Loss, f.Truncated, f.expiry
	if sampleDue {
		h.Samples = f.withSample(h.Samples)
	}
	_ = s.Readers.UpdateAdvisory(ctx, m, f.Group, func(g *record.ReaderGroup) error {
		if g.Created != f.Created || g.Advisory.Get(record.GroupHistoryTag) != f.Advisory.Get(record.GroupHistoryTag) {
			return nil // another diagnosis or a dismissal came first
		}
		return h.storeIn(g)
	})
}

// DismissGroupProblem ends the problem wire.ProblemGroupDropped for the messages that the group has lost so far.
//
// Errors: Invalid for another code; those of readers.Service.Status.
func (s *Service) DismissGroupProblem(ctx context.Context, topic, group, code string) (dismissed bool, _ error) {
	if code != wire.ProblemGroupDropped {
		return false, queue.Invalid("code", nil, "must be %s; other problems end with their cause", wire.ProblemGroupDropped)
	}
	m, err := s.Catalog.Reload(ctx, topic)
	if err != nil {
		return false, err
	}
	lag, err := s.Readers.Lag(ctx, m, group)
	if err != nil {
		return false, err
	}
	now := s.Readers.Clock.Millis()
	f := ReaderGroupFacts{Lag: lag, Now: now, DefaultMaxLatency: s.DefaultMaxLatency}
	stored := historyOf[readerGroupHistory](lag.Advisory, record.GroupHistoryTag)
	expiry := f.expirySince(stored.Expiry)
	if f.lossSince(stored).recent(now)+expiry.Loss.recent(now) == 0 {
		return false, nil
	}
	expiry.Loss = Loss{At: now}
	err = s.Readers.UpdateAdvisory(ctx, m, group, func(g *record.ReaderGroup) error {
		if g.Created != lag.Created {
			return nil // the loss was deleted with its group
		}
		h := historyOf[readerGroupHistory](g.Advisory, record.GroupHistoryTag)
		h.Loss = Loss{Total: lag.Dropped, Dismissed: lag.Dropped, At: now}
		h.Truncated, h.Expiry = lag.Truncated, expiry
		return h.storeIn(g)
	})
	return err == nil, err
}
