package batch

import (
	"bytes"
	"reflect"
	"testing"
)

// The lengths lie on both sides of the values at which a varint grows by a byte.
func TestEntryLengthsAtVarintBoundaries(t *testing.T) {
	for _, bodyLen := range []int{0, 127, 128, 16383, 16384} {
		for _, keyLen := range []int{0, 1, 127, 128} {
			want := Entry{Record: Record{Slot: 7}, BodyLen: int64(bodyLen), BodyCRC: 0x01020304}
			if keyLen > 0 {
				want.Key = bytes.Repeat([]byte("k"), keyLen)
			}
			rec := want.Record
			rec.Body = make([]byte, bodyLen)
			encoded := rec.appendEntry(nil, want.BodyCRC)

			var got Entry
			if n, bad := parseEntry(encoded, &got); n != len(encoded) || bad != "" || !reflect.DeepEqual(got, want) {
				t.Errorf("body %d, key %d: got %+v, length %d, error %q", bodyLen, keyLen, got, n, bad)
			}
			for n := range encoded {
				if _, bad := parseEntry(encoded[:n], &got); bad == "" {
					t.Errorf("body %d, key %d: accepted the first %d of %d bytes", bodyLen, keyLen, n, len(encoded))
				}
			}
		}
	}
	if _, bad := parseEntry([]byte{0, 0, 0, 0x81, 0, 1, 2, 3, 4, 0, 0}, new(Entry)); bad == "" {
		t.Error("accepted a body length that is not in its shortest form")
	}
}
