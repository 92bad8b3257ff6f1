//go:build browser

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// This test needs tools/zensical, and runs with the browser tests of the site.
func TestZensicalRejectsABrokenAnchor(t *testing.T) {
	t.Chdir("../..")
	out := t.TempDir()
	renderLinkTo := func(anchor string) error {
		s, err := collect(repository("[x](../../sdk/README.md#"+anchor+")"), "main")
		if err != nil {
			t.Fatal(err)
		}
		return render(t.Context(), s, out)
	}
	if err := renderLinkTo("errors"); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(out, "site", "start", "a", "index.html")); err != nil {
		t.Error(err)
	}
	if err := renderLinkTo("gone"); err == nil || !strings.Contains(err.Error(), "start/a.md") {
		t.Errorf("got %v, want an error that names the page", err)
	}
}
