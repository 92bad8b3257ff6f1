package record

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/spillway-mq/spillway/pkg/queue"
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
	if id, ok := r.FirstDelayedID(); ok && first > 0 {
		r.SetFirstDelayedID(queue.NthID(id, int(first)))
	}
	r.First += first
	r.Count = count
	r.SetKeyHashes(keys...)
}
