// Package compacttest checks that a metadata store and an object store hold exactly what is live: everything that is
// reachable from the namespace, and nothing else. The compactor's tests and the simulator use it.
//
// It shares no code with the compactor, and needs the full contents of both stores. It does not check the contents of
// messages.
package compacttest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Findings are the result of an audit, one line each. Lost is what is live but missing, and Leaked is what exists but
// is not live.
type Findings struct {
	Lost, Leaked []string
}

// audit holds the sets of live things.
type audit struct {
	now     queue.Millis
	records []meta.Item
	topics  map[queue.TopicID]bool
	// parents are the topics, deleted or not, from which live topics were forked.
	parents  map[queue.TopicID]bool
	segments map[queue.SegmentID]bool
	subs     map[queue.SubscriptionID]bool
	rounds   map[queue.SubscriptionID]bool
	// bytes are the live objects ("b/…") and payload records ("p/…"). references are the live object references: such a
	// name, followed by the reference's ID.
	bytes, references map[string]bool
	exists            map[string]bool
}

func storageName(object string, inline bool) string {
	if inline {
		return "p/" + object
	}
	return "b/" + object
}

// Audit checks all records and all object keys of a system at rest, in which no work is due at now and no process is
// running. Records that the store deletes by itself are not leaks.
func Audit(records []meta.Item, objects []string, now queue.Millis) Findings {
	a := &audit{
		now: now, records: records, topics: make(map[queue.TopicID]bool), segments: make(map[queue.SegmentID]bool),
		subs: make(map[queue.SubscriptionID]bool), bytes: make(map[string]bool), references: make(map[string]bool),
		exists: make(map[string]bool), rounds: make(map[queue.SubscriptionID]bool),
	}
	a.markReachable()
	for id, live := range a.topics {
		for _, o := range objects {
			if live && strings.HasPrefix(o, blob.PrefixFiles+string(id)+"/") {
				a.bytes[storageName(o, false)] = true
			}
		}
	}
	var f Findings
	for _, o := range objects {
		a.exists[storageName(o, false)] = true
		if !a.bytes[storageName(o, false)] {
			f.Leaked = append(f.Leaked, "object "+o)
		}
	}
	for _, item := range records {
		if p, ok := item.Record.(*record.Payload); ok {
			a.exists[storageName(p.ID, true)] = true
		}
	}
	for _, item := range records {
		if !a.live(item.Record) {
			f.Leaked = append(f.Leaked, fmt.Sprintf("%s %s: %+v", item.Record.Kind(), item.Record.Key(), item.Record))
		}
	}
	for o := range a.bytes {
		if !a.exists[o] {
			f.Lost = append(f.Lost, o)
		}
	}
	for o := range a.references {
		if !slices.ContainsFunc(records, func(i meta.Item) bool {
			h, ok := i.Record.(*record.ObjectReference)
			return ok && storageName(h.Object, h.Inline)+" "+h.ID == o
		}) {
			f.Lost = append(f.Lost, "hold "+o)
		}
	}
	slices.Sort(f.Lost)
	return f
}

// markReachable marks everything that is reachable from the topic names.
func (a *audit) markReachable() {
	for _, item := range a.records {
		if n, ok := item.Record.(*record.Name); ok {
			a.topics[n.Topic] = true
		}
	}
	a.parents = make(map[queue.TopicID]bool)
	for _, item := range a.records {
		if f, ok := item.Record.(*record.Fork); ok && a.topics[f.Topic] {
			a.parents[f.Parent] = true
		}
	}
	for _, item := range a.records {
		switch r := item.Record.(type) {
		case *record.Segment:
			a.segments[r.ID] = a.segmentsLive(r.Topic)
		case *record.ArchivedSegment:
			a.segments[r.ID] = a.segmentsLive(r.Topic)
		case *record.Subscription:
			a.subs[r.ID], a.rounds[r.Round.ID] = a.topics[r.Topic], a.topics[r.Topic]
		case *record.Delayed:
			if a.topics[r.Topic] {
				a.markRefs(r.Ref)
			}
		}
	}
	for _, item := range a.records {
		switch r := item.Record.(type) {
		case *record.Head:
			if a.segments[r.Segment] {
				a.markRefs(r.Tail...)
			}
		case *record.RefPage:
			if a.segments[r.Segment] {
				a.markRefs(r.Refs...)
			}
		}
	}
}

func (a *audit) markRefs(refs ...record.Ref) {
	for i := range refs {
		r := &refs[i]
		if gone := r.GoneAt(); r.Dropped() || gone != 0 && gone <= a.now {
			continue // nobody reads it
		}
		a.bytes[storageName(r.Object, r.Inline)] = true
		if r.Reference != (record.RefID{}) {
			a.references[storageName(r.Object, r.Inline)+" "+r.Reference.String()] = true
		}
	}
}

func (a *audit) live(r meta.Record) bool {
	if e, ok := r.(meta.Expiring); ok && e.ExpiresAt() != 0 {
		return true // the store deletes it by itself
	}
	switch r := r.(type) {
	case *record.Topic:
		return a.topics[r.ID] && r.State != record.TopicDeleting || a.parents[r.ID]
	case *record.Fork:
		return a.segmentsLive(r.Topic)
	case *record.Segment:
		return a.segmentsLive(r.Topic)
	case *record.ArchivedSegment:
		return a.segmentsLive(r.Topic)
	case *record.Archive:
		return a.segmentsLive(r.Topic)
	case *record.CleanerCheckpoint:
		return a.topics[r.Topic]
	case *record.ReaderGroup:
		return a.topics[r.Topic]
	case *record.ReaderMember:
		return a.topics[r.Topic]
	case *record.RetentionWork:
		return a.topics[r.Topic]
	case *record.Schedule:
		return a.topics[r.Topic]
	case *record.Occurrence:
		return a.topics[r.Topic] || r.At == 0 || r.At > a.now // it is deleted when it is due
	case *record.Retained:
		return a.topics[r.Topic]
	case *record.FilesCheckpoint:
		return a.topics[r.Topic]
	case *record.Subscription:
		return a.topics[r.Topic]
	case *record.Delayed:
		return a.topics[r.Topic]
	case *record.Redirect:
		return a.topics[r.Topic]
	case *record.Head:
		return a.segments[r.Segment]
	case *record.RefPage:
		return a.segments[r.Segment]
	case *record.Cursor:
		return a.segments[r.Segment] && a.subs[r.Subscription]
	case *record.JobCounter:
		return a.rounds[r.Round]
	case *record.GroupPosition:
		return a.segments[r.Segment]
	case *record.GroupMembers:
		return a.segments[r.Segment]
	case *record.Payload:
		return a.bytes[storageName(r.ID, true)]
	case *record.ObjectReference:
		return a.references[storageName(r.Object, r.Inline)+" "+r.ID]
	case *record.ObjectRelease:
		return a.exists[storageName(r.Run.Object, r.Run.Inline)]
	case *record.Lease:
		seg, isSegment := strings.CutPrefix(r.Name, "compact/")
		return !isSegment || a.segments[queue.SegmentID(seg)]
	case *record.Work:
		return r.Due > a.now
	case *record.Removal:
		return r.HeldByForks && a.parents[r.Topic]
	case *record.Garbage:
		return false
	}
	return true // names and progress records
}

// segmentsLive reports whether a topic's segments are live.
func (a *audit) segmentsLive(id queue.TopicID) bool { return a.topics[id] || a.parents[id] }
