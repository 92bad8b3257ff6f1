package checks

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// relativeImport matches imports and re-exports of any form. TypeScript names a module by its compiled file.
var relativeImport = regexp.MustCompile(`\b(?:from|import|require)[\s(]*["'](\.[^"']*)js["']`)

// ImportCycles reports import cycles in the TypeScript SDK. Imports of types count too: they vanish at run time, but a
// reader still cannot understand either module without the other.
func ImportCycles(fsys fs.FS, files []string) ([]Problem, error) {
	imports := make(map[string][]string)
	for _, name := range files {
		if !strings.HasPrefix(name, "sdk/typescript/src/") {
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
		for _, match := range relativeImport.FindAllStringSubmatch(string(text), -1) {
			imports[name] = append(imports[name], path.Join(path.Dir(name), match[1]+"ts"))
		}
	}
	var problems []Problem
	var visit func(name string, importers []string)
	visit = func(name string, importers []string) {
		if i := slices.Index(importers, name); i >= 0 {
			problems = append(problems, Problem{Path: name, What: "import cycle: " + strings.Join(importers[i:], " -> ") + " -> " + name})
		}
		imported := imports[name]
		delete(imports, name) // follow each import only once
		for _, next := range imported {
			visit(next, append(importers, name))
		}
	}
	for _, name := range files {
		visit(name, nil)
	}
	return problems, nil
}
