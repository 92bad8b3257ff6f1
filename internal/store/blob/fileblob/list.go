package fileblob

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// List implements blob.Store. Packs are walked header by header and go on where the last page ended; for object files
// every name in the folder is looked at, once per page. Memory is bounded by limit and by the names of one of 256
// folders.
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
				continue // all of it comes later
			}
			var some []blob.Info
			some, err = s.listPack(p, prefix, after, limit+1)
			found = least(append(found, some...), limit+1)
		}
		if err != nil {
			return blob.Page{}, err
		}
		page := blob.Page{More: len(found) > limit}
		for _, info := range found[:min(limit, len(found))] {
			after = info.Key
			if info.Modified.IsZero() { // a file, of which only the name is known
				src, err := s.openObject(op, info.Key)
				switch {
				case queue.Is(err, queue.KindNotFound):
					continue // deleted since its name was read
				case queue.Is(err, queue.KindCorrupt):
					// Listed with what is known, so that it can be found, read with an error, and deleted.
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

// least sorts objects by key and gives the first n.
func least(found []blob.Info, n int) []blob.Info {
	slices.SortFunc(found, func(a, b blob.Info) int { return strings.Compare(a.Key, b.Key) })
	return found[:min(n, len(found))]
}

// listFiles gives the first n keys of object files after a key.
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
			found = least(found, n)
		}
	}
	return least(found, n), nil
}

// listPack gives the first n objects of a pack after a key.
func (s *Store) listPack(p *pack, prefix, after string, n int) (found []blob.Info, err error) {
	from := int64(packHeader)
	if loc, ok := parseLocation(after); ok && loc.prefix == p.prefix {
		if loc.seq > p.seq {
			return nil, nil
		}
		// A real key is the start of an entry: the listing goes on behind it.
		if loc.seq == p.seq && loc.genuine(&p.salt) {
			from = loc.pos + stride(loc.size)
		}
	}
	h, err := s.handles.acquire(p.seq)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, ioError("list objects", p.name(), err)
	}
	defer h.release()
	live := false
	for e, err := range p.entries(h.f, from) {
		if err != nil {
			return nil, ioError("list objects", p.name(), err)
		}
		if e.deleted {
			continue
		}
		live = true
		if key := p.key(&e); key > after && strings.HasPrefix(key, prefix) {
			if found = append(found, e.info(key)); len(found) == n {
				return found, nil
			}
		}
	}
	if from == packHeader && !live {
		// A crash kept it from being removed after its last deletion, and nobody will delete anything of it again.
		p.mu.Lock()
		if p.live == liveUnknown {
			p.live = 0
		}
		p.mu.Unlock()
		s.reclaim(p)
	}
	return found, nil
}

const (
	scanWindow = 64 << 10
	// scanDense is the stride below which reading many headers at once is cheaper than each.
	scanDense = 8 << 10
)

// entries gives the entries of a pack from a position on, deleted ones too. Where no sound header is, it looks for the
// next one: a damaged header hides its own entry and no other, and the salt keeps bytes of a message from being taken
// for one.
func (p *pack) entries(f file, pos int64) iter.Seq2[entry, error] {
	return func(yield func(entry, error) bool) {
		var window []byte
		var start int64 // of window in the pack
		dense := false  // entries are small: read ahead
		for limit := p.limit.Load(); pos+entryHeader <= limit; {
			if pos+entryHeader > start+int64(len(window)) {
				size := int64(entryHeader)
				if dense {
					size = min(scanWindow, limit-pos)
				}
				window, start = slices.Grow(window[:0], int(size))[:size], pos
				if _, err := f.ReadAt(window, pos); err != nil {
					yield(entry{}, err)
					return
				}
			}
			e, ok := decodeEntry(window[pos-start:], pos, &p.salt)
			if !ok || pos+stride(e.size) > limit {
				pos += entryAlign
				dense = true
				continue
			}
			pos += stride(e.size)
			dense = stride(e.size) < scanDense
			if !yield(e, nil) {
				return
			}
		}
	}
}
