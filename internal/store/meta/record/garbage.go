package record

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The records by which objects are deleted (docs/internals/decisions/0007). Each message of an object is owned by one ref; these
// records track refs that were dropped.

// Lease is time-bounded ownership of a name. The record outlives its holders, so that its epoch only grows.
type Lease struct {
	Name  string      `json:"name"`
	Owner string      `json:"owner"`
	Epoch queue.Epoch `json:"epoch"`
	// TTL is how long others must wait, from when they first saw this version, before they take the lease.
	TTL time.Duration `json:"ttl"`
	// Free says that the owner has released it.
	Free bool `json:"free,omitempty"`
	// Value is what the owner leaves for the next one.
	Value uint64 `json:"value,omitempty"`
}

// LeaseKey is the key of a lease.
func LeaseKey(name string) meta.Key { return meta.Key{"l/" + name, "lease"} }

// Key implements Record.
func (l *Lease) Key() meta.Key { return LeaseKey(l.Name) }

// Kind implements Record.
func (l *Lease) Kind() meta.Kind { return meta.KindLease }

// WorkPK is the partition of what the compactor has to do, ordered by when it is due.
func WorkPK(shard int) string { return fmt.Sprintf("w/%d", shard) }

// WorkShards is the number of shards of the work index.
const WorkShards = 1

// WorkSK orders work by due time. WorkSK(t, "") is below all that is due at t or later.
func WorkSK(due queue.Millis, id string) string { return fmt.Sprintf("%015d/%s", due, id) }

// Work says that a segment may have pages to compact, from Due on.
type Work struct {
	Due     queue.Millis    `json:"due"`
	Segment queue.SegmentID `json:"segment"`
	// Topic is set if its config says what is done with them (TopicConfig.AffectsCompactor).
	Topic queue.TopicID `json:"topic,omitempty"`
}

// Key implements Record.
func (w *Work) Key() meta.Key { return meta.Key{WorkPK(0), WorkSK(w.Due, string(w.Segment))} }

// Kind implements Record.
func (w *Work) Kind() meta.Kind { return meta.KindWork }

// Garbage lists what refs owned that are no longer reachable, to be released from Due on, a grace period later. It is put in
// the transaction that makes them unreachable.
type Garbage struct {
	Due queue.Millis `json:"due"`
	ID  string       `json:"id"`
	// Pending says that the runs are about to become reachable: the transaction that makes them so deletes the record. A
	// compactor that finds it due clears Pending first, after which that transaction is refused.
	Pending bool `json:"intent,omitempty"`
	// Recheck says that the objects of Runs are deleted already, and only releases that were written since, by a late
	// request of another compactor, are to be deleted.
	Recheck bool  `json:"again,omitempty"`
	Runs    []Run `json:"runs"`
}

// PutGarbage is the op for refs that own runs and are dropped at now.
func PutGarbage(now queue.Millis, ids *queue.IDs, runs ...Run) meta.Put {
	return meta.Put{Record: &Garbage{Due: now.Add(queue.GracePeriod), ID: ids.ID(), Runs: runs}, If: meta.Absent(), Version: meta.NewVersion(ids)}
}

// PutRecheck is the op that has the records of deleted objects checked once more.
func PutRecheck(now queue.Millis, ids *queue.IDs, runs ...Run) meta.Put {
	return meta.Put{Record: &Garbage{Due: now.Add(queue.GracePeriod), ID: ids.ID(), Recheck: true, Runs: runs}, If: meta.Absent(), Version: meta.NewVersion(ids)}
}

// PageMove is a note on pages whose refs move to a new object (docs/internals/decisions/0031). It is pending until all of them have
// moved. The object itself lists the runs that were dropped, so that the note is small.
//
// It is stored as Garbage that is checked Again, with one inline run: no such object exists, so a program that does not know
// of changes finds nothing to do for it.
type PageMove struct {
	Segment queue.SegmentID
	// The pages are those that begin in [First, Next).
	First, Next queue.Offset
	// Object is the new object; the list has Len bytes at Pos.
	Object string
	Pos    int64
	Len    uint32
}

// Garbage is the record that stands for the change.
func (c *PageMove) Garbage(due queue.Millis, id string, pending bool) *Garbage {
	where := fmt.Sprintf("%s/%d/%d", c.Segment, c.First, c.Next)
	return &Garbage{Due: due, ID: id, Pending: pending, Recheck: true, Runs: []Run{
		{Object: c.Object, Inline: true, Reference: where, Pos: c.Pos, Count: c.Len},
	}}
}

