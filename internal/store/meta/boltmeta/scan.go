package boltmeta

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

var _ meta.Scanner = (*Store)(nil)

// Scan implements meta.Scanner. It reads the records bucket and then the payloads bucket. A page ends early at 4 MB.
func (s *Store) Scan(ctx context.Context, after meta.Key, limit int) (found []meta.Scanned, more bool, err error) {
	const op = "scan records"
	if err := meta.Canceled(ctx, op); err != nil {
		return nil, false, err
	}
	err = s.view(ctx, op, func(b buckets) error {
		size, last := 0, storageKey(after)
		for bucket, from := last[0], last[1:]+"\x00"; bucket <= inPayloads; bucket, from = bucket+1, "" {
			for k, v := range b.walk(span{bucket: bucket, lo: from}) {
				if more = len(found) == limit || size > maxPageBytes; more {
					return nil
				}
				found = append(found, scanned(bucket, k, v))
				size += len(v)
			}
		}
		return nil
	})
	return found, more, err
}

func scanned(bucket byte, k string, v []byte) (r meta.Scanned) {
	var ok bool
	r.Key, ok = keyAt(bucket, k)
	if !ok {
		r.Err = &queue.Error{Op: "scan records", Subject: r.Key.String(), Kind: queue.KindCorrupt, Message: "a key is damaged"}
		return r
	}
	r.Item, r.Err = record.Decode(r.Key, v)
	return r
}
