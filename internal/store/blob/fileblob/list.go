package fileblob

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// List implements blob.Store. It scans packs header by header, resuming where the last page ended, and reads the names
// of all object files once per page. Memory use is bounded by limit and by the names in one of the 256 shard folders.
func (s *Store) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	const op = "list objects"
	if err := blob.ValidateLimit(limit); err != nil {
		return blob.Page{}, err
	}
	done, err := s.begin(ctx, op, prefix)
	if err != nil {
		return blob.Page{}, err
	}
	defer done()
	for {
		found, err := s.listFiles(prefix, after, limit+1)
		for _, p := range s.packsUnder(prefix) {
			if err == nil {
				err = blob.Canceled(ctx, op, prefix)
			}
			if err != nil {
				return blob.Page{}, err
			}
			if len(found) > limit && fmt.Sprintf("%sp%08x", p.prefix, p.seq) > found[limit].Key {
				continue // all keys in this pack sort after the page
			}
			var packed []blob.Info
			packed, err = s.listPack(p, prefix, after, limit+1)
			found = smallestKeys(append(found, packed...), limit+1)
		}
		if err != nil {
			return blob.Page{}, err
		}
		page := blob.Page{More: len(found) > limit}
		for _, info := range found[:min(limit, len(found))] {
			after = info.Key
			if info.Modified.IsZero() { // an object file or plain file: only its name is known so far
				src, err := s.openObject(op, info.Key)
				switch {
				case queue.Is(err, queue.KindNotFound):
					continue // deleted since its name was read
				case queue.Is(err, queue.KindCorrupt):
					// List the corrupt object by key only, so that callers can find and delete it.
				case err != nil:
					return blob.Page{}, err
				default:
					src.release()
					info = src.info
				}
			}
			page.Objects = append(page.Objects, info)
		}
		if len(page.Objects) > 0 || !page.More {
			return page, nil
		}
	}
}

// smallestKeys sorts objects by key and returns the first n.
func smallestKeys(found []blob.Info, n int) []blob.Info {
	slices.SortFunc(found, func(a, b blob.Info) int { return strings.Compare(a.Key, b.Key) })
	return found[:min(n, len(found))]
}

// listFiles returns the first n keys of object files and plain files that sort after the given key.
func (s *Store) listFiles(prefix, after string, n int) (found []blob.Info, err error) {
	if found, err = s.plainKeys(prefix, after); err != nil {
		return nil, err
	}
	for shard := range 256 {
		dir := shardDir(byte(shard))
		names, err := s.disk.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, ioError("list objects", dir, err)
		}
		for _, name := range names {
			key, hashed := keyOfName(name)
			if hashed {
				// Only the footer has the key. A file whose footer cannot be read is not listed.
				if src, err := s.openNamed("list objects", dir+"/"+name); err == nil {
					src.release()
					key = src.info.Key
				}
			}
			if key > after && strings.HasPrefix(key, prefix) {
				found = append(found, blob.Info{Key: key})
			}
		}
		if len(found) > 2*n {
			found = smallestKeys(found, n)
		}
	}
	return smallestKeys(found, n), nil
}

// listPack returns the first n objects of a pack that sort after the given key.
func (s *Store) listPack(p *pack, prefix, after string, n int) (found []blob.Info, err error) {
	from := int64(packHeader)
	if loc, ok := parseLocation(after); ok && loc.prefix == p.prefix {
		if loc.seq > p.seq {
			return nil, nil
		}
		switch {
		case loc.seq < p.seq:
		case p.imported:
			from = max(from, loc.pos) // entries of different origins overlap
		case loc.isAuthentic(&p.salt):
			// An authentic key marks the start of an entry, so the scan can resume after that entry.
			from = loc.pos + stride(loc.size)
		}
	}
	h, err := s.handles.acquire(p.id())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, ioError("list objects", p.name(), err)
	}
	defer h.release()
	live := false
	for e, err := range p.entriesByKey(h.f, from) {
		if err != nil {
			return nil, ioError("list objects", p.name(), err)
		}
		if e.deleted {
			continue
		}
		live = true
		if key := p.key(&e); key > after && strings.HasPrefix(key, prefix) {
			found = append(found, e.info(key))
			if len(found) == n {
				return found, nil
			}
		}
	}
	if from == packHeader && !live {
		// A crash prevented the pack's removal after its last entry was deleted. No later Delete will touch the pack,
		// so remove it here.
		p.mu.Lock()
		if p.live == liveUnknown {
			p.live = 0
		}
		p.mu.Unlock()
		_ = s.removeIfEmpty(p) // the reclaimer retries
	}
	return found, nil
}
