package record

import (
	"encoding/binary"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// FixChecksum makes the checksum of a frame right, whatever the frame holds.
func FixChecksum(key meta.Key, frame []byte) {
	if len(frame) >= frameBody {
		binary.BigEndian.PutUint32(frame[frameCRC:], frameSum(key, frame))
	}
}
