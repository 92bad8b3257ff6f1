package fileblob

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const importOp = "import object"

// Importer fills a new folder with the objects of another store, under their keys and in any order. Objects that came
// from packs are packed again. It never syncs, and is not safe for concurrent use. After an error of the disk, the
// folder must be discarded.
type Importer struct {
	s   *Store
	buf bytes.Buffer
	// removed has the bytes that were removed from each pack since it was last compacted, and removedBytes their sum.
	removed      map[*pack]int64
	removedBytes int64
	liveBytes    int64 // in packs
}

// NewImporter creates the folder dir. The caller must call Close.
func NewImporter(dir string) (*Importer, error) {
	if err := os.Mkdir(dir, dirPerm); err != nil {
		return nil, ioError("make object folder", dir, err)
	}
	return newImporter(dir, Options{disk: unsyncedDisk{osDisk{dir}}})
}

func newImporter(dir string, opts Options) (*Importer, error) {
	s, err := Open(dir, time.Now, opts)
	if err != nil {
		return nil, err
	}
	return &Importer{s: s, removed: map[*pack]int64{}}, nil
}

// isImportable reports whether an imported pack can hold the key. That is true of every key that a pack has issued.
func (l *location) isImportable() bool {
	return l.pos >= packHeader && blob.ValidatePrefix("prefix", l.prefix) == nil
}

// Add reads content to its end, and then stores the object if keep returns true. A key may be added repeatedly. Errors
// of content are returned unwrapped.
func (im *Importer) Add(info blob.Info, content io.Reader, keep func() bool) error {
	if err := blob.ValidateKey("key", info.Key); err != nil {
		return err
	}
	// Compacting here instead of in Remove avoids moving entries that the next calls remove.
	if im.removedBytes*copyRatio > im.liveBytes {
		if err := im.reclaim(false); err != nil {
			return err
		}
	}
	loc, packed := parseLocation(info.Key)
	if !packed || !loc.isImportable() {
		return im.addFile(info, content, keep)
	}
	im.buf.Reset()
	n, err := im.buf.ReadFrom(io.LimitReader(content, loc.size+1))
	switch {
	case err != nil:
		return err
	case n <= loc.size && !keep():
		return nil
	case n != loc.size:
		return corrupt(importOp, info.Key, "its length differs from that in its key", nil)
	}
	return im.addPacked(loc, im.buf.Bytes(), queue.MillisOf(info.Modified))
}

func (im *Importer) addPacked(loc location, data []byte, created queue.Millis) error {
	if p, err := im.find(loc); p != nil || err != nil {
		return err // the content of a packed object's key never changes
	}
	p, err := im.packFor(loc)
	if err != nil {
		return err
	}
	e := entry{nonce: loc.nonce, pos: loc.pos, at: p.limit.Load(), size: loc.size, sum: blob.CRC32C(data), created: created}
	copy(e.check[:], loc.check)
	padding := make([]byte, stride(e.size)-entryHeader-e.size)
	if err := im.write(p, e.at, p.header(&e), data, padding); err != nil {
		return err
	}
	i, _ := p.index.search(e.pos)
	p.index.slots = slices.Insert(p.index.slots, i, slot{uint32(e.pos), uint32(e.at)})
	p.commit(e.end(), 1)
	im.liveBytes += stride(e.size)
	return nil
}

// find returns the pack that holds loc, or nil.
func (im *Importer) find(loc location) (*pack, error) {
	for id := range im.s.packIDs(loc.seq) {
		src, err := im.s.openEntry(id, importOp, loc.String(), loc)
		if err == nil {
			src.release()
			return im.s.pack(id), nil
		}
		if !queue.Is(err, queue.KindNotFound) {
			return nil, err
		}
	}
	return nil, nil
}

// packFor returns the first variant that can take loc, creating it if necessary.
func (im *Importer) packFor(loc location) (*pack, error) {
	for variant := range uint32(maxVariants) {
		p := im.s.pack(newPackID(loc.seq, variant))
		if p == nil {
			return im.startPack(loc, variant)
		}
		if _, taken := p.index.search(loc.pos); !taken && p.prefix == loc.prefix && p.limit.Load() < maxPackBytes {
			return p, nil
		}
	}
	return nil, corrupt(importOp, loc.String(), "too many other keys have its pack number and position", nil)
}

