package record

import (
	"encoding/binary"
	"errors"
	"io"
)

// coder carries a binary body in one direction: it appends fields to b or, when reading, takes them from it. A
// record therefore states its layout once, for both. When writing, fields are only read: a record may be shared.
//
// The first failure sticks, and whatever is read after it is zero, so that it is asked for once, at the end.
type coder struct {
	tails   Tails
	b       []byte
	reading bool
	err     error
}

var errOverflow = errors.New("a number is out of its range")

func (c *coder) fail(err error) {
	if c.err == nil {
		c.err = err
	}
	c.b = nil
}

// end gives the first failure, or one if a body that was read goes on.
func (c *coder) end() error {
	if c.err == nil && c.reading && len(c.b) > 0 {
		return errors.New("bytes after the record")
	}
	return c.err
}

// took moves on by the size that encoding/binary gives for a varint.
func (c *coder) took(size int) bool {
	switch {
	case size > 0:
		c.b = c.b[size:]
	case size < 0:
		c.fail(errOverflow)
	default:
		c.fail(io.ErrUnexpectedEOF)
	}
	return size > 0
}

// number codes an unsigned varint.
func number[T ~uint8 | ~uint16 | ~uint32 | ~uint64 | ~int64](c *coder, v *T) {
	if !c.reading {
		c.b = binary.AppendUvarint(c.b, uint64(*v))
		return
	}
	n, size := binary.Uvarint(c.b)
	if !c.took(size) {
		return
	}
	if *v = T(n); uint64(*v) != n {
		c.fail(errOverflow)
	}
}

// distance codes a number as its signed distance from another one.
func distance[T ~uint16 | ~uint32 | ~int64](c *coder, v *T, from T) {
	if !c.reading {
		c.b = binary.AppendVarint(c.b, int64(*v)-int64(from))
		return
	}
	n, size := binary.Varint(c.b)
	if !c.took(size) {
		return
	}
	if n += int64(from); int64(T(n)) != n {
		c.fail(errOverflow)
		return
	}
	*v = T(n)
}

// flags codes a set of flags; one that is not known fails.
func (c *coder) flags(v *uint64, known uint64) {
	if number(c, v); *v > known {
		c.fail(errOverflow)
		*v = 0
	}
}

// length codes that of a list whose elements take at least least bytes each, so that a damaged one cannot ask for
// more memory than the body is worth.
func (c *coder) length(n, least int) int {
	size := uint64(n)
	if number(c, &size); c.reading && size > uint64(len(c.b)/least) {
		c.fail(io.ErrUnexpectedEOF)
		return 0
	}
	return int(size)
}

// list codes the elements of a slice, each by code.
func list[S ~[]T, T any](c *coder, s *S, least int, code func(*T)) {
	n := c.length(len(*s), least)
	if c.reading && n > 0 {
		*s = make(S, n)
	}
	for i := range *s {
		code(&(*s)[i])
	}
}

// raw codes bytes whose number is known.
func (c *coder) raw(b []byte) {
	switch {
	case !c.reading:
		c.b = append(c.b, b...)
	case len(b) > len(c.b):
		c.fail(io.ErrUnexpectedEOF)
	default:
		copy(b, c.b)
		c.b = c.b[len(b):]
	}
}

func text[T ~string](c *coder, s *T) {
	n := c.length(len(*s), 1)
	if !c.reading {
		c.b = append(c.b, *s...)
		return
	}
	*s, c.b = T(c.b[:n]), c.b[n:]
}

// data codes bytes of any number; when read they are a copy, and never nil.
func (c *coder) data(b *[]byte) {
	n := c.length(len(*b), 1)
	if c.reading {
		*b = make([]byte, n)
	}
	c.raw(*b)
}
