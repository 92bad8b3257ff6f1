// Package compacttest tells whether a pair of stores holds exactly what it should: everything that can be
// reached from the namespace, and nothing else. Tests of the compactor and the simulator ask it.
//
// Vocabulary: live is what can be reached; lost is what is live and not there; leaked is what is there and
// not live.
//
// Invariants: it shares no code with the compactor, and needs the whole of both stores.
//
// Non-goals: whether the contents are right.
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

// Findings are what an audit found, each as a line.
type Findings struct {
	Lost, Leaked []string
}

// audit is what is live.
type audit struct {
	now     queue.Millis
	records []meta.Item
	topics  map[queue.TopicID]bool
	// parents are the topics that live ones were forked from, deleted or not.
	parents  map[queue.TopicID]bool
	segments map[queue.SegmentID]bool
	subs     map[queue.SubscriptionID]bool
	// bytes are objects ("b/…") and payload records ("p/…"), holds those with a hold's id.
	bytes, holds map[string]bool
	there        map[string]bool
}

func name(object string, inline bool) string {
	if inline {
		return "p/" + object
	}
	return "b/" + object
}

// Audit looks at all records and the keys of all objects of a system that is at rest: nothing is due any
// more at now, and no process is at work. Records that the store removes by itself are no leak.
func Audit(records []meta.Item, objects []string, now queue.Millis) Findings {
	a := &audit{
		now: now, records: records, topics: make(map[queue.TopicID]bool), segments: make(map[queue.SegmentID]bool),
		subs: make(map[queue.SubscriptionID]bool), bytes: make(map[string]bool), holds: make(map[string]bool), there: make(map[string]bool),
	}
	a.reach()
	for id, there := range a.topics {
		for _, o := range objects {
			if there && strings.HasPrefix(o, blob.PrefixFiles+string(id)+"/") {
				a.bytes[name(o, false)] = true
			}
		}
	}
	var f Findings
	for _, o := range objects {
		a.there[name(o, false)] = true
		if !a.bytes[name(o, false)] {
			f.Leaked = append(f.Leaked, "object "+o)
		}
	}
	for _, item := range records {
		if p, ok := item.Record.(*record.Payload); ok {
			a.there[name(p.ID, true)] = true
		}
	}
	for _, item := range records {
		if !a.live(item.Record) {
			f.Leaked = append(f.Leaked, fmt.Sprintf("%s %s: %+v", item.Record.Kind(), item.Record.Key(), item.Record))
		}
	}
	for o := range a.bytes {
		if !a.there[o] {
			f.Lost = append(f.Lost, o)
		}
	}
	for o := range a.holds {
		if !slices.ContainsFunc(records, func(i meta.Item) bool {
			h, ok := i.Record.(*record.ObjectReference)
			return ok && name(h.Object, h.Inline)+" "+h.ID == o
		}) {
			f.Lost = append(f.Lost, "hold "+o)
		}
	}
	slices.Sort(f.Lost)
	return f
}

// reach goes from the names to the bytes.
func (a *audit) reach() {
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
			a.segments[r.ID] = a.kept(r.Topic)
		case *record.ArchivedSegment:
			a.segments[r.ID] = a.kept(r.Topic)
		case *record.Subscription:
			a.subs[r.ID] = a.topics[r.Topic]
		case *record.Delayed:
			if a.topics[r.Topic] {
				a.refs(r.Ref)
			}
		}
	}
	for _, item := range a.records {
		switch r := item.Record.(type) {
		case *record.Head:
			if a.segments[r.Segment] {
				a.refs(r.Tail...)
			}
		case *record.RefPage:
			if a.segments[r.Segment] {
				a.refs(r.Refs...)
			}
		}
	}
}

func (a *audit) refs(refs ...record.Ref) {
	for i := range refs {
		r := &refs[i]
		if gone := r.GoneAt(); r.Dropped() || gone != 0 && gone <= a.now {
			continue // nobody reads it
		}
		a.bytes[name(r.Object, r.Inline)] = true
		if r.Reference != (record.RefID{}) {
			a.holds[name(r.Object, r.Inline)+" "+r.Reference.String()] = true
		}
	}
}

func (a *audit) live(r meta.Record) bool {
	if e, ok := r.(meta.Expiring); ok && e.ExpiresAt() != 0 {
		return true // the store removes it by itself
	}
	switch r := r.(type) {
	case *record.Topic:
		return a.topics[r.ID] && r.State != record.TopicDeleting || a.parents[r.ID]
	case *record.Fork:
		return a.kept(r.Topic)
	case *record.Segment:
		return a.kept(r.Topic)
	case *record.ArchivedSegment:
		return a.kept(r.Topic)
	case *record.Archive:
		return a.kept(r.Topic)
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
		return a.topics[r.Topic] || r.At == 0 || r.At > a.now // it is removed when it is due
	case *record.Retained:
		return a.topics[r.Topic]
	case *record.FilesCheckpoint:
		return a.topics[r.Topic]
	case *record.Subscription:
		return a.topics[r.Topic]
	case *record.Delayed:
		return a.topics[r.Topic]
	case *record.Forward:
		return a.topics[r.Topic]
	case *record.Head:
		return a.segments[r.Segment]
	case *record.RefPage:
		return a.segments[r.Segment]
	case *record.Cursor:
		return a.segments[r.Segment] && a.subs[r.Subscription]
	case *record.Payload:
		return a.bytes[name(r.ID, true)]
	case *record.ObjectReference:
		return a.holds[name(r.Object, r.Inline)+" "+r.ID]
	case *record.ObjectRelease:
		return a.there[name(r.Run.Object, r.Run.Inline)]
	case *record.Lease:
		seg, of := strings.CutPrefix(r.Name, "compact/")
		return !of || a.segments[queue.SegmentID(seg)]
	case *record.Work:
		return r.Due > a.now
	case *record.Removal:
		return r.HeldByForks && a.parents[r.Topic]
	case *record.Garbage:
		return false
	}
	return true // a name, a progress
}

// kept reports whether a topic's segments are live.
func (a *audit) kept(id queue.TopicID) bool { return a.topics[id] || a.parents[id] }
