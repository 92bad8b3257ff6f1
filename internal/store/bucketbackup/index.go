package bucketbackup

import (
	"crypto/sha256"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	objectIDBytes = 16
	// maxBundleObjects keeps the IDs of a bundle within one field.
	maxBundleObjects = 4096
	// maxBundleParts is far more than the largest object needs. It bounds the memory for a malformed entry.
	maxBundleParts = 1 << 16
)

// objectID is a hash of an object's key. A server keeps one in memory for each object, and keys are four times as long.
type objectID [objectIDBytes]byte

func idOf(key string) objectID {
	sum := sha256.Sum256([]byte(key))
	return objectID(sum[:objectIDBytes])
}

// bundle describes objects that were uploaded together: several that fit into one file, or a single larger one.
type bundle struct {
	id bundleID
	// parts is 0 for a list of objects whose loss was accepted: see acceptLoss.
	parts uint64
	// objects counts all objects in the files, and live those that the index places here.
	objects, live uint64
	// droppedAt is the number of a log file from which on no restore point needs the bundle, or 0.
	droppedAt uint64
}

func (b *bundle) names() (names []string) {
	for part := range b.parts {
		names = append(names, b.id.partName(part+1))
	}
	return names
}

// needsRepacking reports whether live objects keep deleted ones in the bucket.
func (b *bundle) needsRepacking() bool { return b.live > 0 && b.live < b.objects }

// appendTo encodes the entry that describes b, and that moves the objects with the concatenated IDs to it.
func (b *bundle) appendTo(to, ids []byte) []byte {
	return appendField(appendEntry(to, setBundle, string(b.id.generation), b.id.number, b.parts, b.objects, b.droppedAt), ids)
}

// index says which bundle has each object. Like the records, it is stored in each snapshot and changed by the log. An object leaves
// it only by an entry that says so, and never because a snapshot has failed to find it.
type index struct {
	objects  map[objectID]*bundle
	bundles  map[bundleID]*bundle
	schedule schedule
	// changed has the bundles that entries have described or emptied since a caller last cleared it.
	changed map[*bundle]bool
}

func newIndex() *index {
	return &index{objects: make(map[objectID]*bundle), bundles: make(map[bundleID]*bundle), changed: make(map[*bundle]bool)}
}

// apply is the applyFunc for the entries of an index.
func (x *index) apply(kind byte, key string, entries *entryReader) error {
	switch {
	case kind == setBundle && !strings.Contains(key, "/"):
		id := bundleID{generationID(key), entries.number()}
		if x.bundles[id] == nil {
			x.bundles[id] = &bundle{id: id}
		}
		b := x.bundles[id]
		b.parts, b.objects, b.droppedAt, x.changed[b] = entries.number(), entries.number(), entries.number(), true
		ids := entries.field()
		if len(ids)%objectIDBytes != 0 || b.parts > maxBundleParts {
			return errMalformed
		}
		for object := range slices.Chunk(ids, objectIDBytes) {
			x.place(objectID(object), b)
		}
	case kind == forgetBundle:
		id := bundleID{generationID(key), entries.number()}
		delete(x.changed, x.bundles[id])
		delete(x.bundles, id)
	case kind == removeObject && len(key) == objectIDBytes:
		x.remove(objectID([]byte(key)))
	case kind == setSchedule:
		x.schedule = schedule{entries.number(), queue.Millis(entries.number()), entries.number()}
	default:
		return errMalformed
	}
	return entries.err
}

func (x *index) place(id objectID, b *bundle) {
	x.remove(id)
	x.objects[id] = b
	b.live++
}

func (x *index) remove(id objectID) {
	b := x.objects[id]
	if b == nil {
		return
	}
	delete(x.objects, id)
	b.live--
	if b.live == 0 {
		x.changed[b] = true
	}
}

// acceptLoss places objects in bundles without files. Otherwise every later restore would fail for a loss that nobody can repair.
func (x *index) acceptLoss(keys []string) {
	id := bundleID{generation: noParent}
	for chunk := range slices.Chunk(keys, maxBundleObjects) {
		for x.bundles[id] != nil {
			id.number++
		}
		x.bundles[id] = &bundle{id: id}
		for _, key := range chunk {
			x.place(idOf(key), x.bundles[id])
		}
	}
}

// liveBundles returns the bundles that have objects of the index, oldest first.
func (x *index) liveBundles() []*bundle {
	all := slices.SortedFunc(maps.Values(x.bundles), func(a, b *bundle) int { return a.id.compare(b.id) })
	return slices.DeleteFunc(all, func(b *bundle) bool { return b.live == 0 })
}

// encode returns the entries that turn an empty index into x.
func (x *index) encode() (entries []byte) {
	ids := make(map[*bundle][]byte)
	for id, b := range x.objects {
		ids[b] = append(ids[b], id[:]...)
	}
	for _, b := range x.bundles {
		entries = b.appendTo(entries, ids[b])
	}
	return x.schedule.appendTo(entries)
}

// applyEncoded applies entries that are in memory.
func applyEncoded(encoded []byte, apply applyFunc) error {
	entries := &entryReader{stream: &streamReader{rest: encoded}}
	entries.applyAll(apply)
	return entries.err
}
