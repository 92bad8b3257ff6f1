package rest

import (
	"bytes"
	"math/bits"
	"sync"
)

// maxPooledBytes keeps the buffers of large requests and responses out of the pools.
const (
	maxPooledClass = 20
	maxPooledBytes = 1 << maxPooledClass
)

// bodyBuffers pools the buffers of request bodies by size: pool i has those of at least 1<<i bytes. With a single pool,
// every buffer would grow to the largest body, and a long poll or a small send would hold far more than it has reserved.
type bodyBuffers [maxPooledClass + 1]sync.Pool

// get returns an empty buffer for a body of n bytes.
func (p *bodyBuffers) get(n int) *bytes.Buffer {
	n += bytes.MinRead // so that the end of the body is found without growing the buffer
	if n <= maxPooledBytes {
		class := bits.Len(uint(n - 1))
		if b, ok := p[class].Get().(*bytes.Buffer); ok {
			return b
		}
		n = 1 << class
	}
	return bytes.NewBuffer(make([]byte, 0, n))
}

// put recycles a buffer from get.
func (p *bodyBuffers) put(b *bytes.Buffer) {
	if b.Cap() <= maxPooledBytes {
		b.Reset()
		p[bits.Len(uint(b.Cap()))-1].Put(b)
	}
}

// buffer returns an empty buffer for a response.
func (s *server) buffer() *bytes.Buffer { return s.buffers.Get().(*bytes.Buffer) }

func (s *server) recycle(b *bytes.Buffer) {
	if b.Cap() <= maxPooledBytes {
		b.Reset()
		s.buffers.Put(b)
	}
}
