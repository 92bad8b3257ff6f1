package strictjson

import (
	"bytes"
	"testing"
)

func TestPlainFindsEveryByteAtEveryPosition(t *testing.T) {
	for _, filler := range []byte{' ', '#', 0x80, 0xff} {
		for n := range 256 * 19 {
			text, at, c := bytes.Repeat([]byte{filler}, 19), n/256, byte(n)
			want := len(text)
			text[at] = c
			if c < ' ' || c == '"' || c == '\\' {
				want = at
			}
			if got := PlainPrefixLen(text); got != want {
				t.Fatalf("%q: %d, want %d", text, got, want)
			}
		}
	}
}
