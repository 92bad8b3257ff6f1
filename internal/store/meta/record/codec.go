package record

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// codecVersion is the version of the frame and of the existing fields' encoding. Golden files in testdata pin it.
//
// A new field does not need a new version, but must be omitted while it is empty. Older programs
// then read every record that does not use the field, and reject the others instead of dropping the field.
const codecVersion = 1

// codecVersionAdvisory marks a frame with an advisory section. Its body is encoded as in codecVersion.
const codecVersionAdvisory = 2

// A record is stored as a frame, with big-endian integers:
//
//	0   kind of the record
//	1   codec version
//	2   version token, 8 bytes
//	10  CRC32C of the partition key, a NUL, the sort key, and all other bytes of the frame, 4 bytes
//	14  body; with codecVersionAdvisory, a varint length and the advisory section precede it
//
// Binary bodies omit the fields that the key contains, such as the segment or payload ID. The checksum covers the key,
// so a frame stored under the wrong key is detected.
const (
	frameCRC  = 10
	frameBody = 14
)

// Encode appends the frame of item to dst. Equal items produce equal bytes. It returns KindTooLarge for a frame above
// meta.MaxRecordBytes and KindInvalid for a record that cannot be stored; the result is then undefined beyond the
// original length of dst. Encode neither reads nor sets item.Size.
func Encode(dst []byte, item *meta.Item) ([]byte, error) { return encode(dst, item, nil) }

func encode(dst []byte, item *meta.Item, tails Tails) ([]byte, error) {
	start := len(dst)
	dst = append(dst, byte(item.Record.Kind()), codecVersion)
	dst = binary.BigEndian.AppendUint64(dst, frameToken(item))
	dst = append(dst, 0, 0, 0, 0)
	advisory, err := storedAdvisory(item.Record)
	if err != nil {
		return dst, err
	}
	if !advisory.IsZero() {
		dst[start+1] = codecVersionAdvisory
		dst = binary.AppendUvarint(dst, uint64(len(advisory.encoded)))
		dst = append(dst, advisory.encoded...)
	}
	dst, err = encodeBody(dst, item.Record, tails)
	if err != nil {
		return dst, err
	}
	frame := dst[start:]
	if len(frame) > meta.MaxRecordBytes {
		e := queue.TooLarge("record", meta.MaxRecordBytes, int64(len(frame)))
		e.Op, e.Subject = "encode "+item.Record.Kind().String(), item.Record.Key().String()
		return dst, e
	}
	binary.BigEndian.PutUint32(frame[frameCRC:], frameSum(item.Record.Key(), frame))
	return dst, nil
}

// storedAdvisory returns the advisory section of a record's frame.
func storedAdvisory(r meta.Record) (Advisory, error) {
	if sub, ok := r.(*Subscription); ok {
		return sub.Advisory.withSettings(sub.AdvisorySettings)
	}
	if advisory := AdvisoryOf(r); advisory != nil {
		return *advisory, nil
	}
	return Advisory{}, nil
}

func encodeBody(dst []byte, r meta.Record, tails Tails) ([]byte, error) {
	if constructorOf(r.Kind()) == nil {
		return dst, &queue.Error{Op: "encode record", Kind: queue.KindInvalid, Message: fmt.Sprintf("%T is not a record of this store", r)}
	}
	if r, ok := r.(binaryRecord); ok {
		c := coder{b: dst, tails: tails}
		r.code(&c)
		if c.err != nil {
			return dst, c.err
		}
		return c.b, nil
	}
	body, err := json.Marshal(r)
	if err != nil {
		return dst, &queue.Error{Op: "encode " + r.Kind().String(), Subject: r.Key().String(), Kind: queue.KindInvalid, Err: err}
	}
	return append(dst, body...), nil
}

// frameSum returns the CRC32C of a key and its frame, excluding the checksum field.
func frameSum(key meta.Key, frame []byte) uint32 {
	table := crc32.MakeTable(crc32.Castagnoli) // the library caches the table
	sum := textSum(textSum(0, table, key.PK), table, "\x00")
	sum = textSum(sum, table, key.SK)
	sum = crc32.Update(sum, table, frame[:frameCRC])
	return crc32.Update(sum, table, frame[frameBody:])
}

