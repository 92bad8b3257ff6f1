package record_test

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// singleRef returns the ref of one message with the given key.
func singleRef(key string) record.Ref {
	ref := inlineRef()
	ref.Count, ref.Total = 1, 1
	ref.SetKeyHash(record.HashKey([]byte(key)))
	return ref
}

func withoutKeyHash(ref record.Ref) record.Ref {
	ref.KeyHash, ref.HasKeyHash = record.NoKey, false
	return ref
}

// The hashes are stored, so they must never change. The values are published test vectors of XXH64.
func TestHashKey(t *testing.T) {
	for key, want := range map[string]record.KeyHash{"": record.NoKey, "a": 0xd24ec4f1a98c6e5b, "abc": 0x44bc2cf5ad770999} {
		if got := record.HashKey([]byte(key)); got != want {
			t.Errorf("the hash of %q is %#x, want %#x", key, got, want)
		}
	}
}

func TestKeyHashSize(t *testing.T) {
	for key, want := range map[string]int{"": 0, "key": 8} {
		ref := singleRef(key)
		plain := withoutKeyHash(ref)
		if got := len(record.AppendRef(nil, &ref)) - len(record.AppendRef(nil, &plain)); got != want {
			t.Errorf("the hash of the key %q takes %d bytes, want %d", key, got, want)
		}
	}
}

func TestOnlyASingleMessageHasAKeyHash(t *testing.T) {
	ref := singleRef("key")
	ref.Count = 2
	if _, err := record.Encode(nil, &meta.Item{Record: &record.RefPage{Segment: segID, Refs: []record.Ref{ref}}}); err == nil {
		t.Error("a page was encoded with the hash of one of two messages")
	}
	if err := (record.Append{Segment: segID, Refs: []record.Ref{ref}}).Validate(); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("an append with the hash of one of two messages: got %v, want KindInvalid", err)
	}
	ref.SetKeyHash(7)
	if key, ok := ref.SingleKey(); ok {
		t.Errorf("a ref of two messages has the key %#x", key)
	}
}

// opStore remembers the last op that was written.
type opStore struct {
	levelStore
	last meta.Op
}

func (s *opStore) Apply(_ context.Context, op meta.Op) (meta.Result, error) {
	s.last = op
	return meta.Result{}, nil
}

func (s *opStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	_, err := s.Apply(ctx, ops[0])
	return nil, err
}

func TestGateOmitsKeyHashesThatTheLevelDoesNotAllow(t *testing.T) {
	writes := map[string]func(ref record.Ref) meta.Op{
		"append":  func(ref record.Ref) meta.Op { return record.Append{Refs: []record.Ref{inlineRef(), ref}} },
		"trim":    func(ref record.Ref) meta.Op { return record.Trim{Seen: &record.Head{Tail: []record.Ref{ref}}} },
		"head":    func(ref record.Ref) meta.Op { return meta.Put{Record: &record.Head{Tail: []record.Ref{ref}}} },
		"page":    func(ref record.Ref) meta.Op { return meta.Put{Record: &record.RefPage{Refs: []record.Ref{ref}}} },
		"delayed": func(ref record.Ref) meta.Op { return meta.Put{Record: &record.Delayed{Ref: ref}} },
	}
	ref := singleRef("key")
	for name, tc := range map[string]struct {
		store levelStore
		want  record.Ref
	}{
		"allowed":         {levelStore{level: record.FormatKeyHashes}, ref},
		"a lower level":   {levelStore{level: record.FormatKeyHashes - 1}, withoutKeyHash(ref)},
		"a damaged level": {levelStore{readErr: &queue.Error{Kind: queue.KindCorrupt}}, withoutKeyHash(ref)},
	} {
		for write, opWith := range writes {
			t.Run(name+"/"+write, func(t *testing.T) {
				store, op := &opStore{levelStore: tc.store}, opWith(ref)
				gate := record.EnforceFormatLevel(store, func() time.Time { return time.Unix(1, 0) })
				if _, err := gate.Apply(t.Context(), op); err != nil || !reflect.DeepEqual(store.last, opWith(tc.want)) {
					t.Errorf("Apply wrote %+v with the error %v", store.last, err)
				}
				store.last = nil
				ops := []meta.Op{op}
				if _, err := gate.Transact(t.Context(), ops); err != nil || !reflect.DeepEqual(store.last, opWith(tc.want)) {
					t.Errorf("Transact wrote %+v with the error %v", store.last, err)
				}
				if !reflect.DeepEqual(ops[0], opWith(ref)) {
					t.Error("the caller's op was modified")
				}
			})
		}
	}
}
