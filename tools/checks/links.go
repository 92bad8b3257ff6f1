package checks

import (
	"bytes"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"strings"
	"unicode"
)

// Links reports Markdown links to a file, directory or heading that does not exist in the module. It ignores external
// links and anything inside code.
func Links(fsys fs.FS, files []string) ([]Problem, error) {
	var problems []Problem
	for _, name := range files {
		if path.Ext(name) != ".md" {
			continue
		}
		info, err := fs.Lstat(fsys, name)
		if err != nil || !info.Mode().IsRegular() {
			continue // as in HomePaths
		}
		text, err := fs.ReadFile(fsys, name)
		if err != nil {
			return nil, err
		}
		page := parseMarkdown(text)
		for _, link := range page.links {
			if what := checkLink(fsys, name, link.to); what != "" {
				problems = append(problems, Problem{Path: name, Line: link.line, What: what})
			}
		}
	}
	return problems, nil
}

const pageReference = `docs/(guides|reference|internals)/[\w/.-]*\w(#[\w-]+)?`

// PageReferences reports broken references to the documentation in files that are not Markdown, for example in comments and
// error messages. A reference is a path from the module's root, such as docs/guides/aws.md#deploy.
func PageReferences(fsys fs.FS, files []string) ([]Problem, error) {
	reference := regexp.MustCompile(pageReference)
	var problems []Problem
	for _, name := range files {
		if path.Ext(name) == ".md" || strings.Contains(name, "/testdata/") {
			continue
		}
		info, err := fs.Lstat(fsys, name)
		if err != nil || !info.Mode().IsRegular() {
			continue // as in HomePaths
		}
		text, err := fs.ReadFile(fsys, name)
		if err != nil {
			return nil, err
		}
		for _, at := range reference.FindAllIndex(text, -1) {
			if what := checkLink(fsys, ".", string(text[at[0]:at[1]])); what != "" {
				problems = append(problems, Problem{Path: name, Line: 1 + bytes.Count(text[:at[0]], []byte("\n")), What: what})
			}
		}
	}
	return problems, nil
}

// checkLink describes why a link is broken. It returns "" for a valid link.
func checkLink(fsys fs.FS, from, to string) string {
	if strings.Contains(to, ":") { // https:, mailto:
		return ""
	}
	target, heading, _ := strings.Cut(to, "#")
	file := from
	if target != "" {
		file = path.Join(path.Dir(from), target)
	}
	if _, err := fs.Stat(fsys, file); err != nil {
		return fmt.Sprintf("links to %s, which is not there", to)
	}
	if heading == "" || path.Ext(file) != ".md" {
		return ""
	}
	text, err := fs.ReadFile(fsys, file)
	if err != nil || !parseMarkdown(text).headings[heading] {
		return fmt.Sprintf("links to %s, but no such heading is there", to)
	}
	return ""
}

type link struct {
	to   string
	line int
}

// markdown holds a page's links and the anchors of its headings.
type markdown struct {
	links    []link
	headings map[string]bool
}

func parseMarkdown(text []byte) markdown {
	linked, code := regexp.MustCompile(`\]\(([^)\s]+)\)`), regexp.MustCompile("`[^`]*`")
	page := markdown{headings: make(map[string]bool)}
	line, fenced := 0, false
	for each := range bytes.Lines(text) {
		line++
		if bytes.HasPrefix(bytes.TrimSpace(each), []byte("```")) {
			fenced = !fenced
			continue
		}
		if fenced {
			continue
		}
		if title, ok := strings.CutPrefix(strings.TrimLeft(string(each), "#"), " "); ok && each[0] == '#' {
			page.headings[headingName(title)] = true
		}
		for _, found := range linked.FindAllSubmatch(code.ReplaceAll(each, nil), -1) {
			page.links = append(page.links, link{string(found[1]), line})
		}
	}
	return page
}

// headingName is the name that GitHub gives a heading: letters, digits, hyphens and underscores, lower case, with
// hyphens for spaces.
func headingName(title string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == ' ':
			return '-'
		case r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r):
			return unicode.ToLower(r)
		}
		return -1
	}, strings.TrimSpace(title))
}
