package record

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Attempt records a produce request that must not be executed twice: a request with an Idempotency-Key, or a request of
// an idempotent producer that writes to the delayed index.
type Attempt struct {
	Topic queue.TopicID `json:"topic"`
	// Token is the hash of the caller's identifier for the request, with a prefix for the type of identifier.
	Token string `json:"token"`
	// Hash is the SHA-256 of the request body, in hexadecimal. For a producer's request with dedup IDs it is the number
	// of messages.
	Hash string `json:"hash,omitempty"`
	// Sequence is the producer's sequence, or 0 with an Idempotency-Key.
	Sequence uint64 `json:"sequence,omitempty"`
	// Nonce and Created are the values from which the first attempt derived its refs and entries, so that a retry can
	// find them.
	Nonce   [16]byte     `json:"nonce"`
	Created queue.Millis `json:"created"`
	// Deadline is the latest time at which the attempt that holds the record can still commit.
	Deadline queue.Millis `json:"deadline"`
	// Times is the topic's config at the first attempt. A retry uses it too, because under a newer config it would
	// search for the first attempt's messages in the wrong places.
	Times MessageTimes `json:"times,omitzero"`
	// KeyHashes says that the first attempt's refs have key hashes, which older records lack. Those of a retry must be the
	// same bytes, because DynamoDB recognizes a duplicate ref by its bytes.
	KeyHashes bool `json:"key_hashes,omitempty"`
	// Delayed is the result for the request's delayed messages, and is set in the transaction that writes their
	// entries. If the entries need several transactions, it records the progress.
	Delayed []byte `json:"delayed,omitempty"`
	// Response is the request's result, once it has one.
	Response []byte `json:"answer,omitempty"`
	// Expires is when the record may be deleted.
	Expires queue.Millis `json:"expires"`
}

// AttemptKey returns the key of an Attempt.
func AttemptKey(topic queue.TopicID, token string) meta.Key {
	return meta.Key{PK: "i/" + string(topic) + "/" + token, SK: "attempt"}
}

// Key implements meta.Record.
func (a *Attempt) Key() meta.Key { return AttemptKey(a.Topic, a.Token) }

// Kind implements meta.Record.
func (a *Attempt) Kind() meta.Kind { return meta.KindAttempt }

// ExpiresAt implements meta.Expiring.
func (a *Attempt) ExpiresAt() queue.Millis { return a.Expires }
