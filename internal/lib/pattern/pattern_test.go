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
		{"address and duration", "dial 10.0.0.7:5432 took 1.5s", "dial <value1> took *"},
		{"email", "bounced: <ann.lee+x@example.com>", "bounced: <*>"},
		{"path", "GET /orders/ord_9Xk/items", "GET <value1>"},
		{"quoted name", "KeyError: 'email'", "KeyError: '<value1>'"},
		{"two paths", `rename ./a/b C:\tmp\c: i/o error`, "rename <value1> <value2>: i/o error"},
		{"list", "missing ['a', 'b', 'c']", "missing ['<value1>']"},
		{"apostrophes", "can't read the users' files, order 7's isn't there", "can't read the users' files, order *'s isn't there"},
		{"apostrophe in a value", "can't find 'O'Brien', won't retry", "can't find '<value1>', won't retry"},
		{"leading apostrophe", "wait 'til it's open", "wait 'til it's open"},
		{"truncated value", "not a float: 'abc de", "not a float: '<value1>"},
		{"typographic quotes", "no “red shoe” in ‘shop’, it’s gone", "no “<value1>” in ‘<value2>’, it’s gone"},
		{"quoted error", `ProtocolError('Connection aborted.', OSError(5, "no 'x'"))`, `ProtocolError('Connection aborted.', OSError(*, "no '<value1>'"))`},
		{"JSON", `{"error":"card_declined","name":"Ann"}`, `{"error":"card_declined","name":"<value1>"}`},
		{"names in code", "strconv.Atoi: user.save rejects application/json", "strconv.Atoi: user.save rejects application/json"},
		{"too long with placeholders", strings.Repeat("/a ", 80) + "7", strings.Repeat("/a ", 80) + "*"},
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
