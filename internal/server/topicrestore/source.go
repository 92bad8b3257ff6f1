package topicrestore

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// cacheBytes holds the batches of one step.
	cacheBytes = 4 * packBytes
	// recordsPerQuery is small, because a page or a delayed entry can be large.
	recordsPerQuery = 64
	// maxSuggestions bounds the names in the error for a topic that the copy lacks.
	maxSuggestions = 20
)

// source is the topic as it is in the copy.
type source struct {
	*catalog.Map
	// at is the time of the copy, and the clock of system.
	at     queue.Millis
	system *system.System
	// meta shows the members of cursor groups with ordinary cursors.
	meta    meta.Store
	objects Objects
	log     *segment.Log
	// segments includes the archived and inherited ones. heads has their visible heads, in the same order.
	segments  []*record.Segment
	heads     []*record.Head
	schedules []*record.Schedule
	// fingerprint identifies the topic and its state, so that a restore is never continued from another copy.
	fingerprint string
}

// objectReader is a blob.Store for services that only read.
type objectReader struct {
	blob.Store
	objects Objects
}

// Get implements blob.Store.
func (o objectReader) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	return o.objects.Get(ctx, key, span, dst)
}

// Open implements blob.Store.
func (o objectReader) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	return o.objects.Open(ctx, key, span)
}

func openSource(ctx context.Context, from Source, live meta.Store, name string, at queue.Millis) (_ *source, err error) {
	s := &source{at: at, objects: from.Objects}
	// Opening a topic can request background work, which the overlay keeps in memory.
	records, objects, ids := overlaymeta.New(from.Records), objectReader{objects: from.Objects}, queue.NewIDs(nil)
	clock := func() time.Time { return s.at.Time() }
	s.system = system.New(system.Deps{Meta: records, Blob: objects, IDs: ids, Clock: clock})
	s.meta = cursorgroup.New(records, ids)
	s.log = segment.New(segment.Deps{Meta: records, Blob: objects, IDs: ids, Clock: clock, CacheBytes: cacheBytes})

	s.Map, err = s.system.Catalog.Reload(ctx, name)
	switch {
	case queue.CodeOf(err) == queue.CodeTopicNotFound:
		return nil, s.notFound(ctx, live, name)
	case err != nil:
		return nil, err
	case s.Via != "":
		return nil, queue.Invalid("--topic", nil, "%s was a link to the topic %s; restore that topic, or create the link again", name, s.Name)
	}
	if s.segments, err = s.List(ctx, "", 0, false); err != nil {
		return nil, err
	}
	if s.heads, err = s.system.Catalog.Heads(ctx, s.Map, s.segments); err != nil {
		return nil, err
	}
	for found, err := range meta.Records[*record.Schedule](ctx, s.meta, record.SchedulesAfter(s.ID(), "")) {
		if err != nil {
			return nil, err
		}
		s.schedules = append(s.schedules, found)
	}
	state, last := fmt.Appendf(nil, "%d %d", at, s.Version), s.Topic.Modified
	for _, h := range s.heads {
		state = fmt.Appendf(state, " %s %d %d", h.Segment, h.Start, h.Next)
		last = max(last, h.LastAppend)
	}
	sum := sha256.Sum256(state)
	s.fingerprint = fmt.Sprintf("%s/%x", s.ID(), sum[:8])
	s.at = cmp.Or(at, last)
	return s, nil
}

// notFound returns the error for a topic that the copy lacks. It names the topics that the copy has and the deployment lacks.
func (s *source) notFound(ctx context.Context, live meta.Store, name string) error {
	var names []string
	for n, err := range meta.Records[*record.Name](ctx, s.meta, meta.Range{PK: record.NamespacePK, IncludeDamaged: true}) {
		if err != nil {
			return err
		}
		if !n.IsLink() && n.Name != name {
			names = append(names, n.Name)
		}
	}
	found, err := meta.GetEach(ctx, live, names, record.NameKey)
	if err != nil {
		return err
	}
	var gone []string
	for i := range found {
		if found[i].Record == nil {
			gone = append(gone, names[i])
		}
	}
	message := fmt.Sprintf("there was no topic %s at the time of the copy; choose a time between its creation and its deletion", name)
	if s.at == 0 { // the request has no time that could be changed
		message = fmt.Sprintf("the copy has no topic %s; use a backup that was taken between its creation and its deletion", name)
	}
	if len(gone) > maxSuggestions {
		gone = append(gone[:maxSuggestions], fmt.Sprintf("and %d more", len(gone)-maxSuggestions))
	}
	if len(gone) > 0 {
		message += ". These topics existed then, and do not now: " + strings.Join(gone, ", ")
	}
	return &queue.Error{Op: op, Subject: name, Kind: queue.KindNotFound, Message: message}
}

