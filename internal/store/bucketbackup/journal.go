package bucketbackup

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
)

const (
	// A block of the journal has its length and its CRC32C, little endian, and then entries.
	blockHeaderBytes = 8
	// minJournalGrowth is by how much a journal must have grown, beyond doubling, before it is rewritten.
	minJournalGrowth = 1 << 20
)

// journal is the folder's copy of the index. Appends are not synced and may fail: any prefix of the journal is an earlier index,
// which only makes the next start upload some objects again.
type journal struct {
	dir string
	// size includes the appends that have failed. rewrittenSize is the size after the last rewrite.
	size, rewrittenSize int64
	// intact is false after a failure, because a later block must not follow a missing one.
	intact bool
}

func (j *journal) path() string { return filepath.Join(j.dir, JournalName) }

// load returns the index and the pending changes in the intact blocks, and sets size to the length of those blocks.
func (j *journal) load() (*index, cut) {
	x, pending := newIndex(), newCut()
	apply := func(kind byte, key string, entries *entryReader) error {
		switch kind {
		case setRecord:
			pending.records[key] = entries.field()
		case deleteRecord:
			pending.records[key] = nil
		case pendingObject:
			pending.created[key] = true
		default:
			return x.apply(kind, key, entries)
		}
		return nil
	}
	rest, _ := os.ReadFile(j.path()) // an error leaves a prefix
	for len(rest) >= blockHeaderBytes {
		end := blockHeaderBytes + int64(binary.LittleEndian.Uint32(rest))
		if end > int64(len(rest)) || binary.LittleEndian.Uint32(rest[4:]) != checksum(JournalName, rest[blockHeaderBytes:end]) ||
			applyEncoded(rest[blockHeaderBytes:end], apply) != nil {
			break
		}
		rest, j.size = rest[end:], j.size+end
	}
	return x, pending
}

// appendRecords appends the changed records in the form in which load returns them as pending.
func (c *cut) appendRecords(entries []byte) []byte {
	for key, value := range c.records {
		entries = appendRecord(entries, key, value)
	}
	return entries
}

func encodeBlock(entries []byte) []byte {
	header := binary.LittleEndian.AppendUint32(nil, uint32(len(entries)))
	return append(binary.LittleEndian.AppendUint32(header, checksum(JournalName, entries)), entries...)
}

// add records entries that have been applied to x.
func (j *journal) add(entries []byte, x *index) {
	j.size += blockHeaderBytes + int64(len(entries))
	if j.size > 2*j.rewrittenSize+minJournalGrowth {
		_ = j.rewrite(x.encode()) // repeated after further growth
	} else if j.intact {
		f, err := os.OpenFile(j.path(), os.O_WRONLY|os.O_APPEND, 0)
		if err == nil {
			_, err = f.Write(encodeBlock(entries))
			err = errors.Join(err, f.Close())
		}
		j.intact = err == nil
	}
}

// rewrite replaces the journal durably.
func (j *journal) rewrite(entries []byte) error {
	block := encodeBlock(entries)
	j.size, j.rewrittenSize = int64(len(block)), int64(len(block))
	err := osfile.WriteFile(j.path(), block, 0o600)
	j.intact = err == nil
	return err
}
