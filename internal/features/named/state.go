package named

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// state is what one attempt has read about a name.
type state struct {
	topic *catalog.Map
	name  string
	// item has the dedup record, which rec is too. Both are zero if there is none.
	item meta.Item
	rec  *record.Dedup
	// waiting has the named messages that locate has found in the index.
	waiting []delay.Location
	// visible says that the record's own message is no longer delayed, or never was.
	visible bool
}

func newState(m *catalog.Map, name string, item meta.Item) *state {
	rec, _ := item.Record.(*record.Dedup)
	return &state{topic: m, name: name, item: item, rec: rec, visible: rec != nil && rec.Commit.Segment != ""}
}

// read reads the dedup record of a name.
func (s *Service) read(ctx context.Context, m *catalog.Map, name string) (*state, error) {
	item, err := s.Meta.Get(ctx, record.DedupKey(m.ID(), hashOf(name)))
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return nil, err
	}
	return newState(m, name, item), nil
}

func (st *state) named() []record.Named {
	if st.rec == nil {
		return nil
	}
	return st.rec.Named()
}

// locate finds the waiting messages. Afterwards no message that the record names can still arrive in the index.
func (s *Service) locate(ctx context.Context, st *state) error {
	for _, named := range st.named() {
		loc, err := s.Delay.Locate(ctx, st.topic, named.ID)
		if delay.IsGone(err) && named.ID == st.rec.Delayed() && st.rec.Commit.KeepsOutcomeAt(s.Clock.Millis()) {
			// The send may not have written its entry yet.
			stored, resultErr := s.Produce.ResultOf(ctx, st.topic, st.rec)
			if resultErr != nil {
				return notStored(resultErr)
			}
			if stored == nil {
				continue
			}
			loc, err = s.Delay.Locate(ctx, st.topic, named.ID)
		}
		switch {
		case delay.IsGone(err):
			st.noteGone(named.ID, err, s.Clock.Millis())
		case err != nil:
			return err
		default:
			st.waiting = append(st.waiting, loc)
		}
	}
	return nil
}

// notStored keeps the unknown outcome of a preparatory write from being taken for that of the request.
func notStored(err error) error {
	if !queue.Is(err, queue.KindOutcomeUnknown) {
		return err
	}
	return &queue.Error{Op: "find named message", Kind: queue.KindUnavailable, Message: "the store did not respond; nothing was changed", Err: err}
}

// noteGone records why a named message is not in the index. Clients take "not found" to mean that it is never delivered, so
// a message counts as promoted if it is due by any process's clock.
func (st *state) noteGone(id queue.DelayedID, err error, now queue.Millis) {
	if id == st.rec.Delayed() {
		st.visible = queue.CodeOf(err) == queue.CodeAlreadyPromoted || id.Visible <= now.Add(delay.ClockSlack)
	}
}

// confirmUnchanged returns meta.ErrStale if the named messages may be gone only because they have just been replaced.
func (s *Service) confirmUnchanged(ctx context.Context, st *state) error {
	if len(st.named()) == 0 {
		return nil
	}
	current, err := s.read(ctx, st.topic, st.name)
	if err == nil && current.item.Version != st.item.Version {
		return meta.ErrStale
	}
	return err
}

// errNotWaiting returns the error for a name without a waiting message.
func (st *state) errNotWaiting() error {
	err := &queue.Error{
		Op: "find named message", Subject: st.topic.Name, Kind: queue.KindNotFound, Code: queue.CodeDelayedNotFound,
		Message: "no delayed message has that name; it may have been cancelled, have expired, or have become due some time ago",
	}
	switch {
	case st.visible:
		err.Kind, err.Code = queue.KindConflict, queue.CodeAlreadyPromoted
		err.Message = "the message with that name is no longer delayed"
	case st.rec == nil && st.topic.Topic.Config.DedupWindow == 0:
		err.Message += ". If it was sent with a dedup_id instead of by replacing, it has no name, because the topic has no dedup_window"
	}
	return err
}
