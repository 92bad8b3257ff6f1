package named

import (
	"context"
	"slices"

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
	// key is the request's. It is only set in the state of the request's own record.
	key []byte
	// item has the dedup record, which rec is too. Both are zero if there is none.
	item meta.Item
	rec  *record.Dedup
	// waiting has the named messages that locate has found in the index.
	waiting    []delay.Location
	waitingIDs []queue.DelayedID
	// visible says that the record's own message is no longer delayed, or never was.
	visible bool

	// The remaining fields are for job queues (keys.go). others has the further records that the request applies to, and hidden the
	// messages of other keys in this one. visibleElsewhere is visible for the records that name no message.
	others           []*state
	hidden           []queue.DelayedID
	visibleElsewhere bool
}

func newState(m *catalog.Map, name string, item meta.Item) *state {
	rec, _ := item.Record.(*record.Dedup)
	return &state{topic: m, name: name, item: item, rec: rec, visible: rec != nil && rec.Commit.Segment != ""}
}

// read reads the dedup records of a name.
func (s *Service) read(ctx context.Context, m *catalog.Map, name string, key []byte) (*state, error) {
	st, err := s.readRecord(ctx, m, name, hashOf(m, name, key))
	if err != nil {
		return nil, err
	}
	st.key = key
	return st, s.findOthers(ctx, st)
}

func (s *Service) readRecord(ctx context.Context, m *catalog.Map, name, hash string) (*state, error) {
	item, err := s.Meta.Get(ctx, record.DedupKey(m.ID(), hash))
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return nil, err
	}
	return newState(m, name, item), nil
}

// all returns the states of all records that the request applies to, beginning with its own.
func (st *state) all() []*state { return append([]*state{st}, st.others...) }

func (st *state) named() []record.Named {
	if st.rec == nil {
		return nil
	}
	return slices.DeleteFunc(st.rec.Named(), func(n record.Named) bool { return slices.Contains(st.hidden, n.ID) })
}

// allWaiting returns the waiting messages of all records.
func (st *state) allWaiting() (waiting []delay.Location) {
	for _, each := range st.all() {
		waiting = append(waiting, each.waiting...)
	}
	return waiting
}

// hidesOwn reports whether the record's own message has another key.
func (st *state) hidesOwn() bool { return slices.Contains(st.hidden, st.rec.Delayed()) }

// freed returns what remains of the record when its waiting messages are removed.
func (st *state) freed(now queue.Millis) *record.Dedup {
	if len(st.hidden) == 0 {
		return st.rec.Freed(now)
	}
	rest := st.rec
	for _, id := range st.waitingIDs {
		rest = rest.Without(id, now)
	}
	return rest
}

// locateAll calls locate for all records.
func (s *Service) locateAll(ctx context.Context, st *state) error {
	for _, each := range st.all() {
		if err := s.locate(ctx, each); err != nil {
			return err
		}
	}
	return nil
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
			st.waiting, st.waitingIDs = append(st.waiting, loc), append(st.waitingIDs, named.ID)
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
	if !slices.ContainsFunc(st.all(), func(each *state) bool { return len(each.named()) > 0 }) {
		return nil
	}
	current, err := s.read(ctx, st.topic, st.name, st.key)
	if err == nil && !slices.EqualFunc(current.all(), st.all(), func(a, b *state) bool { return a.item.Version == b.item.Version }) {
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
	case st.visibleElsewhere, slices.ContainsFunc(st.all(), func(each *state) bool { return each.visible }):
		err.Kind, err.Code = queue.KindConflict, queue.CodeAlreadyPromoted
		err.Message = "the message with that name is no longer delayed"
	case st.rec == nil && st.topic.Topic.Config.DedupWindow == 0:
		err.Message += ". If it was sent with a dedup_id instead of by replacing, it has no name, because the topic has no dedup_window"
	}
	return err
}
