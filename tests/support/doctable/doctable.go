// Package doctable maintains generated tables in the documentation. A generated section of a page is the text between
// the lines <!-- NAME --> and <!-- end of NAME -->.
package doctable

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// Render formats rows as a Markdown table. The first row is the header.
func Render(rows [][]string) string {
	var b strings.Builder
	for i, cells := range rows {
		b.WriteString("| " + strings.Join(cells, " | ") + " |\n")
		if i == 0 {
			b.WriteString("|" + strings.Repeat(" --- |", len(cells)) + "\n")
		}
	}
	return b.String()
}

// Replace returns page with the content of the named section replaced by text.
func Replace(page, name, text string) (string, error) {
	head, rest, begun := strings.Cut(page, "<!-- "+name+" -->\n")
	_, tail, ended := strings.Cut(rest, "<!-- end of "+name+" -->")
	if !begun || !ended {
		return "", fmt.Errorf("the page has no section %q", name)
	}
	return head + "<!-- " + name + " -->\n" + text + "<!-- end of " + name + " -->" + tail, nil
}

// Check fails the test if the named section of the page at path differs from text. If update is set, it rewrites the
// section instead.
func Check(t testing.TB, path, name, text string, update bool) {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want, err := Replace(string(page), name, text)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	if want == string(page) {
		return
	}
	if !update {
		t.Fatalf("%s: section %q is not current: go generate ./...\n%s", path, name, text)
	}
	if err := os.WriteFile(path, []byte(want), 0o600); err != nil { // #nosec G703 -- a page of the checkout
		t.Fatal(err)
	}
}
