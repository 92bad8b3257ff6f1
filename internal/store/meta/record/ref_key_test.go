package record_test

import (
	"bytes"
	"encoding/binary"
	"reflect"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// refOfKeys returns the ref of a batch with one message for each key.
func refOfKeys(keys ...string) record.Ref {
	ref := inlineRef()
	ref.Count, ref.Total = uint32(len(keys)), uint32(len(keys))
	ref.SetKeyHashes(hashesOf(keys...)...)
	return ref
}

func hashesOf(keys ...string) (hashes []record.KeyHash) {
	for _, key := range keys {
		hashes = append(hashes, record.HashKey([]byte(key)))
	}
	return hashes
}

func withoutKeyHash(ref record.Ref) record.Ref {
	ref.KeyHashes = nil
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

func TestWhichRefsHaveKeyHashes(t *testing.T) {
	for name, tc := range map[string]struct {
		keys       []string
		known      bool
		extraBytes int
	}{
		"one message":                   {[]string{"a"}, true, 8},
		"one message without a key":     {[]string{""}, true, 0},
		"several messages without keys": {[]string{"", ""}, false, 0},
		"the largest batch":             {[]string{"a", "", "b", "a"}, true, 33},
		"a larger batch":                {[]string{"a", "b", "c", "d", "e"}, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			ref := refOfKeys(tc.keys...)
			plain := withoutKeyHash(ref)
			data := record.AppendRef(nil, &ref)
			if got := len(data) - len(record.AppendRef(nil, &plain)); got != tc.extraBytes {
				t.Errorf("the hashes take %d bytes, want %d", got, tc.extraBytes)
			}
			var want []record.KeyHash
			if tc.known {
				want = hashesOf(tc.keys...)
			}
			if decoded, err := record.DecodeRef(data); err != nil || !slices.Equal(decoded.Keys(), want) {
				t.Errorf("the decoded ref has the keys %x and the error %v, want %x", decoded.Keys(), err, want)
			}
		})
	}
}

func TestCutKeepsTheHashesOfItsMessages(t *testing.T) {
	ref := refOfKeys("a", "b", "c", "d")
	ref.Cut(1, 3)
	ref.Cut(1, 2)
	if want := hashesOf("c", "d"); ref.First != 2 || ref.Count != 2 || !slices.Equal(ref.Keys(), want) {
		t.Errorf("got %d messages from %d with the keys %x, want 2 from 2 with %x", ref.Count, ref.First, ref.Keys(), want)
	}
}

func TestRefThatWasCutByHandHasNoKeys(t *testing.T) {
	ref := refOfKeys("a", "b")
	ref.First, ref.Count = 1, 1
	decoded, err := record.DecodeRef(record.AppendRef(nil, &ref))
	if err != nil || ref.Keys() != nil || !reflect.DeepEqual(decoded, withoutKeyHash(ref)) {
		t.Errorf("the ref has the keys %x, and decodes to %+v with the error %v", ref.Keys(), decoded, err)
	}
}

func TestDecodeRejectsMissingKeyHashes(t *testing.T) {
	ref := refOfKeys("a", "b")
	data := record.AppendRef(nil, &ref)
	count := bytes.Index(data, binary.BigEndian.AppendUint64(nil, uint64(ref.KeyHashes[0]))) - 1
	for _, wrong := range []uint64{0, 1 << 31} {
		damaged := slices.Concat(data[:count], binary.AppendUvarint(nil, wrong), data[count+1:])
		if _, err := record.DecodeRef(damaged); !queue.Is(err, queue.KindCorrupt) {
			t.Errorf("a count of %d: got %v, want KindCorrupt", wrong, err)
		}
	}
}