// textSum is crc32.Update for a short string. The library accepts only bytes, and converting each key would allocate.
func textSum(sum uint32, table *crc32.Table, text string) uint32 {
	sum = ^sum
	for i := range len(text) {
		sum = table[byte(sum)^text[i]] ^ sum>>8
	}
	return ^sum
}

// Decode decodes the frame that is stored under key, and sets the item's Size to len(data). It does not retain data.
// Every error is KindCorrupt with a *meta.Damaged: a wrong checksum, an unknown kind or version, a body that does not
// parse completely, or a record that belongs under another key.
func Decode(key meta.Key, data []byte) (meta.Item, error) {
	rec, err := decodeFrame(key, data)
	if err != nil {
		d := &meta.Damaged{At: key, Err: err}
		if Intact(key, data) {
			d.Cause = meta.CauseFormat
		}
		return meta.Item{}, d.Corrupt()
	}
	return meta.Item{Record: rec, Version: applyFrameToken(rec, binary.BigEndian.Uint64(data[2:])), Size: len(data)}, nil
}

// DecodeUnlessKnown is like Decode, but returns the known item if the frame is intact and has not changed.
func DecodeUnlessKnown(key meta.Key, data []byte, known *meta.KnownItems) (meta.Item, error) {
	if known != nil && Intact(key, data) {
		item, found := known.Find(key, meta.Version(binary.BigEndian.Uint64(data[2:])))
		if found && item.Size == len(data) {
			return item, nil
		}
	}
	return Decode(key, data)
}

// Intact reports whether a frame and its key match the frame's checksum.
func Intact(key meta.Key, frame []byte) bool {
	return len(frame) >= frameBody && binary.BigEndian.Uint32(frame[frameCRC:]) == frameSum(key, frame)
}

func decodeFrame(key meta.Key, data []byte) (meta.Record, error) {
	if len(data) < frameBody {
		return nil, io.ErrUnexpectedEOF
	}
	if !Intact(key, data) {
		return nil, errors.New("checksum does not match")
	}
	var rec meta.Record
	var err error
	switch kind := meta.Kind(data[0]); data[1] {
	case codecVersion:
		rec, err = decodeBody(kind, key, data[frameBody:])
	case codecVersionAdvisory:
		rec, err = decodeAdvisoryAndBody(kind, key, data[frameBody:])
	default:
		return nil, fmt.Errorf("codec version %d is unknown: another version of Spillway wrote the store; run that one, or newer", data[1])
	}
	if err != nil {
		return nil, err
	}
	if got := rec.Key(); got != key {
		return nil, fmt.Errorf("the record belongs under %q", got.String())
	}
	return rec, nil
}

func decodeAdvisoryAndBody(kind meta.Kind, key meta.Key, data []byte) (meta.Record, error) {
	c := coder{b: data, reading: true}
	var section []byte
	c.data(&section)
	if c.err != nil {
		return nil, fmt.Errorf("advisory section: %w", c.err)
	}
	rec, err := decodeBody(kind, key, c.b)
	if err != nil {
		return nil, err
	}
	advisory := AdvisoryOf(rec)
	if advisory == nil {
		return nil, fmt.Errorf("a %s record cannot have an advisory section", kind)
	}
	*advisory, err = DecodeAdvisory(section)
	if sub, ok := rec.(*Subscription); ok {
		sub.AdvisorySettings = advisory.settings()
	}
	return rec, err
}

func decodeBody(kind meta.Kind, key meta.Key, body []byte) (meta.Record, error) {
	construct := constructorOf(kind)
	if construct == nil {
		return nil, fmt.Errorf("unknown record kind %d", uint8(kind))
	}
	r := construct()
	if r, ok := r.(binaryRecord); ok {
		if !r.setKey(key) {
			return nil, errWrongKey
		}
		c := coder{b: body, reading: true}
		r.code(&c)
		return r, c.end()
	}
	return r, decodeJSON(r, body)
}

// decodeJSON rejects unknown fields, because this program would lose them when it writes the record back.
func decodeJSON(r meta.Record, body []byte) error {
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	if err := d.Decode(r); err != nil {
		return err
	}
	if d.InputOffset() != int64(len(body)) {
		return errors.New("trailing bytes after the record")
	}
	return nil
}

