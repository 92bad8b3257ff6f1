package ownership

import (
	"encoding/binary"
	"encoding/json"
	"fmt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Encode returns a request or response of a call: the header as JSON, followed by attachments such as message bodies.
// Each part is preceded by its length.
func Encode(header any, attachments ...[]byte) ([]byte, error) {
	encoded, err := json.Marshal(header)
	if err != nil {
		return nil, fmt.Errorf("encode a call: %w", err)
	}
	size := binary.MaxVarintLen32 + len(encoded)
	for _, attachment := range attachments {
		size += binary.MaxVarintLen32 + len(attachment)
	}
	frame := appendPart(make([]byte, 0, size), encoded)
	for _, attachment := range attachments {
		frame = appendPart(frame, attachment)
	}
	return frame, nil
}

func appendPart(frame, part []byte) []byte {
	return append(binary.AppendUvarint(frame, uint64(len(part))), part...)
}

// Decode reverses Encode. The attachments share the memory of frame.
func Decode(frame []byte, header any) (attachments [][]byte, _ error) {
	var parts [][]byte
	for len(frame) > 0 {
		size, n := binary.Uvarint(frame)
		if n <= 0 || size > uint64(len(frame)-n) {
			return nil, queue.Invalid("call", nil, "is truncated")
		}
		end := n + int(size)
		parts = append(parts, frame[n:end:end])
		frame = frame[end:]
	}
	if len(parts) == 0 || json.Unmarshal(parts[0], header) != nil {
		return nil, queue.Invalid("call", nil, "has no valid header")
	}
	return parts[1:], nil
}
