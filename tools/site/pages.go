package main

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/tools/internal/mdlink"
)

const (
	repositoryURL = "https://github.com/spillway-mq/spillway"
	homePage      = "README.md"
	indexPage     = "docs/README.md"
	openAPIFile   = "docs/openapi.yaml"
	mermaidDir    = "assets/mermaid"
)

// site is the input of Zensical.
type site struct {
	// files has the pages and images by their paths in the site.
	files      map[string]string
	navigation []*entry
}

// collect returns a site with the pages of the repository and the generated parts.
func collect(repository fs.FS, ref string, generated ...*site) (*site, error) {
	index, err := fs.ReadFile(repository, indexPage)
	if err != nil {
		return nil, err
	}
	navigation, pages := parseIndex(string(index))
	s := &site{files: make(map[string]string), navigation: navigation}
	problems := []error{checkIndexed(repository, pages)}
	for _, page := range pages {
		problems = append(problems, s.addPage(repository, page, pages, ref))
	}
	// The last section of the index is for contributors: it is not searched, and stays last.
	s.excludeFromSearch(navigation[len(navigation)-1])
	for _, part := range generated {
		maps.Copy(s.files, part.files)
		s.navigation = slices.Insert(s.navigation, len(s.navigation)-1, part.navigation...)
	}
	s.navigation = append(s.navigation, &entry{title: "Source", target: repositoryURL + "/tree/" + ref})
	return s, errors.Join(problems...)
}

// addPage adds a page and its images. Links to files that are not among pages lead to the repository at ref.
func (s *site) addPage(repository fs.FS, page string, pages []string, ref string) error {
	source, err := fs.ReadFile(repository, page)
	if err != nil {
		return err
	}
	name := sitePath(page)
	root := strings.Repeat("../", strings.Count(name, "/"))
	var problems []error
	text := mdlink.Rewrite(string(source), page, func(file string, image bool) string {
		if _, err := fs.Stat(repository, file); err != nil {
			problems = append(problems, fmt.Errorf("%s links to %s, which does not exist", page, file))
			return file
		}
		switch {
		case image:
			data, err := fs.ReadFile(repository, file)
			problems = append(problems, err)
			s.files[sitePath(file)] = string(data)
		case file != openAPIFile && !slices.Contains(pages, file):
			return repositoryURL + "/" + path.Join("blob", ref, file)
		}
		return root + sitePath(file)
	})
	// The theme would load Mermaid from a CDN. It is large, so only pages with a diagram get it.
	if strings.Contains(text, "\n```mermaid\n") {
		text += fmt.Sprintf("\n<script src=%q></script>\n", root+mermaidDir+"/dist/mermaid.min.js")
	}
	s.files[name] = text
	return errors.Join(problems...)
}

// sitePath maps a path in the repository to a path in the site.
func sitePath(file string) string {
	switch file {
	case homePage:
		return "index.md"
	case indexPage:
		return "contents.md"
	case openAPIFile:
		return "api/index.md"
	}
	return strings.ToLower(strings.Replace(strings.TrimPrefix(file, "docs/"), "/README.md", "/index.md", 1))
}

// checkIndexed reports the pages of docs that would be missing from the site.
func checkIndexed(repository fs.FS, pages []string) error {
	var problems []error
	err := fs.WalkDir(repository, "docs", func(file string, _ fs.DirEntry, err error) error {
		if path.Ext(file) == ".md" && !slices.Contains(pages, file) {
			problems = append(problems, fmt.Errorf("%s is not in the navigation: link to it from %s", file, indexPage))
		}
		return err
	})
	return errors.Join(append(problems, err)...)
}
