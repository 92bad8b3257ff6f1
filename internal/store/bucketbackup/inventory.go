package bucketbackup

import (
	"maps"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// inventory is a Shipper's index, with the objects that are not in it yet. Every change of the index also goes to the journal and
// to the next cut. It is safe for concurrent use.
type inventory struct {
	mu      sync.Mutex // guards the following
	index   *index
	journal journal
	// unlogged has the entries for the next cut. needsCut is set if they must not wait for other changes.
	unlogged []byte
	needsCut bool
	// uploading has a channel for each object that is being uploaded, which is closed when that has ended.
	uploading map[objectID]chan struct{}
	// writing has the bundles that are not complete yet.
	writing map[bundleID]bool
	// postponed has the objects that are uploaded in the background, unless a record refers to them first.
	postponed map[string]bool
	// unreadable has the objects that the backup lacks because they could not be read.
	unreadable map[string]error
	// justDeleted, unless nil, collects the deletions since a snapshot began to read its current page.
	justDeleted map[string]bool
	// unaccounted has the objects whose deletion may have been missed: see beginAudit.
	unaccounted map[objectID]*bundle
}

func loadInventory(dir string) (v *inventory, pending cut) {
	v = &inventory{
		journal: journal{dir: dir}, uploading: make(map[objectID]chan struct{}), writing: make(map[bundleID]bool),
		postponed: make(map[string]bool), unreadable: make(map[string]error),
	}
	v.index, pending = v.journal.load()
	return v, pending
}

// restartAt prepares for a generation whose log begins with the given number. That is lower than before if the folder's state was lost.
func (v *inventory) restartAt(number uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, b := range v.index.bundles {
		b.droppedAt = min(b.droppedAt, number)
	}
	_ = v.journal.rewrite(v.index.encode()) // see journal
}

func (v *inventory) locked(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f()
}

// change applies entries. The caller holds mu.
func (v *inventory) change(entries []byte) {
	if len(entries) > 0 {
		_ = applyEncoded(entries, v.index.apply) // the caller has just encoded them
		v.unlogged = append(v.unlogged, entries...)
		v.journal.add(entries, v.index)
	}
}

func appendRemoval(to []byte, id objectID) []byte {
	return appendEntry(to, removeObject, string(id[:]))
}

// reservation is the right to upload an object.
type reservation struct {
	key  string
	id   objectID
	done chan struct{}
}

// reserve returns a reservation if an object needs an upload. If another upload of it is under way, it returns that one's channel.
func (v *inventory) reserve(key string, needs selector) (_ *reservation, busy <-chan struct{}) {
	id := idOf(key)
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.unaccounted, id)
	if !needs(v.index.objects[id], v.unreadable[key] != nil) {
		return nil, nil
	}
	if other := v.uploading[id]; other != nil {
		return nil, other
	}
	v.uploading[id] = make(chan struct{})
	return &reservation{key, id, v.uploading[id]}, nil
}

// release ends reservations. Unless stored is nil, their objects are in that bundle.
func (v *inventory) release(reservations []*reservation, stored *bundle) {
	v.mu.Lock()
	defer v.mu.Unlock()
	var ids []byte
	for _, r := range reservations {
		if v.uploading[r.id] == r.done { // otherwise the object was deleted meanwhile
			delete(v.uploading, r.id)
			ids = append(ids, r.id[:]...)
		}
		if stored != nil {
			delete(v.unreadable, r.key)
		}
		close(r.done)
	}
	if stored != nil {
		v.change(stored.appendTo(nil, ids))
		v.needsCut = true
	}
}

// removeDeleted removes the objects that the server has deleted.
func (v *inventory) removeDeleted(keys map[string]bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	var entries []byte
	for key := range keys {
		id := idOf(key)
		delete(v.uploading, id)
		delete(v.unreadable, key)
		if v.justDeleted != nil {
			v.justDeleted[key] = true
		}
		if v.index.objects[id] != nil {
			entries = appendRemoval(entries, id)
		}
	}
	v.change(entries)
}

// noteUnreadable reports whether the backup newly lacks an object that cannot be read.
func (v *inventory) noteUnreadable(key string, err error) (isNew bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.index.objects[idOf(key)] != nil || v.justDeleted[key] {
		return false
	}
	isNew, v.unreadable[key] = v.unreadable[key] == nil, err
	return isNew
}

// retryable returns the unreadable objects whose failure may have been temporary.
func (v *inventory) retryable() (keys []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for key, err := range v.unreadable {
		if !queue.Is(err, queue.KindCorrupt) && !queue.Is(err, queue.KindNotFound) {
			keys = append(keys, key)
		}
	}
	return keys
}

// beginAudit follows a time in which deletions were not tracked. That an object is missing from the folder does not prove its
// deletion, because the disk may have lost it. So it leaves the index only if no record needs it either. The listing, the snapshot
// and the cuts pass each object that they meet to reserve, which accounts for it.
func (v *inventory) beginAudit() { v.locked(func() { v.unaccounted = maps.Clone(v.index.objects) }) }

// endAudit removes the objects that are unaccounted for, and reports whether there were any.
func (v *inventory) endAudit() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	var entries []byte
	for id := range v.unaccounted {
		entries = appendRemoval(entries, id)
	}
	v.unaccounted = nil
	v.change(entries)
	return len(entries) > 0
}

// dropEmptyBundles marks the bundles that have lost their last object as not needed from a log file on, and reports whether there
// were any. The caller holds mu.
func (v *inventory) dropEmptyBundles(number uint64) bool {
	var entries []byte
	for b := range v.index.changed {
		if b.live == 0 && b.droppedAt == 0 {
			b.droppedAt = number
			entries = b.appendTo(entries, nil)
		}
	}
	v.change(entries)
	clear(v.index.changed)
	return len(entries) > 0
}

// findBundles returns copies of the bundles that match.
func (v *inventory) findBundles(matches func(*bundle) bool) (found []bundle) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, b := range v.index.bundles {
		if matches(b) {
			found = append(found, *b)
		}
	}
	return found
}

func (v *inventory) liveBundles() []bundle {
	return v.findBundles(func(b *bundle) bool { return b.live > 0 })
}

// removeMissing removes the objects of those bundles that a later listing lacks, and reports whether there were any.
func (v *inventory) removeMissing(expected []bundle, c *catalog) bool {
	missing := make(map[bundleID]bool)
	for _, b := range expected {
		if uint64(len(c.bundles[b.id])) < b.parts {
			missing[b.id] = true
		}
	}
	if len(missing) == 0 {
		return false
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	var entries []byte
	for id, b := range v.index.objects {
		if missing[b.id] {
			entries = appendRemoval(entries, id)
		}
	}
	v.change(entries)
	return len(entries) > 0
}

// adopt adds the bundles that a crash or an abandoned branch has left. They have no live objects, so the next cut drops them.
func (v *inventory) adopt(c *catalog) {
	v.mu.Lock()
	defer v.mu.Unlock()
	var entries []byte
	for id, parts := range c.bundles {
		if v.index.bundles[id] == nil && !v.writing[id] {
			entries = (&bundle{id: id, parts: min(slices.Max(parts), maxBundleParts)}).appendTo(entries, nil)
			v.needsCut = true
		}
	}
	v.change(entries)
}

// forget removes bundles whose files have been deleted.
func (v *inventory) forget(bundles []bundle) {
	var entries []byte
	for _, b := range bundles {
		entries = appendEntry(entries, forgetBundle, string(b.id.generation), b.id.number)
	}
	v.locked(func() { v.change(entries) })
}
