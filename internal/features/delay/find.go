package delay

import (
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Location is the current position of a delayed message.
type Location struct {
	entry   *record.Delayed
	version meta.Version
	// index is the message's index in the entry.
	index uint32
}

func (l Location) ref() record.Ref { return refOf(l.entry, int(l.index), 1) }

// Bytes returns the length of the message's body.
func (l Location) Bytes() int64 { return l.ref().Bytes }

// Expired reports whether the message has passed its time to live, so that it will not be promoted.
func (l Location) Expired(now queue.Millis) bool { return l.entry.Ref.Expired(now) }

// Place returns the message's position in the delayed index. After an edit it is not a valid id.
func (l Location) Place() queue.DelayedID {
	return queue.DelayedID{Visible: l.entry.Visible, Entry: l.entry.ID, Index: l.index}
}

// Sighting says where to look for the message with an id: at the id itself, or at the Place of an earlier Locate.
type Sighting struct{ ID, Place queue.DelayedID }

// StillDelayed returns the messages that are in that place, and have neither expired nor been purged. It reads their entries
// together. Only Locate can tell what has become of the others.
func (s *Service) StillDelayed(ctx context.Context, m *catalog.Map, messages []Sighting) (map[Sighting]bool, error) {
	delayed, now := make(map[Sighting]bool, len(messages)), s.Clock.Millis()
	// An entry's shard depends on how many the topic had at its send, as in record.FetchDelayed.
	for shards := 1; shards <= queue.DelayShards && len(messages) > 0; shards *= 2 {
		keys := make([]meta.Key, len(messages))
		for i, msg := range messages {
			keys[i] = record.DelayedKey(m.ID(), record.DelayShard(msg.Place.Entry, shards), msg.Place.Visible, msg.Place.Entry)
		}
		items, err := meta.GetDistinct(ctx, s.Meta, keys)
		if err != nil {
			return nil, err
		}
		var missing []Sighting
		for i, msg := range messages {
			entry, found := items[keys[i]].Record.(*record.Delayed)
			if !found {
				missing = append(missing, msg)
				continue
			}
			delayed[msg] = (entry.Home == nil) == (msg.ID == msg.Place) && int(msg.Place.Index) < len(entry.Slots) &&
				!isRemoved(entry, msg.Place.Index) && !m.Topic.Purged(entry) && !entry.Ref.Expired(now)
		}
		messages = missing
	}
	return delayed, nil
}

// Locate finds a message by its home id. It reads the entry that the id names and, if the message is no longer there,
// follows the redirect. In this order no message is missed, because the transaction that takes a message out of its
// first entry also writes the redirect. If the redirect leads nowhere, another edit, a promotion or a cancellation has
// just intervened, and the redirect is read again.
//
// Errors: Conflict with CodeAlreadyPromoted; NotFound with CodeDelayedNotFound; those of the store.
func (s *Service) Locate(ctx context.Context, m *catalog.Map, id queue.DelayedID) (Location, error) {
	first, version, err := s.fetch(ctx, m, id.Visible, id.Entry)
	switch {
	case err != nil:
		return Location{}, err
	case first == nil:
	case first.Home != nil, int(id.Index) >= len(first.Slots):
		// The new position of an edited message is not a valid id, and neither is an index past the end.
		return Location{}, errUnknownID(id)
	case m.Topic.Purged(first):
		return Location{first, version, id.Index}, errPurgedID(id)
	case !isRemoved(first, id.Index):
		return Location{first, version, id.Index}, nil
	}
	for range maxAttempts {
		f, _, err := meta.Fetch[*record.Redirect](ctx, s.Meta, record.RedirectKey(m.ID(), id))
		switch {
		case queue.Is(err, queue.KindNotFound):
			if id.Visible <= s.Clock.Millis() {
				return Location{}, errAlreadyPromoted(id)
			}
			return Location{}, errUnknownID(id)
		case err != nil:
			return Location{}, err
		case f.Entry == "":
			return Location{}, errAlreadyPromoted(id)
		}
		moved, version, err := s.fetch(ctx, m, f.Visible, f.Entry)
		if err != nil {
			return Location{}, err
		}
		if moved != nil && m.Topic.Purged(moved) {
			return Location{moved, version, 0}, errPurgedID(id)
		}
		if moved != nil && !isRemoved(moved, 0) { // otherwise it has just been moved again
			return Location{moved, version, 0}, nil
		}
	}
	return Location{}, errContention("find delayed message", id.String(), nil)
}

// fetch reads an entry. It returns nil if there is none.
func (s *Service) fetch(ctx context.Context, m *catalog.Map, visible queue.Millis, id queue.EntryID) (*record.Delayed, meta.Version, error) {
	d, version, err := record.FetchDelayed(ctx, s.Meta, m.ID(), visible, id)
	if queue.Is(err, queue.KindNotFound) {
		return nil, 0, nil
	}
	return d, version, err
}

func isRemoved(d *record.Delayed, i uint32) bool {
	_, found := slices.BinarySearch(d.Removed, i)
	return found
}

func errAlreadyPromoted(id queue.DelayedID) error {
	return &queue.Error{
		Op: "find delayed message", Subject: id.String(), Kind: queue.KindConflict, Code: queue.CodeAlreadyPromoted,
		Message: "the message is no longer delayed: it was promoted, or it was cancelled or had expired before",
	}
}

// ErrPurged is the cause of Locate's error for a message whose entry a purge has invalidated, until that is removed. The Location is
// then set too.
var ErrPurged = errors.New("purged")

func errPurgedID(id queue.DelayedID) error {
	err := errUnknownID(id)
	err.Err = ErrPurged
	return err
}

func errUnknownID(id queue.DelayedID) *queue.Error {
	return &queue.Error{
		Op: "find delayed message", Subject: id.String(), Kind: queue.KindNotFound, Code: queue.CodeDelayedNotFound,
		Message: "no delayed message has that id, or it was cancelled or has expired",
	}
}
