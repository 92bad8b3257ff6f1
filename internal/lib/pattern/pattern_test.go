package pattern_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/pattern"
)

func TestOfReplacesTheVariableParts(t *testing.T) {
	for _, tt := range []struct{ name, reason, want string }{
		{"empty", "", ""},
		{"number", "Timeout: order 1001", "Timeout: order *"},
		{"signs", "balance -5.5 (+3) - 7, code -1", "balance * (*) - *, code -1"},
		{"colors", "\x1b[1;31mError\x1b[m\x1b[K: order \x1b[33m7\x1b[0m", "Error: order *"},
		{"UUID", "no user 3f2b8c1e-aaaa-4bcd-9e21-0123456789ab.", "no user *."},
		{"address and duration", "dial 10.0.0.7:5432 took 1.5s", "dial *:* took *"},
		{"email", "bounced: <ann.lee+x@example.com>", "bounced: <*>"},
		{"path", "GET /orders/ord_9Xk/items", "GET /orders/*/items"},
		{"quoted name", "KeyError: 'email'", "KeyError: 'email'"},
		{"status", "HTTP 503 for order 503, exit status 2", "HTTP 503 for order *, exit status 2"},
		{"names with digits", "psycopg2.DataError: not utf-8", "psycopg2.DataError: not utf-8"},
		{"line breaks", " first\r\n\tsecond\x1b\n", "first second"},
		{"script without spaces", "订单1001超时", "订单*超时"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := pattern.Of(tt.reason); got != tt.want {
				t.Errorf("Of(%q) = %q, want %q", tt.reason, got, tt.want)
			}
		})
	}
}

func FuzzPatternCanBePassedBack(f *testing.F) {
	f.Add("HTTP 12345 503\nfor a@b, \xff-7-")
	f.Fuzz(func(t *testing.T, reason string) {
		got := pattern.Of(reason)
		if again := pattern.Of(got); again != got || strings.ContainsAny(got, "\r\n\t") {
			t.Errorf("Of(%q) = %q, whose pattern is %q", reason, got, again)
		}
	})
}
