package main

import (
	"path"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/tools/internal/mdlink"
)

// entry is a page or a section of the navigation. A page's title defaults to its first heading.
type entry struct {
	title, target string
	children      []*entry
}

// MarshalYAML returns the entry as Zensical's setting nav expects it.
func (e *entry) MarshalYAML() (any, error) {
	switch {
	case e.target == "":
		return map[string]any{e.title: e.children}, nil
	case e.title == "":
		return e.target, nil
	}
	return map[string]string{e.title: e.target}, nil
}

// parseIndex returns the navigation that the index describes, and the paths of its pages in the repository. Its headings
// become sections, and each page belongs to the first section that links to it.
func parseIndex(text string) (sections []*entry, pages []string) {
	current := &entry{title: "Home", children: []*entry{{target: sitePath(homePage)}, {title: "All pages", target: sitePath(indexPage)}}}
	sections, pages = []*entry{current}, []string{homePage, indexPage}
	for line := range strings.Lines(text) {
		switch level, title, _ := strings.Cut(strings.TrimSpace(line), " "); level {
		case "##":
			current = &entry{title: title}
			sections = append(sections, current)
		case "###":
			current = &entry{title: title}
			parent := sections[len(sections)-1]
			parent.children = append(parent.children, current)
		}
		mdlink.Rewrite(line, indexPage, func(file string, _ bool) string {
			if path.Ext(file) == ".md" && !slices.Contains(pages, file) {
				pages = append(pages, file)
				current.children = append(current.children, &entry{target: sitePath(file)})
			}
			return file
		})
	}
	return sections, pages
}
