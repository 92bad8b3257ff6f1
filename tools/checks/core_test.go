package checks

import (
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// testCore checks that the architecture page and the import rule both list exactly what produce and consume import, and that
// internal/core holds nothing else.
func testCore(t *testing.T, fsys fs.FS, src *Source) {
	want := importClosure(src, "internal/core/produce", "internal/core/consume")
	for _, p := range src.Packages {
		if strings.HasPrefix(p.Dir, "internal/core/") && !want[p.Dir] {
			t.Errorf("neither produce nor consume imports %s, so it belongs outside internal/core", p.Dir)
		}
	}
	page := section(t, fsys, "docs/internals/architecture.md", "\n## The core\n", "\n## ")
	rule := section(t, fsys, ".golangci.yml", " core:\n", "\n\n")
	for _, list := range []struct{ name, text, entry string }{
		{`"The core" in architecture.md`, page, "`((?:internal|pkg)/[a-z0-9/]+)`"},
		{"core.files in .golangci.yml", rule, `\$\{config-path\}/(\S+)/\*\.go`},
		{"core.allow in .golangci.yml", rule, regexp.QuoteMeta(modulePrefix) + `(\S+)\$`},
	} {
		missing := maps.Clone(want)
		for _, match := range regexp.MustCompile(list.entry).FindAllStringSubmatch(list.text, -1) {
			delete(missing, match[1])
			if !want[match[1]] {
				t.Errorf("%s lists %s, which the core does not import", list.name, match[1])
			}
		}
		for _, dir := range slices.Sorted(maps.Keys(missing)) {
			t.Errorf("the core imports %s, which %s does not list", dir, list.name)
		}
	}
}

// importClosure returns the given directories and those that they import, directly or not. Tests do not count.
func importClosure(src *Source, pending ...string) map[string]bool {
	imports := map[string][]string{}
	for _, p := range src.Packages {
		for _, f := range p.Files {
			for _, spec := range f.AST.Imports {
				if dir, own := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), modulePrefix); own && !f.Test {
					imports[p.Dir] = append(imports[p.Dir], dir)
				}
			}
		}
	}
	found := map[string]bool{}
	for ; len(pending) > 0; pending = pending[1:] {
		if dir := pending[0]; !found[dir] {
			found[dir] = true
			pending = append(pending, imports[dir]...)
		}
	}
	return found
}

// section returns the text of a file between start and the next end.
func section(t *testing.T, fsys fs.FS, file, start, end string) string {
	t.Helper()
	data, err := fs.ReadFile(fsys, file)
	if err != nil {
		t.Fatal(err)
	}
	_, text, found := strings.Cut(string(data), start)
	if !found {
		t.Fatalf("%s does not contain %q", file, start)
	}
	text, _, _ = strings.Cut(text, end)
	return text
}
