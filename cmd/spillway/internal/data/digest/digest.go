// Package digest computes an order-independent checksum of message bodies, so that the messages sent can be compared
// with those that several workers received.
//
// The checksum is the sum, modulo 2^256, of the SHA-256 of each body. Unlike XOR, a sum does not cancel out when a body
// occurs twice, so it detects duplicates.
package digest

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash"
	"math/bits"
	"sync"
)

// Sum is a running checksum. The zero value is ready to use. It is not safe for concurrent use.
type Sum struct {
	words [4]uint64 // most significant first
	Count uint64
	Bytes uint64
}

// Add adds one body.
func (s *Sum) Add(body []byte) {
	s.addHash(sha256.Sum256(body), uint64(len(body)))
}

func (s *Sum) addHash(h [sha256.Size]byte, n uint64) {
	var o Sum
	for i := range o.words {
		o.words[i] = binary.BigEndian.Uint64(h[8*i:])
	}
	o.Count, o.Bytes = 1, n
	s.Merge(o)
}

// Body is an io.Writer that hashes one streamed body.
type Body struct {
	hash hash.Hash
	n    uint64
}

// NewBody returns an empty Body.
func NewBody() *Body { return &Body{hash: sha256.New()} }

// Write implements io.Writer; it never fails.
func (b *Body) Write(p []byte) (int, error) {
	b.n += uint64(len(p))
	return b.hash.Write(p)
}

// Sum returns the checksum of a set that contains only this body.
func (b *Body) Sum() Sum {
	var s Sum
	s.addHash([sha256.Size]byte(b.hash.Sum(nil)), b.n)
	return s
}

// Merge adds all bodies of o to s.
func (s *Sum) Merge(o Sum) {
	var carry uint64
	for i := len(s.words) - 1; i >= 0; i-- {
		s.words[i], carry = bits.Add64(s.words[i], o.words[i], carry)
	}
	s.Count += o.Count
	s.Bytes += o.Bytes
}

// String returns the sum in hexadecimal.
func (s *Sum) String() string {
	var b [32]byte
	for i, w := range s.words {
		binary.BigEndian.PutUint64(b[8*i:], w)
	}
	return hex.EncodeToString(b[:])
}

// Shared is a Sum that is safe for concurrent use.
type Shared struct {
	mu  sync.Mutex // guards sum
	sum Sum
}

// Add adds one body. It computes the hash outside the lock.
func (s *Shared) Add(body []byte) {
	var single Sum
	single.Add(body)
	s.Merge(single)
}

// Merge adds all bodies of o to s.
func (s *Shared) Merge(o Sum) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sum.Merge(o)
}

// Sum returns the current checksum.
func (s *Shared) Sum() Sum {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sum
}
