package fileblob

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	packsDir   = "packs"
	objectsDir = "objects"
	partsDir   = "parts"
	tmpDir     = "tmp"
	packSuffix = ".pack"

	// maxVariants bounds the packs that share a number, all of which a read may have to search.
	maxVariants = 1 << 12

	// liveUnknown marks a pack from an earlier run whose live entries have not been counted yet.
	liveUnknown = -1
)

// pack is the in-memory state of a pack: a file of small objects that share a key prefix.
//
// Lock order: Store.holdSem, reclaimMu, appender.packMu, mu, layoutMu.
type pack struct {
	packInfo
	variant uint32 // see packID
	// damaged is set if the pack header is unreadable. Reads then return Corrupt, and the pack is never removed.
	damaged bool
	// limit is the readable length of the pack: its size at the last successful sync, or at Open.
	limit atomic.Int64
	// syncFailed is set once the pack must not receive more entries.
	syncFailed atomic.Bool
	// gapsInDoubt is set while the index lacks entries whose deletion by gaps may not be durable. Changing it requires reclaimMu.
	gapsInDoubt atomic.Bool

	// reclaimMu is held by the reclaimer and by deleteByGaps, and shared by other deletions.
	reclaimMu sync.RWMutex
	// layoutMu guards index and is shared by reads: see pin. Changing compacted requires both locks.
	layoutMu sync.RWMutex
	index    *index // nil until a compacted pack is first used

	mu     sync.Mutex // guards the fields below; ensures that each deletion decrements live once
	live   int64      // entries not deleted, or liveUnknown
	sealed bool
	gone   bool
}

// packID identifies a pack's file. The low half is the number in its keys. The high half is its variant, which is 0
// except for imported packs whose keys collide: a number can be used again, by the same folder or by another.
type packID uint64

func newPackID(seq, variant uint32) packID { return packID(variant)<<32 | packID(seq) }

func (id packID) seq() uint32     { return uint32(id) }
func (id packID) variant() uint32 { return uint32(id >> 32) }

func packName(id packID) string {
	if id.variant() == 0 {
		return fmt.Sprintf("%s/%08x%s", packsDir, id.seq(), packSuffix)
	}
	return fmt.Sprintf("%s/%08x-%x%s", packsDir, id.seq(), id.variant(), packSuffix)
}

// parsePackName is the inverse of packName for a base name.
func parsePackName(name string) (id packID, ok bool) {
	seqDigits, variantDigits, _ := strings.Cut(strings.TrimSuffix(name, packSuffix), "-")
	seq, _ := parseHex(seqDigits)
	variant, _ := parseHex(variantDigits)
	id = newPackID(uint32(seq), uint32(variant))
	return id, variant < maxVariants && packName(id) == packsDir+"/"+name
}

func (p *pack) id() packID   { return newPackID(p.seq, p.variant) }
func (p *pack) name() string { return packName(p.id()) }

func (p *pack) commit(end, entries int64) {
	p.mu.Lock()
	p.live += entries
	p.mu.Unlock()
	p.limit.Store(end)
}

func (p *pack) setLive(live int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.live = live
}

func (p *pack) isSealed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sealed
}

func (p *pack) removed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.gone
}

// load reads the folder at Open.
func (s *Store) load() error {
	for _, dir := range []string{packsDir, objectsDir, tmpDir} {
		if err := s.disk.Mkdir(dir); err != nil {
			return ioError("make folder", dir, err)
		}
	}
	if err := s.syncDir("."); err != nil {
		return ioError("make folder", s.dir, err)
	}
	stale, err := s.disk.ReadDir(tmpDir)
	if err != nil {
		return ioError("read folder", tmpDir, err)
	}
	for _, name := range stale {
		if err = s.disk.Remove(tmpDir + "/" + name); err != nil {
			return ioError("remove stale upload", name, err)
		}
	}
	if err := s.loadShards(); err != nil {
		return err
	}
	names, err := s.disk.ReadDir(packsDir)
	if err != nil {
		return ioError("read folder", packsDir, err)
	}
	for _, name := range names {
		id, ok := parsePackName(name)
		if !ok {
			continue
		}
		if err := s.loadPack(id); err != nil {
			return err
		}
	}
	return nil
}