// kinds has the constructor of each kind of record, which returns an empty one to decode into.
var kinds = [...]func() meta.Record{
	meta.KindName:             newRecord[Name],
	meta.KindTopic:            newRecord[Topic],
	meta.KindSegment:          newRecord[Segment],
	meta.KindHead:             newRecord[Head],
	meta.KindPage:             newRecord[RefPage],
	meta.KindPayload:          newRecord[Payload],
	meta.KindSubscription:     newRecord[Subscription],
	meta.KindCursor:           newRecord[Cursor],
	meta.KindDelayed:          newRecord[Delayed],
	meta.KindRedirect:         newRecord[Redirect],
	meta.KindAttempt:          newRecord[Attempt],
	meta.KindLease:            newRecord[Lease],
	meta.KindWork:             newRecord[Work],
	meta.KindGarbage:          newRecord[Garbage],
	meta.KindObjectReference:  newRecord[ObjectReference],
	meta.KindObjectRelease:    newRecord[ObjectRelease],
	meta.KindTombstone:        newRecord[Tombstone],
	meta.KindProgress:         newRecord[Progress],
	meta.KindRemoval:          newRecord[Removal],
	meta.KindRebalanceRequest: newRecord[RebalanceRequest],
	meta.KindLoadSample:       newRecord[LoadSample],
	meta.KindEvent:            newRecord[Event],
	meta.KindLeafDue:          newRecord[LeafDue],
	meta.KindChainMark:        newRecord[ChainMark],
	meta.KindProducer:         newRecord[ProducerRecord],
	meta.KindRetentionWork:    newRecord[RetentionWork],
	meta.KindRetained:         newRecord[Retained],
	meta.KindFiles:            newRecord[FilesCheckpoint],
	meta.KindCleaner:          newRecord[CleanerCheckpoint],
	meta.KindArchivedSegment:  newRecord[ArchivedSegment],
	meta.KindArchive:          newRecord[Archive],
	meta.KindFork:             newRecord[Fork],
	meta.KindReaderGroup:      newRecord[ReaderGroup],
	meta.KindReaderMember:     newRecord[ReaderMember],
	meta.KindTriggerState:     newRecord[TriggerState],
	meta.KindConsumers:        newRecord[Consumers],
	meta.KindRateBuckets:      newRecord[RateBuckets],
	meta.KindDedup:            newRecord[Dedup],
	meta.KindDedupOutcome:     newRecord[DedupOutcome],
	meta.KindJobIndex:         newRecord[JobIndex],
	meta.KindSchedule:         newRecord[Schedule],
	meta.KindOccurrence:       newRecord[Occurrence],
	meta.KindRedrive:          newRecord[Redrive],
	meta.KindRedriveRequest:   newRecord[RedriveRequest],
	meta.KindFormat:           newRecord[Format],
	meta.KindServer:           newRecord[Server],
	meta.KindAssignments:      newRecord[Assignments],
	meta.KindPeerSecret:       newRecord[PeerSecret],
	meta.KindSigningKey:       newRecord[SigningKey],
	meta.KindOutboxCheckpoint: newRecord[OutboxCheckpoint],
	meta.KindLossReport:       newRecord[LossReport],
	meta.KindRoster:           newRecord[Roster],
	meta.KindRosterTimes:      newRecord[RosterTimes],
	meta.KindGroupPosition:    newRecord[GroupPosition],
	meta.KindGroupMembers:     newRecord[GroupMembers],
	meta.KindActivity:         newRecord[Activity],
	meta.KindJobCounter:       newRecord[JobCounter],
	meta.KindKeyList:          newRecord[KeyList],
	meta.KindCancelMarks:      newRecord[CancelMarks],
	meta.KindJobProgress:      newRecord[JobProgress],
	meta.KindUnlocatedJobs:    newRecord[UnlocatedJobs],
}

func newRecord[T any, P interface {
	*T
	meta.Record
}]() meta.Record {
	return P(new(T))
}

// constructorOf returns nil for an unknown kind.
func constructorOf(k meta.Kind) func() meta.Record {
	if int(k) < len(kinds) {
		return kinds[k]
	}
	return nil
}