func (im *Importer) startPack(loc location, variant uint32) (*pack, error) {
	info := packInfo{seq: loc.seq, prefix: loc.prefix, created: im.s.clock.Millis(), salt: im.s.newSalt(), compacted: true, imported: true}
	p := &pack{packInfo: info, variant: variant, index: new(index), sealed: true}
	p.limit.Store(packHeader)
	f, err := im.s.disk.Open(p.name(), true)
	if err == nil {
		err = f.Close()
	}
	if err != nil {
		return nil, ioError("create pack", p.name(), err)
	}
	im.s.addPack(p)
	return p, im.write(p, 0, info.encode())
}

func (im *Importer) write(p *pack, at int64, parts ...[]byte) error {
	h, err := im.s.handles.acquire(p.id())
	if err == nil {
		err = h.f.WriteVec(parts, at)
		h.release()
	}
	if err != nil {
		return ioError(importOp, p.name(), err)
	}
	return nil
}

// addFile writes to another name first, so that content that is not kept leaves an earlier copy intact.
func (im *Importer) addFile(info blob.Info, content io.Reader, keep func() bool) error {
	name, _, data := AsFile(info, content)
	path, temporary := filepath.Join(im.s.dir, name), filepath.Join(im.s.dir, tmpDir, "incoming")
	out, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, filePerm)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, data)
	if err := errors.Join(err, out.Close()); err != nil {
		return err
	}
	if !keep() {
		return os.Remove(temporary)
	}
	// Parquet files have no other record of their age.
	if err := errors.Join(os.Chtimes(temporary, info.Modified, info.Modified), os.MkdirAll(filepath.Dir(path), dirPerm)); err != nil {
		return err
	}
	return osfile.Rename(temporary, path)
}

// Remove deletes an object, if it exists. As on a server, the packs do not grow much beyond 7/6 of their live entries.
func (im *Importer) Remove(key string) error {
	if err := blob.ValidateKey("key", key); err != nil {
		return err
	}
	loc, packed := parseLocation(key)
	if !packed || !loc.isImportable() {
		return im.s.deleteFiles([]string{key})
	}
	p, err := im.find(loc)
	if p == nil {
		return err
	}
	// The entry becomes a gap, because a deleted entry would hide a later one with the same position.
	i, _ := p.index.search(loc.pos)
	at, size := int64(p.index.slots[i].at), stride(loc.size)
	gap := newGap(at, at+size)
	if err := im.write(p, at, p.header(&gap)); err != nil {
		return err
	}
	p.index.slots = slices.Delete(p.index.slots, i, i+1)
	im.removed[p] += size
	im.removedBytes += size
	im.liveBytes -= size
	if len(p.index.slots) == 0 {
		return im.reclaimPack(p)
	}
	return nil
}

// reclaim compacts all packs with removed entries, or only those where that is worth the copying.
func (im *Importer) reclaim(all bool) error {
	for p, removed := range im.removed {
		if all || removed*copyRatio > p.limit.Load()-packHeader-removed {
			if err := im.reclaimPack(p); err != nil {
				return err
			}
		}
	}
	return nil
}

func (im *Importer) reclaimPack(p *pack) error {
	im.removedBytes -= im.removed[p]
	delete(im.removed, p)
	if err := im.s.reclaim(context.Background(), p.id(), true); err != nil {
		return ioError("reclaim space", p.name(), err)
	}
	return nil
}

// Close erases the removed objects, and completes the folder.
func (im *Importer) Close() error { return errors.Join(im.reclaim(true), im.s.Close()) }

// unsyncedDisk skips all syncs, because a restore syncs the finished folder once.
type unsyncedDisk struct{ disk }

func (d unsyncedDisk) Open(name string, create bool) (file, error) {
	f, err := d.disk.Open(name, create)
	if err != nil {
		return nil, err
	}
	return unsyncedFile{f}, nil
}

func (unsyncedDisk) SyncDir(string) error { return nil }

type unsyncedFile struct{ file }

func (unsyncedFile) Sync() error { return nil }
