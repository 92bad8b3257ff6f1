package checks

import (
	"bytes"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"strings"
)

// Minimum length of a package comment, in non-blank lines.
const (
	minDocLines        = 1
	minLibraryDocLines = 3
)

// DocComments reports packages whose package comment is missing or too short. Test-only packages are exempt.
func DocComments(src *Source) []Problem {
	var problems []Problem
	for _, p := range src.Packages {
		want := minDocLines
		if strings.HasPrefix(p.Dir, "pkg/") || strings.HasPrefix(p.Dir, "internal/") {
			want = minLibraryDocLines
		}
		shipped, got := false, 0
		for _, f := range p.Files {
			if f.Test {
				continue
			}
			shipped = true
			got = max(got, textLines(f.AST.Doc.Text()))
		}
		if shipped && got < want {
			problems = append(problems, Problem{Path: p.Dir, What: fmt.Sprintf(
				"the package's doc comment has %d lines, want at least %d: purpose, invariants, pitfalls", got, want)})
		}
	}
	return problems
}

func textLines(text string) int {
	n := 0
	for line := range strings.Lines(text) {
		if strings.TrimSpace(line) != "" {
			n++
		}
	}
	return n
}

// PackageNames finds packages whose name does not say what is in them.
func PackageNames(src *Source) []Problem {
	var problems []Problem
	for _, p := range src.Packages {
		names := map[string]bool{path.Base(p.Dir): true}
		for _, f := range p.Files {
			names[strings.TrimSuffix(f.AST.Name.Name, "_test")] = true
		}
		for name := range names {
			switch name {
			case "util", "utils", "common", "types", "helper", "helpers", "misc":
				problems = append(problems, Problem{
					Path: p.Dir,
					What: fmt.Sprintf("a package named %q takes in anything: name it after what it does", name),
				})
			}
		}
	}
	return problems
}

// homePath matches a machine-specific directory. It is concatenated so that this file does not match it.
const homePath = `/` + `(work|root|home/\w+|Users/\w+)/`

// HomePaths reports lines of text files that contain a machine-specific directory.
func HomePaths(fsys fs.FS, files []string) ([]Problem, error) {
	// The pattern ignores parts of longer paths, such as API routes. It is slow because it has no literal prefix, so it
	// runs only on the files that have a candidate.
	candidate := regexp.MustCompile(homePath)
	pattern := regexp.MustCompile(`(^|[^\w.}>)*~-])` + homePath)
	var problems []Problem
	for _, name := range files {
		info, err := fs.Lstat(fsys, name)
		if err != nil || !info.Mode().IsRegular() {
			// Skip symlinks and tracked files that were deleted from the working tree.
			continue
		}
		text, err := fs.ReadFile(fsys, name)
		if err != nil {
			return nil, err
		}
		if bytes.IndexByte(text, 0) >= 0 || !candidate.Match(text) {
			continue
		}
		line := 0
		for each := range bytes.Lines(text) {
			line++
			if found := pattern.Find(each); found != nil {
				problems = append(problems, Problem{
					Path: name, Line: line, What: fmt.Sprintf("names a folder of one machine: %q", bytes.TrimSpace(found)),
				})
			}
		}
	}
	return problems, nil
}
