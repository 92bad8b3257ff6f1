package checks

import (
	"errors"
	"go/ast"
	"go/build"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
)

const modulePrefix = "github.com/spillway-mq/spillway/"

var errNotLoaded = errors.New("the package is not loaded")

// CompilesOnMacOS reports the type errors that the code and its tests have on macOS but not on Linux. src was loaded
// from fsys, and external has the folders of packages such as syscall, by import path.
//
// Compiling the dependencies for another system takes minutes. So only the packages whose files differ between the
// systems are loaded, and only they and their importers are checked. Uses of any other package are not validated.
func CompilesOnMacOS(fsys fs.FS, src *Source, external map[string]fs.FS) ([]Problem, error) {
	linux, mac := newPlatform(src.Fset, "linux", "amd64"), newPlatform(src.Fset, "darwin", "arm64")
	if err := errors.Join(linux.selectFiles(fsys, src, external), mac.selectFiles(fsys, src, external)); err != nil {
		return nil, err
	}
	differs := func(importPath string) bool { return !slices.Equal(linux.files[importPath], mac.files[importPath]) }
	linux.shouldLoad = differs
	mac.shouldLoad = differs

	var problems []Problem
	for _, p := range src.Packages {
		if strings.HasPrefix(p.Dir+"/", "bench/") { // a separate module, which measures only on Linux
			continue
		}
		importPath := path.Join(modulePrefix, p.Dir)
		if !differs(importPath) && !slices.ContainsFunc(importPaths(mac.files[importPath]), differs) {
			continue
		}
		onMac := mac.typeErrors(importPath)
		if len(onMac) == 0 {
			continue
		}
		// An error on both systems comes from a package that is not loaded.
		onLinux := linux.typeErrors(importPath)
		for _, e := range onMac {
			if !slices.ContainsFunc(onLinux, func(other types.Error) bool { return other.Pos == e.Pos }) {
				at := src.Fset.Position(e.Pos)
				problems = append(problems, Problem{Path: at.Filename, Line: at.Line, What: "does not compile for macOS: " + e.Msg})
			}
		}
	}
	return problems, nil
}

func importPaths(files []*File) []string {
	var paths []string
	for _, f := range files {
		for _, spec := range f.AST.Imports {
			paths = append(paths, strings.Trim(spec.Path.Value, `"`))
		}
	}
	return paths
}

// platform type-checks packages with the files that one system builds. Its maps are keyed by import path.
type platform struct {
	fset       *token.FileSet
	build      build.Context
	files      map[string][]*File
	loaded     map[string]*types.Package
	shouldLoad func(importPath string) bool
}

func newPlatform(fset *token.FileSet, goos, goarch string) *platform {
	return &platform{
		fset:   fset,
		build:  build.Context{GOOS: goos, GOARCH: goarch, Compiler: "gc", ReleaseTags: build.Default.ReleaseTags, JoinPath: path.Join},
		files:  map[string][]*File{},
		loaded: map[string]*types.Package{},
	}
}

func (p *platform) selectFiles(fsys fs.FS, src *Source, external map[string]fs.FS) error {
	for _, pkg := range src.Packages {
		importPath := path.Join(modulePrefix, pkg.Dir)
		for _, f := range pkg.Files {
			if p.builds(fsys, f.Path) {
				p.files[importPath] = append(p.files[importPath], f)
			}
		}
	}
	for importPath, dir := range external {
		names, err := fs.Glob(dir, "*.go")
		if err != nil {
			return err
		}
		for _, name := range names {
			if !p.builds(dir, name) {
				continue
			}
			f, err := parse(dir, p.fset, name)
			if err != nil {
				return err
			}
			p.files[importPath] = append(p.files[importPath], f)
		}
	}
	return nil
}

// builds reports whether a plain `go test` builds the file. An invalid build constraint is for the compiler to report.
func (p *platform) builds(fsys fs.FS, name string) bool {
	rules := p.build
	rules.OpenFile = func(name string) (io.ReadCloser, error) { return fsys.Open(name) }
	match, err := rules.MatchFile(path.Split(name))
	return match && err == nil
}

// syntax divides the files of a folder into its package, the tests in that package, and those in the package NAME_test.
func (p *platform) syntax(importPath string) (code, tests, externalTests []*ast.File) {
	for _, f := range p.files[importPath] {
		switch {
		case !f.Test:
			code = append(code, f.AST)
		case strings.HasSuffix(f.AST.Name.Name, "_test"):
			externalTests = append(externalTests, f.AST)
		default:
			tests = append(tests, f.AST)
		}
	}
	return code, tests, externalTests
}

// Import implements types.Importer. After errNotLoaded, the type checker accepts every use of the package.
func (p *platform) Import(importPath string) (*types.Package, error) {
	if pkg := p.loaded[importPath]; pkg != nil {
		return pkg, nil
	}
	code, _, _ := p.syntax(importPath)
	pkg, _ := emptyImporter{}.Import(importPath)
	if !p.shouldLoad(importPath) {
		return pkg, errNotLoaded
	}
	p.loaded[importPath] = pkg // ends an import cycle
	if len(code) > 0 {
		config := types.Config{Importer: p, IgnoreFuncBodies: true, Error: func(error) {}}
		p.loaded[importPath], _ = config.Check(importPath, p.fset, code, nil)
	}
	return p.loaded[importPath], nil
}

// typeErrors checks a package and its tests.
func (p *platform) typeErrors(importPath string) []types.Error {
	var found []types.Error
	config := types.Config{Importer: p, Error: func(err error) {
		if e, ok := errors.AsType[types.Error](err); ok && !strings.Contains(e.Msg, errNotLoaded.Error()) {
			found = append(found, e)
		}
	}}
	code, tests, externalTests := p.syntax(importPath)
	// The external tests also see what the other tests export. What was loaded before refers to the package without them.
	maps.DeleteFunc(p.loaded, func(loaded string, _ *types.Package) bool { return strings.HasPrefix(loaded, modulePrefix) })
	p.loaded[importPath], _ = config.Check(importPath, p.fset, slices.Concat(code, tests), nil)
	_, _ = config.Check(importPath+"_test", p.fset, externalTests, nil)
	return found
}
