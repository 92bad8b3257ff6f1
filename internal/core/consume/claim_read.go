package consume

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the first step of a turn at a cursor, which reads the cursor and the head.
//
// The owner of a busy topic has usually just written both, so its long polls plan from the store's cache. That is as safe as a
// read whose response was slow, because the claim's update is conditional. But cached records cannot show that there is no
// message, so a poll that finds none reads again before it sleeps for long or responds.

// maxCachedAge is the age up to which a long poll uses cached records. The poll's first timed attempt comes after that.
const maxCachedAge = longpoll.FirstPollInterval

// RecordCache is a metadata store that remembers what this process has written and read.
type RecordCache interface {
	// Cached returns a record as the store had it less than maxAge ago, or nil. It makes no store call.
	Cached(key meta.Key, maxAge time.Duration) meta.Record
}

// recent returns the cached record at key, or nil. cache may be nil.
func recent[R meta.Record](cache RecordCache, key meta.Key) (rec R) {
	if cache != nil {
		rec, _ = cache.Cached(key, maxCachedAge).(R)
	}
	return rec
}

// RecentCursor returns a cursor record that this process has written or read a moment ago, or nil. It makes no store call.
func (s *Service) RecentCursor(key meta.Key) *record.Cursor {
	return recent[*record.Cursor](s.RecordCache, key)
}

// NoteRemoteWrite says that another process has written to a topic, so that the records cached until now are outdated.
func (s *Service) NoteRemoteWrite(topic queue.TopicID) { s.cache.remoteWrites.Add(topic, s.Clock()) }

// load is segmentTurn.read, unless the records are cached. It does not modify pr, so calls may run concurrently.
func (pr *progress) load(ctx context.Context, turn *segmentTurn) error {
	cur, head := pr.cachedRecords(turn.seg.ID)
	if head == nil || cur.Next > head.Next {
		return turn.read(ctx, pr.s, pr.m, pr.sub, pr.now)
	}
	turn.first, turn.cached = cur, true
	turn.view = pr.s.Views.NewView(pr.m, turn.seg, pr.now).ForSubscription(pr.sub)
	turn.view.SetHead(head)
	return nil
}

// read reads the first record of the segment's cursor, and the refs at which a claim would start. The cursor comes first,
// because it says whether those refs are in the head or in a page, and because a head that is read later cannot be behind it.
func (turn *segmentTurn) read(ctx context.Context, s *Service, m *catalog.Map, sub *record.Subscription, now queue.Millis) (err error) {
	view := s.Views.NewView(m, turn.seg, now).ForSubscription(sub)
	if turn.first, err = s.readCursor(ctx, record.CursorKey(sub.ID, turn.seg.ID), view); err != nil {
		return err
	}
	turn.view = view
	if turn.first == nil { // the first claim that takes messages creates it, so that an empty poll writes nothing
		err = turn.view.LoadHead(ctx)
		turn.beyondHead = turn.view.IsBeyondHead(sub.Cut[turn.seg.ID])
		return err
	}
	_, _, err = turn.view.RefAt(ctx, max(turn.first.Next, turn.view.Start))
	turn.beyondHead = turn.view.IsBeyondHead(max(turn.first.Next, sub.Cut[turn.seg.ID]))
	if queue.Is(err, queue.KindCorrupt) {
		return nil // a page is missing, which the scan handles
	}
	return err
}

// cachedRecords returns a nil head unless both records can be used.
func (pr *progress) cachedRecords(seg queue.SegmentID) (cur *record.Cursor, head *record.Head) {
	s := pr.s
	if !pr.acceptsCached {
		return nil, nil
	}
	maxAge := maxCachedAge
	if written, ok := s.cache.remoteWrites.Get(pr.m.ID()); ok {
		maxAge = min(maxAge, s.Clock().Sub(written))
	}
	cur, _ = s.RecordCache.Cached(record.CursorKey(pr.sub.ID, seg), maxAge).(*record.Cursor)
	if cur != nil && !cur.InGroup() {
		head, _ = s.RecordCache.Cached(record.HeadKey(seg), maxAge).(*record.Head)
	}
	return cur, head
}

// readCursor reads a cursor's first record. With Deps.SaveRoundTrips, the same store call reads the head for view.
func (s *Service) readCursor(ctx context.Context, key meta.Key, view *logview.View) (*record.Cursor, error) {
	if !s.SaveRoundTrips {
		return s.Cursors.Read(ctx, key)
	}
	items, err := s.Meta.GetAll(ctx, []meta.Key{key, record.HeadKey(view.ID)})
	if err != nil {
		return nil, err
	}
	cur, _ := items[0].Record.(*record.Cursor)
	// The two reads have no order, so a head that is behind the cursor must be read again.
	if head, ok := items[1].Record.(*record.Head); ok && (cur == nil || cur.Next <= head.Next) {
		s.Log.NoteHead(head)
		view.SetHead(head)
	}
	return cur, nil
}
