package docs_test

import (
	"regexp"
	"strings"
	"testing"
)

// volatile matches the parts of an output that differ between runs: times, UUIDs, long hexadecimal numbers, random IDs, rates, sizes
// and durations. Counts are compared.
var volatile = regexp.MustCompile(strings.Join([]string{
	`\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:[\d.]+)?(Z|[+-]\d\d:\d\d)?`,
	`\b1\d{9}(\d{3})?\b`,
	`\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b`,
	`\b[0-9a-f]{32,}\b`,
	`\b[0-9a-hjkmnp-tv-z]{16}\b`,
	`\b[\d,.]+/s\b`,
	`\b[\d,.]+ [kMG]?B\b`,
	`\b(\d+(\.\d+)?(ms|µs|s|m|h|d))+\b`,
}, "|"))

// moduleDownload matches the line that "go run" prints for a module that is not in the machine's cache yet.
var moduleDownload = regexp.MustCompile(`(?m)^go: downloading \S+ v\S+$`)

// normalize replaces what is volatile, and ignores the width of columns, which depends on that. It also removes module downloads.
func normalize(text string) string {
	text = moduleDownload.ReplaceAllString(text, "")
	var lines strings.Builder
	for line := range strings.Lines(volatile.ReplaceAllString(text, "<>")) {
		if fields := strings.Fields(line); len(fields) > 0 {
			lines.WriteString(strings.Join(fields, " ") + "\n")
		}
	}
	return lines.String()
}

// matchesOutput reports whether a page's text describes an output. An ellipsis stands for any text in a line, or for any lines if it
// is alone in its line.
func matchesOutput(page, output string) bool {
	pattern := `\A`
	for line := range strings.Lines(normalize(page)) {
		if line == "…\n" {
			pattern += `(.*\n)*`
		} else {
			pattern += strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*")
		}
	}
	return regexp.MustCompile(pattern + `\z`).MatchString(normalize(output))
}

func TestMatchesOutput(t *testing.T) {
	const output = "produced 1,000 messages, 82,670/s, 2.89 kB in 12ms\nid   rs5kp1h95vde1565\nstate  open\n"
	for page, want := range map[string]bool{
		"produced 1,000 messages, 9/s, 3 B in 1.5s\nid cqgkw3wkz6gdrn4b\nstate open\n": true,
		"produced 1,000 …\n…\nstate open\n":                                            true,
		"produced 999 …\n…\n":                                                          false,
		"produced 1,000 …\nstate open\n":                                               false,
		"…\nid …\n":                                                                    false,
	} {
		if got := matchesOutput(page, output); got != want {
			t.Errorf("%q: got %t", page, got)
		}
	}
}

func TestOutputDoesNotDependOnTheModuleCache(t *testing.T) {
	for output, want := range map[string]bool{
		"go: downloading example.com/a v1.3.0\ngo: downloading example.com/b v0.2.0\nbatch of 3\n": true,
		"go: example.com/a@v1.3.0: connection refused\nbatch of 3\n":                               false,
	} {
		if got := matchesOutput("batch of 3\n", output); got != want {
			t.Errorf("%q: got %t", output, got)
		}
	}
}
