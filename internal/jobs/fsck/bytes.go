package fsck

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// old is the age from which on bytes without an owner are reported: by then the compactor has removed them, if one runs. Uploads
// may wait for a day before they are submitted.
const (
	old       = 24 * time.Hour
	oldUpload = 2 * old
)

// object is some bytes, or what of them is owned under a reference.
type object struct {
	key       string
	inline    bool
	reference string
}

// account is what is known of an object. Records are messages here.
type account struct {
	// total records are owned: live by refs, gone by refs that were dropped.
	total, live, gone uint32
	is                state
	// end is how long the bytes must be, size how long they are.
	end, size int64
	// due is when an object of that age is aged.
	due queue.Millis
}

type state uint8

const (
	there state = 1 << iota
	// needed: a message that can be read lies in it.
	needed
	// known: a ref, a reference, or a note of the compactor names it.
	known
	// noted: the compactor will look at it.
	noted
	// damaged bytes differ from their checksum.
	damaged
	// aged bytes are older than anything that may still be under way.
	aged
	// unowned: a ref does not say how many records are owned.
	unowned
)

var seed = maphash.MakeSeed()

func (l *look) account(o object) (*account, uint64) {
	h := maphash.Comparable(seed, o)
	a := l.accounts[h]
	if a == nil {
		a = &account{}
		l.accounts[h] = a
	}
	if l.again && l.bad[h] {
		l.names[h] = o
	}
	return a, h
}

// refs takes in refs whose first message has an offset.
func (l *look) refs(seg queue.SegmentID, off queue.Offset, refs []record.Ref) error {
	start := l.segment(seg).start
	for i := range refs {
		r := &refs[i]
		end := off + queue.Offset(r.Count)
		if r.Dropped() {
			off = end
			continue
		}
		if h := l.ref(r, end > start); l.again && l.bad[h] && end > start && !l.Payloads.Unreadable(r, l.began) {
			if err := l.reread(seg, off, r); err != nil {
				return err
			}
		}
		off = end
	}
	return nil
}

// ref takes in one ref, and gives the hash of its bytes.
func (l *look) ref(r *record.Ref, read bool) uint64 {
	a, h := l.account(object{key: r.Object, inline: r.Inline})
	a.is |= known
	if read && !l.Payloads.Unreadable(r, l.began) {
		a.is |= needed
		a.end = max(a.end, r.Pos+r.Len)
	}
	run := r.Owned()
	own := l.owned(&run)
	own.live += r.Count
	return h
}

// owned is the account that a run counts in.
func (l *look) owned(r *record.Run) *account {
	a, _ := l.account(object{r.Object, r.Inline, r.Reference})
	a.total = max(a.total, r.Total)
	if r.Total == 0 {
		a.is |= unowned
	}
	return a
}

// owner takes in the records that say who owns bytes.
func (l *look) owner(rec meta.Record) error {
	switch r := rec.(type) {
	case *record.Payload:
		l.payload(r)
	case *record.Delayed:
		if len(r.Slots) != int(r.Ref.Count) {
			l.broken(r, fmt.Errorf("a delayed entry has slots for %d of %d messages", len(r.Slots), r.Ref.Count), "these messages may never become visible")
		}
		waiting := r.Waiting()
		for i := range waiting {
			if h := l.ref(&waiting[i], true); l.again && l.bad[h] {
				if err := l.rereadDelayed(r, &waiting[i]); err != nil {
					return err
				}
			}
		}
	case *record.Garbage:
		return l.garbage(r)
	case *record.ObjectRelease:
		l.owned(&r.Run).gone += r.Run.Count
	case *record.ObjectReference:
		a, _ := l.account(object{key: r.Object, inline: r.Inline})
		a.is |= known
		of, _ := l.account(object{r.Object, r.Inline, r.ID})
		of.is |= there
		of.total = max(of.total, r.Total)
	case *record.Tombstone:
		a, _ := l.account(object{key: r.Object, inline: r.Inline})
		a.is |= known
	}
	return nil
}

