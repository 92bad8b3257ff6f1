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

// orphanAge is the age at which bytes without an owner are reported. A running compactor has deleted them by then.
// Uploads get longer, because they may wait a day before they are submitted.
const (
	orphanAge       = 24 * time.Hour
	orphanUploadAge = 2 * orphanAge
)

// object identifies an object, a payload record (if inline is set), or the share of either that is owned under an
// object reference.
type object struct {
	key       string
	inline    bool
	reference string
}

// account collects the state of an object and the counts of its owners during a scan.
type account struct {
	// total is the number of messages that should have owners. live of them are owned by refs, and released by refs
	// that were dropped.
	total, live, released uint32
	// crc is the checksum that a ref states for an uploaded body, if hasCRC is set.
	crc   uint32
	flags flags
	// end is the minimum size that the refs require, and size the actual size.
	end, size int64
	// agedAt is when the object becomes old enough to be reported.
	agedAt queue.Millis
}

type flags uint8

const (
	exists flags = 1 << iota
	// needed means that the object holds a readable message.
	needed
	// known means that a ref, an object reference or one of the compactor's records names the object.
	known
	// inGarbage means that a garbage record names the object, so the compactor will process it.
	inGarbage
	// damaged means that the object does not match its checksum.
	damaged
	// aged means that the object is older than any request that may still be in flight.
	aged
	// totalUnknown means that a ref does not state how many messages are owned in total.
	totalUnknown
	hasCRC
)

var hashSeed = maphash.MakeSeed()

func (sc *scan) account(o object) (*account, uint64) {
	h := maphash.Comparable(hashSeed, o)
	a := sc.accounts[h]
	if a == nil {
		a = &account{}
		sc.accounts[h] = a
	}
	if sc.second && sc.bad[h] != "" {
		sc.names[h] = o
	}
	return a, h
}

