package checks

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

const (
	typeScriptSDK = "sdk/typescript/src/"
	pythonSDK     = "sdk/python/src/spillway/"
)

var (
	// typeScriptImport matches relative imports and re-exports of any form.
	typeScriptImport = regexp.MustCompile(`\b(?:from|import|require)[\s(]*["'](\.[^"']*)js["']`)
	// pythonImport matches an import statement at any indentation. The groups are what follows "from" and "import".
	pythonImport = regexp.MustCompile(`(?m)(?:^|:)[ \t]*(?:from (\S+) )?import (\([^)]*\)|.*)`)
	pythonName   = regexp.MustCompile(`[\w.]+`)
)

// ImportCycles reports import cycles in the Python and TypeScript SDKs. Imports of types and imports inside functions
// count too: they work at run time, but a reader still cannot understand either module without the other.
func ImportCycles(fsys fs.FS, files []string) ([]Problem, error) {
	imports := make(map[string][]string)
	for _, name := range files {
		if !strings.HasPrefix(name, typeScriptSDK) && !strings.HasPrefix(name, pythonSDK) {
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
		if strings.HasPrefix(name, pythonSDK) {
			imports[name] = pythonImports(string(text), files)
			continue
		}
		for _, match := range typeScriptImport.FindAllStringSubmatch(string(text), -1) {
			imports[name] = append(imports[name], path.Join(path.Dir(name), match[1]+"ts")) // an import names the compiled file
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

// pythonImports returns the files of the Python SDK that a module imports. The package has no subpackages.
func pythonImports(source string, files []string) (imported []string) {
	for _, match := range pythonImport.FindAllStringSubmatch(source, -1) {
		from := match[1]
		if strings.HasPrefix(from, ".") {
			from = "spillway" + strings.TrimSuffix(from, ".")
		}
		for _, name := range pythonName.FindAllString(match[2], -1) {
			parts := strings.Split(strings.TrimPrefix(from+"."+name, "."), ".")
			if parts[0] != "spillway" {
				continue
			}
			file := pythonSDK + "__init__.py"
			if len(parts) > 1 && slices.Contains(files, pythonSDK+parts[1]+".py") {
				file = pythonSDK + parts[1] + ".py"
			}
			if !slices.Contains(imported, file) {
				imported = append(imported, file)
			}
		}
	}
	return imported
}