func (l *look) garbage(g *record.Garbage) error {
	runs, gone := g.Runs, !g.Pending && !g.Recheck
	if c := g.PageMove(); c != nil {
		a, _ := l.account(object{key: c.Object})
		a.is |= known | noted
		lists, err := l.log.RunLists(l.ctx, c)
		if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
			return nil // it stopped before its object was there, or has ended meanwhile; or the object is damaged, and found to be
		} else if err != nil {
			return err
		}
		runs, gone = lists.Old, !g.Pending
	}
	for i := range runs {
		a, _ := l.account(object{key: runs[i].Object, inline: runs[i].Inline})
		if a.is |= known | noted; gone {
			l.owned(&runs[i]).gone += runs[i].Count
		}
	}
	return nil
}

func (l *look) payload(p *record.Payload) {
	a, _ := l.account(object{key: p.ID, inline: true})
	a.is |= there
	a.size = int64(len(p.Data))
	if at, ok := l.Payloads.OrphanTime(p.ID); ok && l.began.Sub(at) > old {
		a.is |= aged
	}
	if verify(p.ID, p.Data) != nil {
		a.is |= damaged
	}
}

// objects lists what the object store has.
func (l *look) objects() error {
	for _, prefix := range []string{blob.PrefixBatches, blob.PrefixSegments, blob.PrefixUploads, blob.PrefixFiles} {
		for after := ""; ; {
			page, err := l.Blob.List(l.ctx, prefix, after, queue.MaxPageSize)
			if err != nil {
				return err
			}
			for i := range page.Objects {
				if err := l.object(&page.Objects[i]); err != nil {
					return err
				}
			}
			if after = page.Next(); !page.More {
				break
			}
		}
	}
	return nil
}

func (l *look) object(info *blob.Info) error {
	l.sum.Objects++
	l.sum.Bytes += uint64(max(info.Size, 0))
	if info.Key == blob.OwnerMarkerKey {
		return l.progress()
	}
	if rest, plain := strings.CutPrefix(info.Key, blob.PrefixFiles); plain {
		return l.exported(info, rest)
	}
	a, h := l.account(object{key: info.Key})
	a.is |= there
	a.size = info.Size
	limit := old
	if strings.HasPrefix(info.Key, blob.PrefixUploads) {
		limit = oldUpload
	}
	// A damaged file in local storage has no time.
	if made := queue.MillisOf(info.Modified); info.Modified.IsZero() || l.began.Sub(made) > limit {
		a.is |= aged
	} else if made <= l.began { // a newer one may be named by a record that was read before it
		a.due = made.Add(limit)
	}
	if l.Data && (!l.again || l.bad[h]) {
		switch err := l.verifyObject(info); {
		case queue.Is(err, queue.KindCorrupt):
			a.is |= damaged
		case err != nil && !queue.Is(err, queue.KindNotFound): // which it is if it was removed since
			return err
		}
	}
	return l.progress()
}

// exported looks at a file for other programs, whose key begins with its topic.
func (l *look) exported(info *blob.Info, rest string) error {
	id, _, _ := strings.Cut(rest, "/")
	topic := queue.TopicID(id)
	if t := l.topics[topic]; !l.ending(topic) && (t == nil || !t.there && t.name == "") {
		l.report(&Finding{ // once for all of the topic's
			Kind: Unreferenced, Harmless: true, Key: blob.PrefixFiles + id + "/", Text: "each file is of a topic that is gone",
			Effect: roomOnly, Remedy: byCompactor, fix: l.removing(topic),
		})
		return l.progress()
	}
	if !l.Data {
		return l.progress()
	}
	const magic = "PAR1" // at both ends of a Parquet file
	ends := ""
	for _, at := range []int64{0, max(info.Size-int64(len(magic)), 0)} {
		part, err := l.Blob.Get(l.ctx, info.Key, blob.Span{Pos: at, Len: min(info.Size, int64(len(magic)))}, nil)
		if queue.Is(err, queue.KindNotFound) {
			return nil // it was removed since
		}
		if err != nil {
			return err
		}
		ends += string(part)
	}
	if ends != magic+magic {
		l.report(&Finding{
			Kind: Corrupt, Topic: id, Key: info.Key, File: l.file(object{key: info.Key}), Text: "the Parquet file is not whole",
			Effect: "other programs cannot read it; its messages are not affected", Remedy: restore,
		})
	}
	return l.progress()
}

