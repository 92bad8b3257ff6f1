package boltmeta

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// WALSuffix makes the name of the write-ahead log from that of the store's file.
const WALSuffix = "-wal"

// The format is in docs/internals/formats.md. Each entry begins a block, so that a torn write cannot damage the one before.
const (
	walBytes   = 4 << 20
	blockBytes = 4096
	saltBytes  = 8
	// An entry begins with salt, checksum, its own position and the length of its changes.
	sumAt, positionAt, lengthAt, changesAt = 8, 12, 16, 20
)

// salt tells the entries since a checkpoint from what was in the file before.
type salt [saltBytes]byte

// wal is the write-ahead log, open for appending.
type wal struct {
	f    *os.File
	info os.FileInfo
	salt salt
	end  int
	buf  []byte
	// rewritten estimates what the next checkpoint writes besides the changes.
	rewritten int
}

// createWAL fills the file with zeros, so that later syncs have neither a size nor new blocks to record.
func createWAL(path string) (*wal, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	w := &wal{f: f, buf: make([]byte, blockBytes)}
	// Block by block: the system caches a large write as one piece, and would go through all of it at each sync.
	for at := 0; at < walBytes && err == nil; at += blockBytes {
		_, err = f.Write(w.buf)
	}
	if err == nil {
		w.info, err = f.Stat()
	}
	if err = errors.Join(err, f.Sync(), syncPath(filepath.Dir(path))); err != nil {
		return nil, errors.Join(err, f.Close(), os.Remove(path))
	}
	return w, nil
}

// intact reports whether the next start would find the file as it was made.
func (w *wal) intact() bool {
	at, err := os.Stat(w.f.Name())
	return err == nil && os.SameFile(at, w.info) && at.Size() == walBytes
}

func (w *wal) hasRoom(changes []change) bool {
	size := changesAt
	for _, c := range changes {
		size += 2*binary.MaxVarintLen32 + len(c.key) + len(c.value)
	}
	return w.end+size <= walBytes
}

// append writes an entry and syncs it. After an error the entry may be there or not.
func (w *wal) append(changes []change) error {
	e := append(w.buf[:0], w.salt[:]...)[:changesAt]
	for _, c := range changes {
		e = append(binary.AppendUvarint(e, uint64(len(c.key))), c.key...)
		if c.value == nil {
			e = append(e, 0)
		} else {
			e = append(binary.AppendUvarint(e, uint64(len(c.value))+1), c.value...)
		}
	}
	binary.BigEndian.PutUint32(e[positionAt:], uint32(w.end))
	binary.BigEndian.PutUint32(e[lengthAt:], uint32(len(e)-changesAt))
	binary.BigEndian.PutUint32(e[sumAt:], entrySum(e))
	e = append(e, make([]byte, wholeBlocks(len(e))-len(e))...)
	w.buf = e
	if _, err := w.f.WriteAt(w.buf, int64(w.end)); err != nil {
		return err
	}
	w.end += len(w.buf)
	return dataSync(w.f)
}

// entrySum covers the salt: a torn write may have put a new one before an old entry.
func entrySum(e []byte) uint32 {
	table := crc32.MakeTable(crc32.Castagnoli)
	return crc32.Update(crc32.Checksum(e[:sumAt], table), table, e[positionAt:])
}

func wholeBlocks(n int) int { return (n + blockBytes - 1) / blockBytes * blockBytes }

// parseWAL gives the changes of all entries with the salt, in order. Only the last entry can be torn by a crash, so a good
// one after a bad one means damage.
func parseWAL(data []byte, s salt) (changes []change, err error) {
	if len(data) != walBytes {
		return nil, fmt.Errorf("it has %d bytes, not %d", len(data), walBytes)
	}
	for at, end := 0, 0; at < len(data); at = max(end, at+blockBytes) {
		e := data[at:]
		size := changesAt + int64(binary.BigEndian.Uint32(e[lengthAt:]))
		if !bytes.HasPrefix(e, s[:]) || size > int64(len(e)) || binary.BigEndian.Uint32(e[sumAt:]) != entrySum(e[:size]) {
			continue
		}
		more, ok := parseChanges(e[changesAt:size])
		if !ok || at != end || binary.BigEndian.Uint32(e[positionAt:]) != uint32(at) {
			return nil, fmt.Errorf("the entry at byte %d is unreadable", end)
		}
		changes, end = append(changes, more...), at+wholeBlocks(int(size))
	}
	return changes, nil
}

func parseChanges(b []byte) (changes []change, ok bool) {
	for len(b) > 0 {
		size, n := binary.Uvarint(b)
		if n <= 0 || size < 2 || size > uint64(len(b)-n) {
			return nil, false
		}
		c := change{key: string(b[n:][:size])}
		b = b[n:][size:]
		if size, n = binary.Uvarint(b); n <= 0 || size > uint64(len(b)-n)+1 || c.key[0] > inExpiry {
			return nil, false
		}
		if b = b[n:]; size > 0 {
			c.value, b = b[:size-1], b[size-1:]
		}
		changes = append(changes, c)
	}
	return changes, true
}

// readWAL is parseWAL for a file. It syncs what a killed process may have left unsynced, if it can.
func readWAL(path string, s salt) ([]change, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, &queue.Error{
			Op: "open store", Subject: path, Kind: queue.KindCorrupt, Message: "the file is missing, and has the latest changes: put it back",
		}
	} else if err != nil {
		return nil, translate("open store", path, err)
	}
	_ = syncPath(path)
	changes, err := parseWAL(data, s)
	if err != nil {
		return nil, &queue.Error{Op: "open store", Subject: path, Kind: queue.KindCorrupt, Message: "the file is damaged", Err: err}
	}
	return changes, nil
}
