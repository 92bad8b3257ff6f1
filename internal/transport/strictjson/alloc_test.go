//go:build !race

package strictjson_test

import (
	"strings"
	"testing"
)

// A string costs only its own length, with or without escapes, and field names cost nothing.
func TestStringsCostOnlyTheirLength(t *testing.T) {
	d := decoder()
	for name, body := range map[string]string{
		"plain": strings.Repeat("x", 4000), "escaped": strings.Repeat(`{\"a\":\"\\\"é\u00e9`, 200),
	} {
		data := []byte(`{"text":"` + body + `"}`)
		var v outer
		if err := d.Decode(data, &v); err != nil {
			t.Fatal(err)
		}
		if len(v.Text) == 0 || cap(v.Text) > len(body)+len(body)/4 {
			t.Errorf("%s: %d bytes of JSON became %d with a capacity of %d, want at most a quarter more than the JSON", name, len(body), len(v.Text), cap(v.Text))
		}
		// One allocation for the text, and the rest for Decode itself.
		if got := testing.AllocsPerRun(50, func() {
			v.Text = nil
			if err := d.Decode(data, &v); err != nil {
				t.Error(err)
			}
		}); got > 4 {
			t.Errorf("%s: got %v allocations, want at most 4", name, got)
		}
	}
}
