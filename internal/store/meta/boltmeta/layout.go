package boltmeta

import (
	"encoding/binary"
	"strings"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The buckets of the file:
//
//	records   partition key, NUL, sort key → frame (meta.Encode)
//	payloads  payload id, NUL, shard → frame, for payload records: ids made one after the other go
//	          to the right edge of a tree of their own, whose pages are filled up
//	expiry    expiry in ms (8 bytes, big-endian), then a key of records → nothing
//	wal       the mark, while the WAL is in use (checkpoint.go)
const (
	bucketRecords  = "records"
	bucketPayloads = "payloads"
	bucketExpiry   = "expiry"

	payloadPrefix = "p/"
	// edgeFill is how full a page of a bucket that grows at its right edge is made: there will be
	// no insertions into it.
	edgeFill = 0.95
)

// The buckets by number, as the key of a change begins.
const (
	inRecords byte = iota
	inPayloads
	inExpiry
)

var bucketNames = [...]string{inRecords: bucketRecords, inPayloads: bucketPayloads, inExpiry: bucketExpiry}

func createBuckets(tx *bolt.Tx) error {
	for _, name := range bucketNames {
		if _, err := tx.CreateBucketIfNotExists([]byte(name)); err != nil {
			return err
		}
	}
	return nil
}

// place is the number of a record's bucket, and then its key there.
func place(key meta.Key) string {
	if shard, ok := strings.CutPrefix(key.PK, payloadPrefix); ok {
		return string(inPayloads) + key.SK + "\x00" + shard
	}
	return string(inRecords) + key.PK + "\x00" + key.SK
}

// keyAt is the key of the record that a bucket has under k; not ok if k is damaged.
func keyAt(bucket byte, k string) (_ meta.Key, ok bool) {
	first, second, ok := strings.Cut(k, "\x00")
	if bucket == inPayloads {
		return meta.Key{PK: payloadPrefix + second, SK: first}, ok
	}
	return meta.Key{PK: first, SK: second}, ok
}

// expiryPlace is where the expiry index names the record under key.
func expiryPlace(at queue.Millis, key meta.Key) string {
	return string(inExpiry) + string(binary.BigEndian.AppendUint64(nil, uint64(at))) + key.PK + "\x00" + key.SK
}

// expiryOf is 0 for a record that does not expire, or that is not there. Payload records and their releases stay until the
// compactor deletes them, whatever their IDs say: their topic's retention age may have been raised since.
func expiryOf(item *meta.Item) queue.Millis {
	if item == nil || item.Record.Kind() == meta.KindPayload || item.Record.Kind() == meta.KindObjectRelease {
		return 0
	}
	if e, ok := item.Record.(meta.Expiring); ok {
		return max(0, e.ExpiresAt())
	}
	return 0
}