// loadShards syncs the names of object files and plain files. A killed process may have left them unsynced, and
// whatever is readable from now on must survive a power failure.
func (s *Store) loadShards() error {
	names, err := s.disk.ReadDir(objectsDir)
	if err != nil {
		return ioError("read folder", objectsDir, err)
	}
	if err = s.syncDir(objectsDir); err != nil {
		return ioError("sync folder", objectsDir, err)
	}
	for _, name := range names {
		shard, ok := parseHex(name)
		if !ok || len(name) != 2 {
			continue
		}
		if err = s.syncDir(shardDir(byte(shard))); err != nil {
			return ioError("sync folder", name, err)
		}
		s.shards[shard].Store(true)
	}
	return s.walkPlain(path.Clean(blob.PrefixFiles), func(dir string, _ []string) error {
		if err := s.syncDir(dir); err != nil {
			return ioError("sync folder", dir, err)
		}
		return nil
	})
}

func (s *Store) loadPack(id packID) error {
	seq := id.seq()
	s.lastSeq = max(s.lastSeq, seq)
	p := &pack{packInfo: packInfo{seq: seq}, variant: id.variant(), live: liveUnknown, sealed: true}
	f, err := s.disk.Open(p.name(), false)
	if err != nil {
		return ioError("open pack", p.name(), err)
	}
	// A killed process may have left entries that are only in the page cache. What can be read from now on must
	// survive a power failure.
	err = s.sync(f)
	var size int64
	if err == nil {
		size, _, err = f.Stat()
	}
	header := make([]byte, min(size, packHeader))
	if err == nil {
		_, err = f.ReadAt(header, 0)
	}
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	if err != nil && !isShortRead(err) {
		return ioError("read pack", p.name(), err)
	}
	if size <= packHeader {
		// The pack was created but never received an entry.
		if err = s.disk.Remove(p.name()); err != nil {
			return ioError("remove empty pack", p.name(), err)
		}
		return nil
	}
	info, ok := decodePack(header)
	if ok && info.seq == seq {
		p.packInfo = info
	} else {
		p.damaged = true
	}
	p.limit.Store(size)
	s.addPack(p)
	return nil
}

// newPack chooses the number and the salt of a new pack. A number may be used again after a restart if the highest
// packs were removed; their keys still differ by salt and nonces.
func (s *Store) newPack(prefix string) *pack {
	p := &pack{}
	p.prefix, p.created = prefix, s.clock.Millis()
	p.salt = s.newSalt()
	p.limit.Store(packHeader)
	s.mu.Lock()
	s.lastSeq++
	p.seq = s.lastSeq
	s.mu.Unlock()
	return p
}

func (s *Store) newSalt() (salt [saltBytes]byte) {
	a, b := s.opts.IDs.Nonce(), s.opts.IDs.Nonce()
	copy(salt[:], a[:])
	copy(salt[len(a):], b[:])
	return salt
}

func (s *Store) addPack(p *pack) {
	s.mu.Lock()
	s.packs[p.id()] = p
	if p.variant > s.lastVariant[p.seq] {
		s.lastVariant[p.seq] = p.variant
	}
	s.mu.Unlock()
}

func (s *Store) pack(id packID) *pack {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.packs[id]
}

// packIDs iterates over the packs that keys with the number seq can be in. Some may have been removed.
func (s *Store) packIDs(seq uint32) iter.Seq[packID] {
	return func(yield func(packID) bool) {
		for variant := range s.lastVariant[seq] + 1 {
			if !yield(newPackID(seq, variant)) {
				return
			}
		}
	}
}

// mayHold reports whether loc is a key that this pack has issued, or may have imported.
func (p *pack) mayHold(loc location) bool {
	if p.damaged || p.prefix != loc.prefix {
		return false
	}
	if p.imported {
		return loc.isImportable()
	}
	return loc.isAuthentic(&p.salt)
}