// wholeBytes is the size up to which an object is read at once, and all batches in it are checked.
const wholeBytes = 64 << 20

// verifyObject reads an object. The driver compares it with its checksum.
func (l *look) verifyObject(info *blob.Info) error {
	if info.Size > wholeBytes || strings.HasPrefix(info.Key, blob.PrefixUploads) {
		r, _, err := l.Blob.Open(l.ctx, info.Key, blob.Span{})
		if err != nil {
			return err
		}
		_, err = io.Copy(io.Discard, r)
		return errors.Join(err, r.Close())
	}
	data, err := l.Blob.Get(l.ctx, info.Key, blob.Span{}, nil)
	if err != nil {
		return err
	}
	return verify(info.Key, data)
}

// verify checks batches that lie one after another.
func verify(key string, data []byte) error {
	for len(data) > 0 {
		h, err := batch.ParseHeader(data)
		if err != nil {
			return err
		}
		if h.Len() > int64(len(data)) {
			return &queue.Error{Op: "check object", Subject: key, Kind: queue.KindCorrupt, Message: "it ends within a batch"}
		}
		if err := batch.Verify(data[:h.Len()]); err != nil {
			return err
		}
		data = data[h.Len():]
	}
	return nil
}

// trouble says what is wrong with bytes; "" for nothing.
func (a *account) trouble() (kind Kind, text string) {
	counted := a.total > 0 && a.is&unowned == 0
	switch {
	case a.is&needed != 0 && a.is&there == 0:
		return Missing, "it is gone"
	case a.is&needed != 0 && a.size < a.end:
		return Corrupt, "it is shorter than it was"
	case a.is&damaged != 0 && a.is&known != 0:
		return Corrupt, "its bytes differ from their checksum, but no message that can be read lies there"
	case counted && a.live > a.total:
		return Inconsistent, "more messages refer to it than it was made for"
	case a.is&(there|aged|noted) != there|aged:
		return "", ""
	case a.is&known == 0:
		return Unreferenced, "nothing refers to it"
	case counted && a.live+a.gone < a.total:
		return Unreferenced, "a part of it was never used, so it would never be removed"
	}
	return "", ""
}

// judgeBytes looks at all accounts: in the first look it notes the bad ones, in the second it reports those.
func (l *look) judgeBytes() {
	for h, a := range l.accounts {
		if a.due > 0 && a.is&(known|noted) == 0 {
			l.sum.Young++
			l.sum.YoungBytes += uint64(max(a.size, 0))
			if due := a.due.Time(); due.After(l.sum.YoungUntil) {
				l.sum.YoungUntil = due
			}
		}
		kind, text := a.trouble()
		if !l.again && kind != "" && len(l.bad) < maxSuspects {
			l.bad[h] = true
		}
		name := l.names[h]
		if kind == "" || name.key == "" || l.told[name.key] || kind == Missing {
			continue // nothing is wrong, or its messages are reported
		}
		f := &Finding{Kind: kind, Key: name.key, File: l.file(name), Text: text, Effect: roomOnly, Remedy: byCompactor, Harmless: true}
		switch kind {
		case Unreferenced:
			f.fix = func(context.Context) error { return nil } // the compactor does it
		case Inconsistent:
			f.Harmless, f.Effect, f.Remedy = false, "it may be removed while messages need it", fault
		case Corrupt:
			f.Effect, f.Remedy = "no message is affected", "nothing: it goes with its last message"
		}
		l.found = append(l.found, f)
	}
}

func (l *look) file(o object) string {
	if o.inline || l.File == nil {
		return ""
	}
	return l.File(o.key)
}
