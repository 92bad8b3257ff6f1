package record

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// KeyHash identifies a message's key. Two keys with the same hash wait for each other, and both keep their order. The
// hash is a stored format: the ref of a single message has it, and a leaf is found by the hash of its messages' key.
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

// SingleKey returns the key of the ref's only message. ok is false if only the batch's index has the ref's keys.
func (r *Ref) SingleKey() (key KeyHash, ok bool) {
	if r.Kind == RefPayload {
		return HashKey(r.Key), true
	}
	return r.KeyHash, r.HasKeyHash
}

// SetKeyHash stores the key of the ref's first message in a batch ref that has no other messages. Any other ref gets no hash.
func (r *Ref) SetKeyHash(key KeyHash) {
	if r.Kind != RefBatch || r.Count != 1 {
		r.clearKeyHash()
		return
	}
	r.KeyHash, r.HasKeyHash = key, true
}

func (r *Ref) keyHashValid() bool {
	if r.HasKeyHash {
		return r.Count == 1
	}
	return r.KeyHash == NoKey
}

func (r *Ref) clearKeyHash() { r.KeyHash, r.HasKeyHash = NoKey, false }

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
		if r.Ref.HasKeyHash {
			entry := *r
			entry.Ref.clearKeyHash()
			return &entry
		}
	}
	return nil
}

// refsWithoutKeyHashes is withoutKeyHashes for a list of refs.
func refsWithoutKeyHashes(refs []Ref) []Ref {
	if !slices.ContainsFunc(refs, func(r Ref) bool { return r.HasKeyHash }) {
		return nil
	}
	refs = slices.Clone(refs)
	for i := range refs {
		refs[i].clearKeyHash()
	}
	return refs
}
