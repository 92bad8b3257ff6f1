package local_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/local"
)

const module = "github.com/spillway-mq/spillway/"

// exported returns the exported types and constants that the Go files in dir declare.
func exported(t *testing.T, dir string) (types []*ast.TypeSpec, consts []*ast.ValueSpec) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	succeeds(t, err)
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		succeeds(t, err)
		ast.FileExports(file)
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.TypeSpec:
				types = append(types, node)
			case *ast.ValueSpec:
				if node.Names[0].IsExported() {
					consts = append(consts, node)
				}
			}
		}
	}
	return types, consts
}

// reachable adds to seen the types that a user of typ meets. It skips the stored schema of a segment, which users
// need not name.
func reachable(typ reflect.Type, seen map[reflect.Type]bool) {
	if seen[typ] || typ == reflect.TypeFor[record.Segment]() || typ.PkgPath() != "" && !strings.HasPrefix(typ.PkgPath(), module) {
		return
	}
	seen[typ] = true
	if typ == reflect.TypeFor[local.RecordStore]() { // its methods are not API
		return
	}
	var next []reflect.Type
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Chan:
		next = append(next, typ.Elem())
	case reflect.Map:
		next = append(next, typ.Key(), typ.Elem())
	case reflect.Func:
		next = slices.AppendSeq(slices.Collect(typ.Ins()), typ.Outs())
	case reflect.Struct:
		for field := range typ.Fields() {
			if field.IsExported() {
				next = append(next, field.Type)
			}
		}
	}
	methods := typ
	if typ.PkgPath() == module+"pkg/local" {
		methods = reflect.PointerTo(typ)
	}
	if methods != typ || typ.Kind() == reflect.Interface {
		for method := range methods.Methods() {
			if method.Name != "Config" { // Options.Config serves the command line
				next = append(next, method.Type)
			}
		}
	}
	for _, typ := range next {
		reachable(typ, seen)
	}
}

// Other modules cannot import internal packages, so they can name such a type or constant only through this package.
func TestInternalTypesHaveAliasesExactlyIfTheAPIUsesThem(t *testing.T) {
	// The server's other methods, Check and ReadRecords serve the command line.
	api := []any{local.Options{}, local.Restorer{}, local.Backup, local.NewLambdaClient}
	seen, named := make(map[reflect.Type]bool), make(map[string]bool)
	for _, root := range api {
		reachable(reflect.TypeOf(root), seen)
	}
	types, consts := exported(t, ".")
	note := func(expr ast.Expr) {
		if name, ok := expr.(*ast.SelectorExpr); ok {
			named[name.X.(*ast.Ident).Name+"."+name.Sel.Name] = true
		}
	}
	for _, spec := range types {
		if spec.Assign.IsValid() {
			note(spec.Type)
		}
	}
	aliases := maps.Clone(named)
	for typ := range seen {
		delete(aliases, typ.String())
	}
	for name := range aliases {
		t.Errorf("the API does not use the alias of %s", name)
	}
	for _, spec := range consts {
		note(spec.Values[0])
	}
	if !seen[reflect.TypeFor[local.TriggerMessage]()] {
		t.Fatal("the search does not reach the parameters of Options.Triggers.Commands")
	}

	for typ := range seen {
		dir, internal := strings.CutPrefix(typ.PkgPath(), module+"internal/")
		if !internal {
			continue
		}
		if !named[typ.String()] {
			t.Errorf("%v has no alias", typ)
		}
		_, consts := exported(t, "../../internal/"+dir)
		for _, spec := range consts {
			name := path.Base(dir) + "." + spec.Names[0].Name
			if ident, _ := spec.Type.(*ast.Ident); ident != nil && ident.Name == typ.Name() && !named[name] {
				t.Errorf("the constant %s has no name", name)
			}
		}
	}
}
