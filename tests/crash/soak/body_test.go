//go:build linux

package soak

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/client"
)

// name identifies a message by its key and its number within that key. The key starts with "-" if the message has no
// partition key.
type name struct {
	key string
	n   int
}

func (n name) String() string { return n.key + "#" + strconv.Itoa(n.n) }

func parseName(s string) (name, error) {
	key, number, ok := strings.Cut(s, "#")
	n, err := strconv.Atoi(number)
	if !ok || err != nil {
		return name{}, fmt.Errorf("%q is no name", s)
	}
	return name{key, n}, nil
}

// bodyOf returns a body of about size bytes that contains its name and its own checksum.
func bodyOf(of name, size int, rng *rand.Rand) []byte {
	filler := make([]byte, size)
	for i := range filler {
		filler[i] = byte(rng.Uint32())
	}
	sum := crc32.ChecksumIEEE(append([]byte(of.String()), filler...))
	return append(fmt.Appendf(nil, "%s %08x\n", of, sum), filler...)
}

// parseBody verifies a body and returns its name.
func parseBody(body []byte) (name, error) {
	head, filler, _ := bytes.Cut(body, []byte("\n"))
	text, sum, _ := strings.Cut(string(head), " ")
	if fmt.Sprintf("%08x", crc32.ChecksumIEEE(append([]byte(text), filler...))) != sum {
		return name{}, fmt.Errorf("a body of %d bytes with another checksum: %.80q", len(body), body)
	}
	return parseName(text)
}

// size returns a random body size. Most are small; a few are too large for a metadata record.
func size(rng *rand.Rand) int {
	switch dice := rng.IntN(100); {
	case dice < 90:
		return rng.IntN(200)
	case dice < 99:
		return rng.IntN(8 << 10)
	}
	return rng.IntN(150 << 10)
}

// delivered is a received message with its parsed name, or with a description of its defect.
type delivered struct {
	*client.Received
	name  name
	wrong string
}

// open parses the names of messages. It skips messages whose body cannot be fetched now.
func open(ctx context.Context, got []*client.Received) []delivered {
	out := make([]delivered, 0, len(got))
	for _, m := range got {
		d := delivered{Received: m}
		body := m.Body
		var err error
		if m.Err != nil {
			d.wrong = m.Err.Error()
			out = append(out, d)
			continue
		}
		if body == nil && m.ByReference() {
			if body, err = m.Bytes(ctx); err != nil {
				continue
			}
		}
		if d.name, err = parseBody(body); err != nil {
			d.wrong = err.Error()
		}
		out = append(out, d)
	}
	return out
}