// PageMove is what the record stands for; nil if it lists runs itself.
func (g *Garbage) PageMove() *PageMove {
	if !g.Recheck || len(g.Runs) != 1 || g.Runs[0].Count == 0 {
		return nil
	}
	r := &g.Runs[0]
	c := &PageMove{Object: r.Object, Pos: r.Pos, Len: r.Count}
	parts := strings.Split(r.Reference, "/")
	if len(parts) != 3 {
		return nil
	}
	first, err := strconv.ParseUint(parts[1], 10, 64)
	next, nerr := strconv.ParseUint(parts[2], 10, 64)
	if err != nil || nerr != nil {
		return nil
	}
	c.Segment, c.First, c.Next = queue.SegmentID(parts[0]), queue.Offset(first), queue.Offset(next)
	return c
}

// Key implements Record.
func (g *Garbage) Key() meta.Key { return meta.Key{WorkPK(0), WorkSK(g.Due, g.ID)} }

// Kind implements Record.
func (g *Garbage) Kind() meta.Kind { return meta.KindGarbage }

// Run is what one ref owns: its run of records in an object. See Ref.
type Run struct {
	Object    string `json:"o"`
	Inline    bool   `json:"i,omitempty"`
	Reference string `json:"h,omitempty"`
	Pos       int64  `json:"p,omitempty"`
	First     uint32 `json:"f,omitempty"`
	Count     uint32 `json:"c"`
	Total     uint32 `json:"t,omitempty"`
}

// Owned is what the ref owns.
func (r *Ref) Owned() Run {
	return Run{Object: r.Object, Inline: r.Inline, Reference: r.Reference.String(), Pos: r.Pos, First: r.First, Count: r.Count, Total: r.Total}
}

// String is the id in hexadecimal; "" for the zero id.
func (id RefID) String() string {
	if id == (RefID{}) {
		return ""
	}
	return hex.EncodeToString(id[:])
}

// ObjectPK is the partition of the records about an object or payload record; most have none.
func ObjectPK(object string, inline bool) string {
	if inline {
		return "o/p/" + object
	}
	return "o/b/" + object
}

// The sort keys of the records about an object.
const (
	tombstoneSK     = "condemned"
	referencePrefix = "hold/"
	releasePrefix   = "freed/"
)

// ObjectReference keeps an object for refs that are not of the call that wrote it: dead letters, and each
// submission of an upload. Its refs own Total records under it.
type ObjectReference struct {
	Object  string       `json:"object"`
	Inline  bool         `json:"inline,omitempty"`
	ID      string       `json:"id"`
	Total   uint32       `json:"total"`
	Created queue.Millis `json:"created"`
}

// Key implements Record.
func (r *ObjectReference) Key() meta.Key { return ObjectReferenceKey(r.Object, r.Inline, r.ID) }

// ObjectReferenceKey is the key of a reference.
func ObjectReferenceKey(object string, inline bool, id string) meta.Key {
	return meta.Key{ObjectPK(object, inline), referencePrefix + id}
}

// Kind implements Record.
func (r *ObjectReference) Kind() meta.Kind { return meta.KindObjectReference }

// ObjectRelease says that a run was released, for an object or reference with several owners.
type ObjectRelease struct {
	Run Run `json:"run"`
}

// Key implements Record.
func (f *ObjectRelease) Key() meta.Key {
	r := &f.Run
	return meta.Key{ObjectPK(r.Object, r.Inline), fmt.Sprintf("%s%s/%d/%d", releasePrefix, r.Reference, r.Pos, r.First)}
}

// Kind implements Record.
func (f *ObjectRelease) Kind() meta.Kind { return meta.KindObjectRelease }

// ExpiresAt implements Expiring: a release goes with the payload record that it is of.
func (f *ObjectRelease) ExpiresAt() queue.Millis {
	if !f.Run.Inline {
		return 0
	}
	return PayloadExpires(f.Run.Object)
}

// Tombstone says that an object was deleted or is about to be: an upload can no longer be submitted.
type Tombstone struct {
	Object  string       `json:"object"`
	Inline  bool         `json:"inline,omitempty"`
	Expires queue.Millis `json:"expires"`
}

// TombstoneKey is the key of an object's tombstone.
func TombstoneKey(object string, inline bool) meta.Key {
	return meta.Key{ObjectPK(object, inline), tombstoneSK}
}

// Key implements Record.
func (t *Tombstone) Key() meta.Key { return TombstoneKey(t.Object, t.Inline) }

// Kind implements Record.
func (t *Tombstone) Kind() meta.Kind { return meta.KindTombstone }

// ExpiresAt implements Expiring.
func (t *Tombstone) ExpiresAt() queue.Millis { return t.Expires }
