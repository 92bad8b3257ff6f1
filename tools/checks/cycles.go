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
			imports[name] = pythonImports(name, string(text), files)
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

// pythonImports returns the files of the Python SDK that a module imports.
func pythonImports(module, source string, files []string) (imported []string) {
	for _, match := range pythonImport.FindAllStringSubmatch(source, -1) {
		from := strings.TrimLeft(match[1], ".")
		folder := path.Join(pythonSDK, "..")
		if dots := len(match[1]) - len(from); dots > 0 {
			folder = path.Join(module, strings.Repeat("../", dots))
		}
		for _, name := range pythonName.FindAllString(match[2], -1) {
			file := pythonFile(path.Join(folder, strings.ReplaceAll(from+"."+name, ".", "/")), files)
			if file != "" && !slices.Contains(imported, file) {
				imported = append(imported, file)
			}
		}
	}
	return imported
}

// pythonFile returns the innermost module or package of the SDK on the path of an imported name, or "" if there is none.
func pythonFile(name string, files []string) string {
	for ; strings.HasPrefix(name+"/", pythonSDK); name = path.Dir(name) {
		for _, file := range []string{name + ".py", name + "/__init__.py"} {
			if slices.Contains(files, file) {
				return file
			}
		}
	}
	return ""
}