// packsUnder returns the undamaged packs that may hold keys with prefix, in key order.
func (s *Store) packsUnder(prefix string) []*pack {
	s.mu.Lock()
	var out []*pack
	for _, p := range s.packs {
		if !p.damaged && (strings.HasPrefix(p.prefix, prefix) || strings.HasPrefix(prefix, p.prefix)) {
			out = append(out, p)
		}
	}
	s.mu.Unlock()
	slices.SortFunc(out, func(a, b *pack) int {
		return cmp.Or(strings.Compare(a.prefix, b.prefix), cmp.Compare(a.seq, b.seq))
	})
	return out
}

// seal marks a pack full and removes it if all its entries were deleted meanwhile.
func (s *Store) seal(p *pack) {
	p.mu.Lock()
	p.sealed = true
	p.mu.Unlock()
	if err := s.removeIfEmpty(p); err != nil {
		s.reclaimer.schedule(p.id(), reclaimDelay)
	}
}

// removeIfEmpty removes a sealed pack without live entries. It does not sync the removal, because every successful
// deletion is already durable.
func (s *Store) removeIfEmpty(p *pack) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.sealed || p.live != 0 || p.gone {
		return nil
	}
	s.handles.evict(p.id()) // Windows cannot remove an open file
	if err := s.disk.Remove(p.name()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	s.handles.evict(p.id()) // a handle that a read has opened meanwhile would keep the space in use
	s.reclaimer.unschedule(p.id())
	p.gone = true
	s.mu.Lock()
	delete(s.packs, p.id())
	s.mu.Unlock()
	return nil
}

// openPacked returns the live entry at loc. Its pack is pinned until the source is released.
func (s *Store) openPacked(op, key string, loc location) (source, error) {
	var failure error
	for id := range s.packIDs(loc.seq) {
		src, err := s.openEntry(id, op, key, loc)
		if err == nil {
			return src, nil
		}
		if !queue.Is(err, queue.KindNotFound) {
			failure = err
		}
	}
	if failure != nil {
		return source{}, failure
	}
	return source{}, blob.NotFound(op, key)
}

// openEntry is openPacked for one pack.
func (s *Store) openEntry(id packID, op, key string, loc location) (source, error) {
	p := s.pack(id)
	switch {
	case p != nil && p.damaged:
		return source{}, corrupt(op, key, "the header of its pack is damaged", nil)
	case p == nil || !p.mayHold(loc):
		return source{}, blob.NotFound(op, key)
	}
	h, err := s.handles.acquire(p.id())
	if errors.Is(err, fs.ErrNotExist) {
		return source{}, blob.NotFound(op, key) // removed since the map lookup
	}
	if err != nil {
		return source{}, ioError(op, key, err)
	}
	if err := p.pin(h.f); err != nil {
		h.release()
		return source{}, readError(op, key, err)
	}
	release := func() {
		p.unpin()
		h.release()
	}
	e, err := p.locate(h.f, op, key, loc)
	if err == nil && e.deleted {
		err = blob.NotFound(op, key)
	}
	if err != nil {
		release()
		return source{}, err
	}
	return source{f: h.f, at: e.at + entryHeader, info: e.info(key), packed: true, release: release}, nil
}

// locate returns the entry of a key that the pack may hold. The entry may be deleted. The pack must be pinned.
func (p *pack) locate(f file, op, key string, loc location) (entry, error) {
	at := loc.pos
	if p.compacted {
		i, found := p.index.search(loc.pos)
		switch {
		case !found && p.index.damaged:
			return entry{}, corrupt(op, key, "it is missing from its pack, which is damaged", nil)
		case !found:
			return entry{}, blob.NotFound(op, key)
		}
		at = int64(p.index.slots[i].at)
	}
	if !p.imported && at+stride(loc.size) > p.limit.Load() {
		// The key is authentic, so the entry was acknowledged and the file has since been truncated.
		return entry{}, corrupt(op, key, "its pack is shorter than when it was written", nil)
	}
	e, ok, err := p.readEntry(f, at)
	if err != nil {
		return entry{}, readError(op, key, err)
	}
	if ok && p.imported && p.key(&e) != key {
		return entry{}, blob.NotFound(op, key) // forged, or in another variant
	}
	if !ok || e.nonce != loc.nonce || e.size != loc.size {
		return entry{}, corrupt(op, key, "the header of its entry is damaged", nil)
	}
	return e, nil
}

