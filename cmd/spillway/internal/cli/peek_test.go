package cli

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"
)

// TestListingTimeoutAppliesPerPage verifies that --timeout applies to each page, and that a listing prints the messages
// it has received.
func TestListingTimeoutAppliesPerPage(t *testing.T) {
	const pages, each, timeout = 4, 400 * time.Millisecond, "1s"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n, _ := strconv.Atoi(r.URL.Query().Get("cursor"))
		time.Sleep(each)
		next := ""
		if n < pages-1 {
			next = strconv.Itoa(n + 1)
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprintf(w, `{"messages":[{"id":"0123456789abcdef-%d","body":"%d"}],"next_cursor":%q}`, n, n, next)
	}))
	defer server.Close()
	for _, command := range []string{"peek orders --max 99", "delayed list orders"} {
		var out, errs bytes.Buffer
		code := Main(Program{
			Args:   append(strings.Fields(command), "-o", "json", "--endpoint", server.URL, "--timeout", timeout),
			Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false },
		})
		if code != 0 || strings.Count(out.String(), "\n") != pages {
			t.Errorf("%s: got exit code %d, want 0 and %d lines: %s%s", command, code, pages, errs.String(), out.String())
		}
	}
}
