package record

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// Tails lets the appends of one group commit share a head's refs, which each append would otherwise copy and encode.
// Heads stay immutable, because each sees only its own prefix of the shared array. The map's key is the array's first
// element. A nil Tails shares nothing.
type Tails map[*Ref]sharedTail

type sharedTail struct {
	refs []Ref
	// encoded is the encoding of refs[:done].
	encoded []byte
	done    int
}

// Change is op.Change, except that an Append shares its tail through t.
func (t Tails) Change(op meta.Op, cur *meta.Item) (*meta.Item, meta.Result, error) {
	if a, ok := op.(Append); ok {
		return a.change(cur, t)
	}
	return op.Change(cur)
}

// Encode is like the function Encode, but reuses the refs that t has already encoded.
func (t Tails) Encode(dst []byte, item *meta.Item) ([]byte, error) { return encode(dst, item, t) }

// join returns tail followed by more.
func (t Tails) join(tail, more []Ref) []Ref {
	if t == nil || len(tail) == 0 {
		return slices.Concat(tail, more)
	}
	s := t[&tail[0]]
	if len(s.refs) == len(tail) {
		delete(t, &tail[0])
		c := coder{b: s.encoded}
		for ; s.done < len(tail); s.done++ {
			c.ref(&tail[s.done])
		}
		s.refs, s.encoded = append(s.refs, more...), c.b
	} else { // the first append, or an uncommitted append already uses the rest of the array
		s = sharedTail{refs: slices.Concat(tail, more)}
	}
	t[&s.refs[0]] = s
	return slices.Clip(s.refs)
}

// tail codes the refs of a head.
func (c *coder) tail(refs *[]Ref) {
	var s sharedTail
	if len(*refs) > 0 {
		s = c.tails[&(*refs)[0]]
	}
	if s.done == 0 || s.done > len(*refs) {
		list(c, refs, minRefBytes, c.ref)
		return
	}
	c.length(len(*refs), minRefBytes)
	c.raw(s.encoded)
	for i := s.done; i < len(*refs); i++ {
		c.ref(&(*refs)[i])
	}
}
