package lru

import "testing"

func TestSizedEvictsByMemory(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(Sized[rune, int])
		want   string
	}{
		"fits exactly": {func(c Sized[rune, int]) { c.Add('c', 0, 2) }, "abc"},
		"full":         {func(c Sized[rune, int]) { c.Add('c', 0, 3) }, "bc"},
		"used":         {func(c Sized[rune, int]) { c.Get('a'); c.Add('c', 0, 3) }, "ac"},
		"replaced":     {func(c Sized[rune, int]) { c.Add('b', 0, 6) }, "ab"},
		"removed":      {func(c Sized[rune, int]) { c.Remove('b'); c.Add('c', 0, 6) }, "ac"},
		"too large":    {func(c Sized[rune, int]) { c.Add('c', 0, 11) }, "c"},
	} {
		c := NewSized[rune, int](10)
		c.Add('a', 0, 4)
		c.Add('b', 0, 4)
		tt.change(c)
		var got []rune
		for _, key := range "abc" {
			if _, ok := c.Get(key); ok {
				got = append(got, key)
			}
		}
		if string(got) != tt.want {
			t.Errorf("%s: got the keys %q, want %q", name, string(got), tt.want)
		}
	}
}