// addRefs accounts for the refs of a record. The second scan also reads the messages whose object seems bad.
func (sc *scan) addRefs(r meta.Record) (err error) {
	for ref := range record.RefsIn(r) {
		delayed := ref.Segment == ""
		readable := delayed || ref.End() > sc.segment(ref.Segment).start
		switch h := sc.addRef(ref.Ref, readable); {
		case !sc.second || sc.bad[h] == "":
		case delayed:
			err = sc.rereadDelayed(ownerOf(r.Key()).topic, ref.Ref)
		case readable && !sc.Payloads.Unreadable(ref.Ref, sc.start):
			err = sc.reread(ref.Segment, ref.Offset, ref.Ref)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addRef accounts for one ref, and returns the hash of its object.
func (sc *scan) addRef(r *record.Ref, read bool) uint64 {
	a, h := sc.account(object{key: r.Object, inline: r.Inline})
	a.flags |= known
	if read && !sc.Payloads.Unreadable(r, sc.start) {
		a.flags |= needed
		a.end = max(a.end, r.Pos+r.Len)
		if r.Kind == record.RefPayload && r.HasCRC && r.Pos == 0 && strings.HasPrefix(r.Object, blob.PrefixUploads) {
			a.crc = r.CRC
			a.flags |= hasCRC
		}
	}
	run := r.Owned()
	own := sc.accountOf(&run)
	own.live += r.Count
	return h
}

// accountOf returns the account that a run counts towards.
func (sc *scan) accountOf(r *record.Run) *account {
	a, _ := sc.account(object{r.Object, r.Inline, r.Reference})
	a.total = max(a.total, r.Total)
	if r.Total == 0 {
		a.flags |= totalUnknown
	}
	return a
}

// addOwnership accounts for the records that hold bytes or track their ownership.
func (sc *scan) addOwnership(rec meta.Record) error {
	switch r := rec.(type) {
	case *record.Payload:
		sc.addPayload(r)
	case *record.Delayed:
		if len(r.Slots) != int(r.Ref.Count) {
			sc.reportInvalid(r, fmt.Errorf("a delayed entry has slots for %d of %d messages", len(r.Slots), r.Ref.Count),
				"these messages may never become visible")
		}
		if r.Ref.Dropped() {
			sc.reportInvalid(r, errors.New("a delayed entry names no object"), effectUnreadable)
		}
	case *record.Garbage:
		return sc.addGarbage(r)
	case *record.ObjectRelease:
		sc.accountOf(&r.Run).released += r.Run.Count
	case *record.ObjectReference:
		a, _ := sc.account(object{key: r.Object, inline: r.Inline})
		a.flags |= known
		reference, _ := sc.account(object{r.Object, r.Inline, r.ID})
		reference.flags |= exists
		reference.total = max(reference.total, r.Total)
	case *record.Tombstone:
		a, _ := sc.account(object{key: r.Object, inline: r.Inline})
		a.flags |= known
	}
	return nil
}

func (sc *scan) addGarbage(g *record.Garbage) error {
	runs, gone := g.Runs, !g.Pending && !g.Recheck
	if move := g.PageMove(); move != nil {
		a, _ := sc.account(object{key: move.Object})
		a.flags |= known | inGarbage
		lists, err := sc.log.RunLists(sc.ctx, move)
		if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
			return nil // the object was never put or is already deleted; if it is damaged, that is reported separately
		} else if err != nil {
			return err
		}
		runs, gone = lists.Old, !g.Pending
	}
	for i := range runs {
		a, _ := sc.account(object{key: runs[i].Object, inline: runs[i].Inline})
		a.flags |= known | inGarbage
		if gone {
			sc.accountOf(&runs[i]).released += runs[i].Count
		}
	}
	return nil
}

func (sc *scan) addPayload(p *record.Payload) {
	a, _ := sc.account(object{key: p.ID, inline: true})
	a.flags |= exists
	a.size = int64(len(p.Data))
	if at, ok := sc.Payloads.OrphanTime(p.ID); ok && sc.start.Sub(at) > orphanAge+sc.OrphanDelay {
		a.flags |= aged
	}
	if verify(p.ID, p.Data) != nil {
		a.flags |= damaged
	}
}

// scanObjects scans the object store.
func (sc *scan) scanObjects() error {
	for info, err := range blob.Objects(sc.ctx, sc.Blob, blob.PrefixBatches, blob.PrefixSegments, blob.PrefixUploads, blob.PrefixFiles) {
		if err != nil {
			return err
		}
		if err := sc.addObject(&info); err != nil {
			return err
		}
	}
	return nil
}

func (sc *scan) addObject(info *blob.Info) error {
	if strings.HasPrefix(info.Key, blob.OwnerTokenPrefix) { // their number varies, and operators compare the counts of copies
		return nil
	}
	sc.sum.Objects++
	sc.sum.Bytes += uint64(max(info.Size, 0))
	if _, isNote := blob.UploadOfNote(info.Key); isNote || !blob.IsCollectable(info.Key) { // no record refers to these
		return sc.progress()
	}
	if rest, isFile := strings.CutPrefix(info.Key, blob.PrefixFiles); isFile {
		return sc.checkExportedFile(info, rest)
	}
	a, h := sc.account(object{key: info.Key})
	a.flags |= exists
	a.size = info.Size
	limit := orphanAge
	if strings.HasPrefix(info.Key, blob.PrefixUploads) {
		limit = orphanUploadAge
	} else if strings.HasPrefix(info.Key, blob.PrefixBatches) {
		limit += sc.OrphanDelay
	}
	// A damaged file in local storage has no modification time.
	if created := queue.MillisOf(info.Modified); info.Modified.IsZero() || sc.start.Sub(created) > limit {
		a.flags |= aged
	} else if created <= sc.start { // the refs to a newer object may have been committed after the scan read their records
		a.agedAt = created.Add(limit)
	}
	if sc.Data && (!sc.second || sc.bad[h] != "") {
		switch err := sc.verifyObject(info, a); {
		case queue.Is(err, queue.KindCorrupt):
			a.flags |= damaged
		case err != nil && !queue.Is(err, queue.KindNotFound): // NotFound: deleted since the listing
			return err
		}
	}
	return sc.progress()
}

// checkExportedFile checks an exported Parquet file. rest is its key without the prefix, and starts with the topic's
// ID.
func (sc *scan) checkExportedFile(info *blob.Info, rest string) error {
	id, _, _ := strings.Cut(rest, "/")
	topic := queue.TopicID(id)
	if t := sc.topics[topic]; !sc.hasRemoval(topic) && (t == nil || !t.exists && t.name == "") {
		sc.report(&Finding{ // one finding for all files of the topic
			Kind: Unreferenced, Harmless: true, Key: blob.PrefixFiles + id + "/", Text: "these files belong to a topic that no longer exists",
			Effect: effectSpace, Remedy: remedyCompactor, fix: sc.fixByRemoval(topic),
		})
		return sc.progress()
	}
	if !sc.Data {
		return sc.progress()
	}
	const magic = "PAR1" // at both ends of a Parquet file
	ends := ""
	for _, at := range []int64{0, max(info.Size-int64(len(magic)), 0)} {
		part, err := sc.Blob.Get(sc.ctx, info.Key, blob.Span{Pos: at, Len: min(info.Size, int64(len(magic)))}, nil)
		if queue.Is(err, queue.KindNotFound) {
			return nil // deleted since the listing
		}
		if err != nil {
			return err
		}
		ends += string(part)
	}
	if ends != magic+magic {
		sc.report(&Finding{
			Kind: Corrupt, Topic: id, Key: info.Key, File: sc.file(object{key: info.Key}), Text: "the Parquet file is incomplete",
			Effect: "other programs cannot read it; its messages are not affected", Remedy: remedyRestore(),
		})
	}
	return sc.progress()
}

// maxInMemoryBytes is the largest object that is read into memory to verify every batch in it.
const maxInMemoryBytes = 64 << 20

// verifyObject reads an object, which makes the driver verify its checksum. An upload whose checksum the store does not
// keep is compared with that of its message.
func (sc *scan) verifyObject(info *blob.Info, a *account) error {
	if info.Size > maxInMemoryBytes || strings.HasPrefix(info.Key, blob.PrefixUploads) {
		r, stored, err := sc.Blob.Open(sc.ctx, info.Key, blob.Span{})
		if err != nil {
			return err
		}
		if stored.UnknownCRC32C && a.flags&hasCRC != 0 && a.end == stored.Size {
			return verifyStream(info.Key, r, a.crc, true)
		}
		return verifyStream(info.Key, r, 0, false)
	}
	data, err := sc.Blob.Get(sc.ctx, info.Key, blob.Span{}, nil)
	if err != nil {
		return err
	}
	return verify(info.Key, data)
}

// verify verifies a sequence of encoded batches.
func verify(key string, data []byte) error {
	for len(data) > 0 {
		h, err := batch.ParseHeader(data)
		if err != nil {
			return err
		}
		if h.Len() > int64(len(data)) {
			return &queue.Error{Op: "check object", Subject: key, Kind: queue.KindCorrupt, Message: "it ends in the middle of a batch"}
		}
		if err := batch.Verify(data[:h.Len()]); err != nil {
			return err
		}
		data = data[h.Len():]
	}
	return nil
}

// problem returns what is wrong with an object. kind is "" if nothing is.
func (a *account) problem() (kind Kind, text string) {
	counted := a.total > 0 && a.flags&totalUnknown == 0
	switch {
	case a.flags&needed != 0 && a.flags&exists == 0:
		return Missing, "it is missing"
	case a.flags&needed != 0 && a.size < a.end:
		return Corrupt, "it is shorter than when it was written"
	case a.flags&damaged != 0 && a.flags&known != 0:
		return Corrupt, "its data does not match its checksum, but no readable message is in the damaged part"
	case counted && a.live > a.total:
		return Inconsistent, "more messages refer to it than it holds"
	case a.flags&(exists|aged|inGarbage) != exists|aged:
		return "", ""
	case a.flags&known == 0:
		return Unreferenced, "nothing refers to it"
	case counted && a.live+a.released < a.total:
		return Unreferenced, "a part of it was never used, so it would never be removed"
	}
	return "", ""
}

// checkObjects evaluates all accounts. The first scan remembers the bad ones, and the second scan reports those that
// still have the same problem: a new object can seem missing to one scan, and be counted twice by the next during a roll.
func (sc *scan) checkObjects() {
	for h, a := range sc.accounts {
		if a.agedAt > 0 && a.flags&(known|inGarbage) == 0 {
			sc.sum.Young++
			sc.sum.YoungBytes += uint64(max(a.size, 0))
			if due := a.agedAt.Time(); due.After(sc.sum.YoungUntil) {
				sc.sum.YoungUntil = due
			}
		}
		kind, text := a.problem()
		if !sc.second && kind != "" && len(sc.bad) < maxSuspects {
			sc.bad[h] = kind
		}
		name := sc.names[h]
		if kind != sc.bad[h] || name.key == "" || sc.reported[name.key] || kind == Missing {
			continue // nothing is wrong, or the loss is reported with its messages
		}
		f := &Finding{
			Kind: kind, Key: name.key, File: sc.file(name), Text: text, Effect: effectSpace, Remedy: remedyCompactor, Harmless: true,
		}
		switch kind {
		case Unreferenced:
			f.fix = func(context.Context) error { return nil } // CollectAll deletes it
		case Inconsistent:
			f.Harmless, f.Effect, f.Remedy = false, "it may be removed while messages need it", remedyReportBug
		case Corrupt:
			f.Effect, f.Remedy = "no message is affected", "none needed: it is deleted with its last message"
		}
		sc.found = append(sc.found, f)
	}
}

func (sc *scan) file(o object) string {
	if o.inline || sc.File == nil {
		return ""
	}
	return sc.File(o.key)
}

// chunkBytes is roughly how much of a batch is held in memory at once.
const chunkBytes = 32 << 20

// reread reads the messages of a ref whose object seems bad, and reports those that cannot be read.
func (sc *scan) reread(seg queue.SegmentID, off queue.Offset, r *record.Ref) error {
	bad, kind, err := sc.findUnreadable(r)
	for _, at := range bad {
		at.Lo, at.Hi = off+at.Lo, off+at.Hi
		sc.reportLoss(seg, at, sc.newLoss(r, kind))
	}
	return err
}

// rereadDelayed is reread for delayed messages, which are not in a segment yet.
func (sc *scan) rereadDelayed(topic queue.TopicID, r *record.Ref) error {
	bad, kind, err := sc.findUnreadable(r)
	if len(bad) == 0 || err != nil {
		return err
	}
	f := sc.newLoss(r, kind)
	f.Topic = string(topic) // replaced by the name later
	for _, at := range bad {
		f.Messages += uint64(at.Hi - at.Lo)
	}
	f.Text = strings.Replace(f.Text, "these", "delayed", 1)
	sc.found = append(sc.found, f)
	return nil
}

// newLoss returns the finding for lost messages of a ref, without their IDs.
func (sc *scan) newLoss(r *record.Ref, kind queue.Kind) *Finding {
	sc.reported[r.Object] = true
	f := &Finding{
		Kind: Corrupt, Key: r.Object, File: sc.file(object{key: r.Object, inline: r.Inline}),
		Text: "the data of these messages is damaged", Effect: effectUnreadable, Remedy: remedyRestore(),
	}
	if kind == queue.KindNotFound {
		f.Kind, f.Text = Missing, "the data of these messages is missing"
	}
	return f
}

// reportLoss reports a range of unreadable messages. It extends the previous finding if the range is adjacent and has
// the same cause.
func (sc *scan) reportLoss(seg queue.SegmentID, at record.OffsetRange, f *Finding) {
	f.setRange(seg, at.Lo, at.Hi)
	if previous := sc.lost; previous != nil && previous.Segment == seg && sc.lostEnd == at.Lo && previous.Text == f.Text &&
		(previous.Key == f.Key || previous.File == f.File && f.File != "") {
		previous.Last = f.Last
		previous.Messages += f.Messages
	} else {
		sc.lost = f
		sc.found = append(sc.found, f)
	}
	sc.lostEnd = at.Hi
}

// findUnreadable returns the messages of a ref that cannot be read, as indexes within the ref, and the kind of the
// failure. err is set if a store call failed for a temporary reason.
func (sc *scan) findUnreadable(r *record.Ref) (bad []record.OffsetRange, kind queue.Kind, err error) {
	step := r.Count
	if r.Bytes > chunkBytes {
		step = max(1, uint32(int64(r.Count)*chunkBytes/r.Bytes))
	}
	if r.Kind == record.RefBatch {
		if _, _, err := sc.log.Index(sc.ctx, r); isPermanent(err) {
			return []record.OffsetRange{{Lo: 0, Hi: queue.Offset(r.Count)}}, queue.KindOf(err), nil
		}
	}
	for first := uint32(0); first < r.Count; first += step {
		damaged, cause, err := sc.bisect(r, first, min(step, r.Count-first))
		if err != nil {
			return nil, 0, err
		}
		if len(damaged) > 0 {
			bad, kind = append(bad, damaged...), cause
		}
	}
	return record.JoinRanges(bad), kind, nil
}

// bisect reads count messages. If they are corrupt, it bisects them to find the damaged ones.
func (sc *scan) bisect(r *record.Ref, first, count uint32) (bad []record.OffsetRange, kind queue.Kind, err error) {
	err = sc.readMessages(r, first, count)
	switch {
	case err == nil:
		return nil, 0, nil
	case !isPermanent(err):
		return nil, 0, err
	case count == 1 || !queue.Is(err, queue.KindCorrupt):
		return []record.OffsetRange{{Lo: queue.Offset(first), Hi: queue.Offset(first + count)}}, queue.KindOf(err), nil
	}
	half := count / 2
	bad, kind, err = sc.bisect(r, first, half)
	if err != nil {
		return nil, 0, err
	}
	more, cause, err := sc.bisect(r, first+half, count-half)
	if len(more) > 0 {
		kind = cause
	}
	return append(bad, more...), kind, err
}

// isPermanent reports whether a retry would fail with the same error.
func isPermanent(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindNotFound, queue.KindCorrupt, queue.KindInvalid:
		return err != nil
	default:
		return false
	}
}

// readMessages reads count messages of a ref. first is an index within the ref.
func (sc *scan) readMessages(r *record.Ref, first, count uint32) error {
	if r.Kind == record.RefPayload && !r.Inline {
		return sc.verifyBody(r)
	}
	data, base, err := sc.log.Data(sc.ctx, r, r.First+first, count)
	if err != nil || r.Kind == record.RefPayload {
		return err
	}
	index, err := sc.log.ParsedIndex(r, data)
	if err != nil {
		return err
	}
	rd, err := index.Open(data)
	if err != nil {
		return err
	}
	if err := rd.Seek(int(base), int(count)); err != nil {
		return err
	}
	for rd.Next(&sc.message) {
		continue
	}
	return rd.Err()
}

// verifyBody streams an uploaded body, which may be large, and verifies its checksum.
func (sc *scan) verifyBody(r *record.Ref) error {
	in, _, err := sc.Blob.Open(sc.ctx, r.Object, blob.Span{Pos: r.Pos, Len: r.Len})
	if err != nil {
		return err
	}
	return verifyStream(r.Object, in, r.CRC, r.HasCRC)
}

// verifyStream reads and closes in, and verifies its checksum if that is known.
func verifyStream(key string, in io.ReadCloser, crc uint32, known bool) error {
	sum := blob.NewCRC32C()
	_, err := io.Copy(sum, in)
	if err = errors.Join(err, in.Close()); err == nil && known && sum.Sum32() != crc {
		err = &queue.Error{Op: "check body", Subject: key, Kind: queue.KindCorrupt, Message: "it does not match its checksum"}
	}
	return err
}