// placedRef is a ref with its position in a segment.
type placedRef struct {
	record.Ref
	offset queue.Offset
	// rolled is the record.RefPage.Rolled of the ref.
	rolled queue.Millis
	// missing means that the copy has no ref for these offsets, because it holds only a part of a transaction.
	missing bool
}

// refs yields refs that cover exactly the offsets of a visible head, starting at from. The iteration ends after an error.
func (s *source) refs(ctx context.Context, h *record.Head, from queue.Offset) iter.Seq2[placedRef, error] {
	return func(yield func(placedRef, error) bool) {
		next := max(from, h.Start)
		for page, err := range s.pages(ctx, h, next) {
			if err != nil {
				yield(placedRef{}, err)
				return
			}
			for next < min(page.First, h.Next) {
				count := min(page.First, h.Next, next+queue.MaxBatchRecords) - next
				if !yield(placedRef{record.DroppedRef(uint32(count), page.Rolled), next, page.Rolled, true}, nil) {
					return
				}
				next += count
			}
			end := page.First
			for _, ref := range page.Refs {
				first := end
				end += queue.Offset(ref.Count)
				if next >= min(end, h.Next) {
					continue
				}
				count := min(end, h.Next) - next
				ref.Bytes = int64(ref.BytesOfLast(count))
				ref.Cut(uint32(next-first), uint32(count))
				if !yield(placedRef{Ref: ref, offset: next, rolled: page.Rolled}, nil) {
					return
				}
				next += count
			}
		}
	}
}

// pages yields the pages of a head from the one that holds an offset, and then its tail as another page.
func (s *source) pages(ctx context.Context, h *record.Head, from queue.Offset) iter.Seq2[*record.RefPage, error] {
	return func(yield func(*record.RefPage, error) bool) {
		if from < h.TailFirst {
			first, err := s.meta.Query(ctx, record.PageAt(h.Segment, from))
			if err != nil {
				yield(nil, err)
				return
			}
			if len(first.Items) > 0 {
				from, _ = record.PageStart(first.Items[0].Record.Key())
			}
			q := record.PagesFrom(h.Segment, from, recordsPerQuery)
			q.To = record.PageKey(h.Segment, h.TailFirst).SK
			for page, err := range meta.Records[*record.RefPage](ctx, s.meta, q) {
				if !yield(page, err) || err != nil {
					return
				}
			}
		}
		yield(&record.RefPage{First: h.TailFirst, Refs: h.Tail, Rolled: h.LastAppend}, nil)
	}
}

// readable reports whether a ref had messages at the time of the copy. The others must not return when a retention is lifted.
func (s *source) readable(ref *record.Ref) bool {
	config := &s.Topic.Config
	// Compaction by key needs the keys of expired messages, which replace earlier ones.
	return !ref.Dropped() && !config.Retention.Expired(ref, s.at) && (!ref.Expired(s.at) || config.Compaction != "")
}

// delayed yields the entries that have waiting messages, starting after a sort key in a shard. The iteration ends after an error.
func (s *source) delayed(ctx context.Context, shard int, after string) iter.Seq2[*record.Delayed, error] {
	return func(yield func(*record.Delayed, error) bool) {
		for ; shard < max(s.Topic.DelayShards, 1); shard++ {
			q := meta.Range{PK: record.DelayedPK(s.ID(), shard), From: meta.After(after), To: record.DelayedEnd, Limit: recordsPerQuery}
			for entry, err := range meta.Records[*record.Delayed](ctx, s.meta, q) {
				if err != nil {
					yield(nil, err)
					return
				}
				if waiting(entry) > 0 && !s.Topic.Purged(entry) && !yield(entry, nil) {
					return
				}
			}
			after = ""
		}
	}
}

// waiting returns the number of messages that are still in an entry.
func waiting(entry *record.Delayed) uint32 { return entry.Ref.Count - uint32(len(entry.Removed)) }
