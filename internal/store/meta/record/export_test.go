package record

import (
	"encoding/binary"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// FixChecksum sets the correct checksum for whatever the frame contains.
func FixChecksum(key meta.Key, frame []byte) {
	if len(frame) >= frameBody {
		binary.BigEndian.PutUint32(frame[frameCRC:], frameSum(key, frame))
	}
}

// OneOfEachKind returns an empty record of every kind that the codec knows.
func OneOfEachKind() (records []meta.Record) {
	for _, construct := range kinds {
		if construct != nil {
			records = append(records, construct())
		}
	}
	return records
}