func readError(op, key string, err error) error {
	if isShortRead(err) {
		return corrupt(op, key, "its file is shorter than when it was written", err)
	}
	return ioError(op, key, err)
}

func (e *entry) info(key string) blob.Info {
	return blob.Info{Key: key, Size: e.size, CRC32C: e.sum, Modified: e.created.Time()}
}

// deletePacked durably deletes entries of one pack, in place. If the pack has been removed, it syncs the removal
// instead.
func (s *Store) deletePacked(id packID, locs []location) error {
	p := s.pack(id)
	if p == nil {
		return s.syncRemoval(id)
	}
	if err := s.deleteEntries(p, locs); err != nil {
		return err
	}
	// The pack's handle has been released by now. Closing it after the removal would free the whole file while the lock of
	// all handles is held, and so stall every read.
	p.reclaimMu.RLock()
	defer p.reclaimMu.RUnlock()
	_ = s.removeIfEmpty(p) // the reclaimer retries
	return nil
}

func (s *Store) deleteEntries(p *pack, locs []location) error {
	const op = "delete objects"
	id := p.id()
	h, err := s.handles.acquire(id)
	if errors.Is(err, fs.ErrNotExist) {
		return s.syncRemoval(id)
	}
	if err != nil {
		return ioError(op, packName(id), err)
	}
	defer h.release()
	if p.needsGaps(locs) {
		done, err := s.deleteByGaps(p, h.f, locs)
		s.reclaimer.schedule(id, reclaimDelay)
		if err != nil {
			return unknownOutcome(op, p.name(), err)
		}
		if done {
			return nil
		}
	}
	p.reclaimMu.RLock()
	defer p.reclaimMu.RUnlock()
	if p.gapsInDoubt.Load() {
		return unknownOutcome(op, p.name(), errGapsInDoubt)
	}
	marked, err := s.markDeleted(p, h, locs)
	if marked {
		s.reclaimer.schedule(id, reclaimDelay)
		if syncErr := s.sync(h.f); syncErr != nil {
			p.syncFailed.Store(true)
			return unknownOutcome(op, p.name(), errors.Join(err, syncErr))
		}
	}
	if err != nil {
		return err
	}
	if !marked && s.pack(id) == nil { // removed since the first lookup
		return s.syncRemoval(id)
	}
	return nil
}

// syncRemoval makes the removal of a pack durable. The caller may be retrying a deletion whose sync failed. Without this
// sync, a power failure could restore the pack with the entry not marked as deleted.
func (s *Store) syncRemoval(id packID) error {
	if err := s.syncDir(packsDir); err != nil {
		return unknownOutcome("delete objects", packName(id), err)
	}
	return nil
}

// markDeleted writes the state byte of each entry, even if the entry is already deleted. The earlier deletion's sync
// may still be running or may have failed, and a new sync covers only what was written since.
func (s *Store) markDeleted(p *pack, h *handle, locs []location) (marked bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.live == liveUnknown && !p.damaged {
		var live int64
		for e, err := range p.entriesByKey(h.f, packHeader) {
			if err != nil {
				return false, ioError("scan pack", p.name(), err)
			}
			if !e.deleted {
				live++
			}
		}
		p.live = live
	}
	if err := p.pin(h.f); err != nil {
		return false, ioError("scan pack", p.name(), err)
	}
	defer p.unpin()
	for _, loc := range locs {
		if !p.mayHold(loc) {
			continue
		}
		key := loc.String()
		e, err := p.locate(h.f, "delete objects", key, loc)
		if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
			continue // there is nothing to delete
		}
		if err != nil {
			return marked, err
		}
		marked = true // a write that fails may have taken effect
		if _, err = h.f.WriteAt([]byte{stateDeleted}, e.at+stateAt); err != nil {
			return marked, ioError("delete objects", key, err)
		}
		s.written.Add(1)
		if !e.deleted {
			p.live--
		}
	}
	return marked, nil
}
