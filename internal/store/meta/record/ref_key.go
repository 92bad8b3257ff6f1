package record

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// KeyHash identifies a message's key. Two keys with the same hash wait for each other, and both keep their order. The
// hash is a stored format: the ref of a small batch has it, and a leaf is found by the hash of its messages' key.
type KeyHash uint64

// NoKey is the KeyHash of a message without a key.
const NoKey KeyHash = 0

// HashKey returns the hash of a key, or NoKey for an empty one.
func HashKey(key []byte) KeyHash {
	if len(key) == 0 {
		return NoKey
	}
	return max(KeyHash(xxhash.Sum64(key)), 1)
}

// MaxKeyHashes is the size of the largest batch whose refs get key hashes. Every commit to a head pays for the hashes in its tail,
// whereas a larger batch shares one read of its index among more messages.
const MaxKeyHashes = 4

// Keys returns the keys of the ref's messages, or nil if only the batch's index has them. The result must not be modified.
func (r *Ref) Keys() []KeyHash {
	if r.Kind == RefPayload {
		return []KeyHash{HashKey(r.Key)}
	}
	if !r.HasKeyHashes() {
		return nil
	}
	return r.KeyHashes
}

// HasKeyHashes reports whether KeyHashes is valid. A ref that was cut out of another without Cut has hashes of other messages too.
func (r *Ref) HasKeyHashes() bool { return r.Count > 0 && len(r.KeyHashes) == int(r.Count) }

// SetKeyHashes gives a batch ref the keys of all its messages, if they are worth storing. Several messages without keys are not, so
// that a topic without keys stores no extra byte.
func (r *Ref) SetKeyHashes(keys ...KeyHash) {
	r.KeyHashes = nil
	hasKey := slices.ContainsFunc(keys, func(key KeyHash) bool { return key != NoKey })
	if r.Kind == RefBatch && len(keys) == int(r.Count) && (len(keys) == 1 || hasKey && len(keys) <= MaxKeyHashes) {
		r.KeyHashes = keys
	}
}

// Cut restricts a batch ref to its messages [first, first+count). The caller must adjust Bytes.
func (r *Ref) Cut(first, count uint32) {
	var keys []KeyHash
	if r.HasKeyHashes() {
		keys = r.KeyHashes[first : first+count]
	}
	r.First += first
	r.Count = count
	r.SetKeyHashes(keys...)
}

// withoutKeyHashes returns a copy of op whose refs have no key hashes, or nil if they have none to begin with.
func withoutKeyHashes(op meta.Op) meta.Op {
	switch op := op.(type) {
	case Append:
		if refs := refsWithoutKeyHashes(op.Refs); refs != nil {
			op.Refs = refs
			return op
		}
	case Trim: // it writes no ref, but the gate inspects the whole op
		if op.Seen == nil {
			return nil
		}
		if head, ok := recordWithoutKeyHashes(op.Seen).(*Head); ok {
			op.Seen = head
			return op
		}
	case meta.Put:
		if r := recordWithoutKeyHashes(op.Record); r != nil {
			op.Record = r
			return op
		}
	}
	return nil
}

// recordWithoutKeyHashes is withoutKeyHashes for a record.
func recordWithoutKeyHashes(r meta.Record) meta.Record {
	switch r := r.(type) {
	case *Head:
		if refs := refsWithoutKeyHashes(r.Tail); refs != nil {
			head := *r
			head.Tail = refs
			return &head
		}
	case *RefPage:
		if refs := refsWithoutKeyHashes(r.Refs); refs != nil {
			page := *r
			page.Refs = refs
			return &page
		}
	case *Delayed:
		if len(r.Ref.KeyHashes) > 0 {
			entry := *r
			entry.Ref.KeyHashes = nil
			return &entry
		}
	}
	return nil
}

// refsWithoutKeyHashes is withoutKeyHashes for a list of refs.
func refsWithoutKeyHashes(refs []Ref) []Ref {
	if !slices.ContainsFunc(refs, func(r Ref) bool { return len(r.KeyHashes) > 0 }) {
		return nil
	}
	refs = slices.Clone(refs)
	for i := range refs {
		refs[i].KeyHashes = nil
	}
	return refs
}
