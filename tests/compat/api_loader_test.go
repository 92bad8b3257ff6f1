package compat

import (
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/spillway-mq/spillway/"

// loader is a types.Importer for the API packages and their dependencies.
//
// It type-checks the packages of this module from source, without function bodies. Reading the files in the test process
// also tells the go command to rerun a cached test when one of them changes. Other packages come from the compiler's
// export data, except for the CDK, which takes minutes to compile: see cdkStub.
type loader struct {
	t        *testing.T
	fset     *token.FileSet
	external types.Importer
	// files and packages hold the parsed and the type-checked packages of this module, by import path.
	files    map[string][]*ast.File
	packages map[string]*types.Package
}

func newLoader(t *testing.T) *loader {
	t.Helper()
	l := &loader{t: t, fset: token.NewFileSet(), files: map[string][]*ast.File{}, packages: map[string]*types.Package{}}
	external := map[string]bool{}
	for _, dir := range apiPackages() {
		l.parse(module+dir, external)
	}

	args := append([]string{"list", "-export", "-deps", "-f", "{{.ImportPath}}={{.Export}}"}, slices.Sorted(maps.Keys(external))...)
	list := exec.CommandContext(t.Context(), "go", args...)
	list.Stderr = os.Stderr
	out, err := list.Output()
	must(t, err)
	exportFiles := map[string]string{}
	for line := range strings.Lines(string(out)) {
		importPath, file, _ := strings.Cut(strings.TrimSpace(line), "=")
		exportFiles[importPath] = file
	}
	l.external = importer.ForCompiler(l.fset, "gc", func(importPath string) (io.ReadCloser, error) { return os.Open(exportFiles[importPath]) })
	return l
}

// parse parses a package of this module and, recursively, those that it imports. It adds the imports that need export
// data to external.
func (l *loader) parse(importPath string, external map[string]bool) {
	if l.files[importPath] != nil || isCDK(importPath) {
		return
	}
	dir, inModule := strings.CutPrefix(importPath, module)
	if !inModule {
		external[importPath] = true
		return
	}
	pkg, err := build.ImportDir(filepath.Join(root, dir), 0)
	must(l.t, err)
	for _, name := range pkg.GoFiles {
		file, err := parser.ParseFile(l.fset, filepath.Join(pkg.Dir, name), nil, parser.SkipObjectResolution)
		must(l.t, err)
		l.files[importPath] = append(l.files[importPath], file)
	}
	for _, imported := range pkg.Imports {
		l.parse(imported, external)
	}
}

// Import implements types.Importer.
func (l *loader) Import(importPath string) (*types.Package, error) {
	if !strings.HasPrefix(importPath, module) {
		return l.external.Import(importPath)
	}
	if l.packages[importPath] == nil {
		// A stub has only types, so a private constant or variable that uses a value of the CDK is an error here. If an error
		// affects the API, the flattened source contains "invalid type", and checkSource fails.
		files := l.files[importPath]
		config := types.Config{Importer: stubbingImporter{l, files}, IgnoreFuncBodies: true, Error: func(error) {}}
		l.packages[importPath], _ = config.Check(importPath, l.fset, files, nil)
	}
	return l.packages[importPath], nil
}

// checkSource type-checks a flattened API.
func (l *loader) checkSource(source []byte) *types.Package {
	file, err := parser.ParseFile(l.fset, "api.go", source, parser.SkipObjectResolution)
	must(l.t, err)
	files := []*ast.File{file}
	config := types.Config{Importer: stubbingImporter{l, files}, IgnoreFuncBodies: true}
	pkg, err := config.Check(module+"api", l.fset, files, nil)
	must(l.t, err)
	return pkg
}

// stubbingImporter resolves the imports of files, with stubs in place of the CDK's packages.
type stubbingImporter struct {
	loader *loader
	files  []*ast.File
}

func (s stubbingImporter) Import(importPath string) (*types.Package, error) {
	if isCDK(importPath) {
		return cdkStub(importPath, s.files), nil
	}
	return s.loader.Import(importPath)
}

func isCDK(importPath string) bool {
	return regexp.MustCompile(`^github\.com/(aws/(aws-cdk-go|constructs-go|jsii-runtime-go)|cdklabs)\b`).MatchString(importPath)
}

// cdkStub returns a package that declares an opaque type for each name that files select from it. That is enough for
// apidiff, which compares the types of other packages only by import path and name.
func cdkStub(importPath string, files []*ast.File) *types.Package {
	stub := types.NewPackage(importPath, path.Base(regexp.MustCompile(`/v\d+$|-runtime-go$`).ReplaceAllString(importPath, "")))
	for _, file := range files {
		for node := range ast.Preorder(file) {
			selector, ok := node.(*ast.SelectorExpr)
			if !ok {
				continue
			}
			if qualifier, ok := selector.X.(*ast.Ident); ok && qualifier.Name == stub.Name() {
				name := types.NewTypeName(token.NoPos, stub, selector.Sel.Name, nil)
				types.NewNamed(name, types.NewInterfaceType(nil, nil).Complete(), nil)
				stub.Scope().Insert(name)
			}
		}
	}
	stub.MarkComplete()
	return stub
}
