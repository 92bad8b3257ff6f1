package rest

import (
	"cmp"
	"encoding/base64"
	"net/http"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Limits of responses and the memory budget count encoded bytes: JSON needs six bytes for a control character, and base64 four
// for every three.

// maxEscapedBytes is the longest form of one byte in a JSON string.
const maxEscapedBytes = len(`\u0000`)

// room is how many more bytes of encoded messages fit into a response that has used so many.
func (s *server) room(used int) int {
	return int(cmp.Or(s.MaxResponseBytes, queue.MaxClaimBytes)) - closingBytes - used
}

// escapedLen is the length of what appendEscaped appends.
func escapedLen[T string | []byte](text T) int {
	n := len(text)
	for i := range len(text) {
		switch c := text[i]; {
		case c == '"', c == '\\', c == '\b', c == '\f', c == '\n', c == '\r', c == '\t':
			n++
		case c < ' ':
			n += maxEscapedBytes - 1
		case c == 0xe2 && i+2 < len(text) && text[i+1] == 0x80 && text[i+2]&^1 == 0xa8:
			n += maxEscapedBytes - 3
		}
	}
	return n
}

// encodedLen is the length of a body or key in JSON: as text if it is UTF-8, and otherwise in base64.
func encodedLen(b []byte) int {
	if utf8.Valid(b) {
		return escapedLen(b)
	}
	return base64.StdEncoding.EncodedLen(len(b))
}

// measure reports whether a message with its body fits into room bytes. If it does not, shorterInBase64 says whether base64 would
// shorten its body. A message that fits whatever its bytes are is not scanned.
func measure(claimed bool, d *wire.Delivered, room int) (fits, shorterInBase64 bool) {
	if messageRoom+maxEscapedBytes*(len(d.Body)+len(d.Key)+len(d.Headers)+len(d.DedupID)) <= room {
		return true, false
	}
	bare := *d
	bare.Body = nil
	body := encodedLen(d.Body)
	if len(appendMessageAs(nil, claimed, &bare, !utf8.Valid(d.Body), nil))+body <= room {
		return true, false
	}
	return false, body > base64.StdEncoding.EncodedLen(len(d.Body))
}

// delayedSize is about the length of a delayed message in JSON. inBase64 says that its body is too long as text.
func (s *server) delayedSize(m *delay.Message) (size int, inBase64 bool) {
	size = messageRoom + encodedLen(m.Key)
	for name, value := range m.Headers {
		size += escapedLen(name) + escapedLen(value) + len(`"":"",`)
	}
	body, encoded := encodedLen(m.Body), base64.StdEncoding.EncodedLen(len(m.Body))
	if body > encoded && body > s.room(size) {
		return size + encoded, true
	}
	return size + body, false
}

// delayedListing asks for a page of unexpired delayed messages with their bodies, bounded by its encoded size.
func (s *server) delayedListing(cursor string, limit int) delay.ListOptions {
	return delay.ListOptions{Cursor: cursor, Limit: limit, Bodies: true, Unexpired: true, Size: func(m *delay.Message) int64 {
		size, _ := s.delayedSize(m)
		return int64(size)
	}}
}

// delayedMessages converts delayed messages with their bodies, and reserves the memory of their JSON.
func (s *server) delayedMessages(c *call, page ...delay.Message) ([]wire.Message, error) {
	out, total := make([]wire.Message, len(page)), 0
	for i := range page {
		size, inBase64 := s.delayedSize(&page[i])
		if out[i], total = delayedMessage(&page[i], true), total+size; inBase64 {
			out[i].Body, out[i].BodyBase64 = nil, new(base64.StdEncoding.EncodeToString(page[i].Body))
		}
	}
	return out, reserveMemory(c.w, c.Request, total)
}

// reserveMemory counts n more bytes of a response against Deps.BodyBytes.
func reserveMemory(w http.ResponseWriter, r *http.Request, n int) error {
	return w.(*answer).memory.take(r.Context(), int64(n))
}
