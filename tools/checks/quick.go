package checks

import (
	"errors"
	"go/ast"
	"go/build/constraint"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
)

// SlowPackages returns the pattern in tests/suites.mk for the packages without quick tests.
func SlowPackages(makefile string) (*regexp.Regexp, error) {
	var patterns []string
	for _, match := range regexp.MustCompile(`(?m)^(?:SLOW|NODE)_PACKAGES := (.+)$`).FindAllStringSubmatch(makefile, -1) {
		patterns = append(patterns, strings.ReplaceAll(match[1], "$$", "$"))
	}
	if len(patterns) != 2 {
		return nil, errors.New("tests/suites.mk must define SLOW_PACKAGES and NODE_PACKAGES")
	}
	return regexp.Compile(strings.Join(patterns, "|"))
}

// QuickTests is the test code of one package that needs no build tag.
type QuickTests struct {
	src   *Source
	files []*File
	info  *types.Info
	// roots are the functions that run as quick tests.
	roots []ast.Node
	// decls maps each package-level object and each method to its declaration.
	decls map[types.Object]ast.Node
}

// LoadQuickTests resolves the names in the code of the quick tests. Imported packages are not loaded, which would
// take many seconds, so only the names that the test files declare themselves are resolved.
func LoadQuickTests(src *Source, slow *regexp.Regexp) []*QuickTests {
	var all []*QuickTests
	for _, p := range src.Packages {
		if slow.MatchString("/"+p.Dir) || strings.HasPrefix(p.Dir+"/", "bench/") {
			continue
		}
		// A conformance suite is test code in ordinary files.
		suite := strings.HasPrefix(p.Dir, "internal/") && strings.HasSuffix(p.Dir, "test")
		byName := map[string][]*File{}
		var names []string
		for _, f := range p.Files {
			if !f.Test && !suite || needsBuildTag(f) {
				continue
			}
			name := f.AST.Name.Name
			if byName[name] == nil {
				names = append(names, name)
			}
			byName[name] = append(byName[name], f)
		}
		for _, name := range names {
			all = append(all, resolve(src, byName[name]))
		}
	}
	return all
}

// needsBuildTag reports whether a plain `go test` on Linux leaves the file out.
func needsBuildTag(f *File) bool {
	for _, group := range f.AST.Comments {
		if expr, err := constraint.Parse(group.List[0].Text); err == nil {
			return !expr.Eval(func(tag string) bool { return tag == "linux" || tag == "unix" })
		}
	}
	return false
}

func resolve(src *Source, files []*File) *QuickTests {
	q := &QuickTests{
		src:   src,
		files: files,
		info:  &types.Info{Defs: map[*ast.Ident]types.Object{}, Uses: map[*ast.Ident]types.Object{}},
		decls: map[types.Object]ast.Node{},
	}
	trees := make([]*ast.File, len(files))
	for i, f := range files {
		trees[i] = f.AST
	}
	// Every use of an imported name is an error, because the imports are empty.
	config := types.Config{Importer: emptyImporter{}, Error: func(error) {}}
	_, _ = config.Check("", src.Fset, trees, q.info)
	for _, f := range files {
		for _, decl := range f.AST.Decls {
			q.declare(f, decl)
		}
	}
	return q
}

func (q *QuickTests) declare(f *File, decl ast.Decl) {
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		q.decls[q.info.Defs[decl.Name]] = decl
		if decl.Recv == nil && isRoot(f, decl.Name.Name) {
			q.roots = append(q.roots, decl)
		}
	case *ast.GenDecl:
		for _, spec := range decl.Specs {
			switch spec := spec.(type) {
			case *ast.TypeSpec:
				q.decls[q.info.Defs[spec.Name]] = spec
			case *ast.ValueSpec:
				for _, name := range spec.Names {
					q.decls[q.info.Defs[name]] = spec
				}
			}
		}
	}
}

func isRoot(f *File, name string) bool {
	if !f.Test {
		return ast.IsExported(name)
	}
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	return slices.ContainsFunc([]string{"Test", "Fuzz", "Example"}, hasPrefix) && !strings.HasSuffix(name, "_Slow")
}

type emptyImporter struct{}

// Import implements types.Importer.
func (emptyImporter) Import(importPath string) (*types.Package, error) {
	pkg := types.NewPackage(importPath, path.Base(strings.TrimSuffix(importPath, "/v2")))
	pkg.MarkComplete()
	return pkg, nil
}

// walk calls visit for each node that the roots can reach. If visit returns false, the node's children and the
// declarations that they refer to are skipped.
func (q *QuickTests) walk(roots []ast.Node, visit func(ast.Node) bool) {
	pending := slices.Clone(roots)
	seen := map[ast.Node]bool{}
	for len(pending) > 0 {
		next := pending[0]
		pending = pending[1:]
		if seen[next] {
			continue
		}
		seen[next] = true
		ast.Inspect(next, func(n ast.Node) bool {
			if n == nil || !visit(n) {
				return false
			}
			if id, ok := n.(*ast.Ident); ok {
				pending = append(pending, q.referenced(id)...)
			}
			return true
		})
	}
}

// referenced returns the declaration of the object that id refers to. A type includes its exported methods, because
// the code under test may call them through an interface.
func (q *QuickTests) referenced(id *ast.Ident) []ast.Node {
	object := q.info.Uses[id]
	if function, ok := object.(*types.Func); ok {
		object = function.Origin()
	}
	if object == nil || q.decls[object] == nil {
		return nil
	}
	nodes := []ast.Node{q.decls[object]}
	_, isType := object.(*types.TypeName)
	if named, ok := object.Type().(*types.Named); ok && isType {
		for method := range named.Methods() {
			if decl := q.decls[method]; decl != nil && method.Exported() {
				nodes = append(nodes, decl)
			}
		}
	}
	return nodes
}

// imported splits a name such as time.Sleep into its import path and its name. Both are empty for any other node.
func (q *QuickTests) imported(n ast.Node) (importPath, name string) {
	selector, ok := n.(*ast.SelectorExpr)
	if !ok {
		return "", ""
	}
	id, _ := selector.X.(*ast.Ident)
	pkg, ok := q.info.Uses[id].(*types.PkgName)
	if !ok {
		return "", ""
	}
	return pkg.Imported().Path(), selector.Sel.Name
}

// report returns a problem at n, unless a `//checks:NAME REASON` comment is directly above n or in the doc comment
// of its function.
func (q *QuickTests) report(n ast.Node, name, what string) []Problem {
	i := slices.IndexFunc(q.files, func(f *File) bool { return f.AST.FileStart <= n.Pos() && n.Pos() < f.AST.FileEnd })
	file, line := q.files[i], q.src.Fset.Position(n.Pos()).Line
	var groups []*ast.CommentGroup
	for _, group := range file.AST.Comments {
		if q.src.Fset.Position(group.End()).Line == line-1 {
			groups = append(groups, group)
		}
	}
	for _, decl := range file.AST.Decls {
		if function, ok := decl.(*ast.FuncDecl); ok && function.Pos() <= n.Pos() && n.Pos() < function.End() {
			groups = append(groups, function.Doc)
		}
	}
	reason, found := directive(name, groups...)
	if reason != "" {
		return nil
	}
	if found {
		what = "//checks:" + name + " needs a reason"
	}
	return []Problem{{Path: file.Path, Line: line, What: what}}
}
