package local_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/local"
)

const module = "github.com/spillway-mq/spillway/"

// exported returns the exported functions, types and constants that the Go files in dir declare.
func exported(t *testing.T, dir string) (funcs []string, types []*ast.TypeSpec, consts []*ast.ValueSpec) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	succeeds(t, err)
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		succeeds(t, err)
		ast.FileExports(file)
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.FuncDecl:
				if node.Recv == nil {
					funcs = append(funcs, node.Name.Name)
				}
			case *ast.TypeSpec:
				types = append(types, node)
			case *ast.ValueSpec:
				if node.Names[0].IsExported() {
					consts = append(consts, node)
				}
			}
		}
	}
	return funcs, types, consts
}

// reachable adds to seen the types that a user of typ meets. It does not look inside the opaque types.
func reachable(typ reflect.Type, opaque []reflect.Type, seen map[reflect.Type]bool) {
	if seen[typ] || typ.PkgPath() != "" && !strings.HasPrefix(typ.PkgPath(), module) {
		return
	}
	seen[typ] = true
	if slices.Contains(opaque, typ) {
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
			// Server only promotes the methods of its embedded field.
			if field.IsExported() && (!field.Anonymous || typ != reflect.TypeFor[local.Server]()) {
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
			if method.Name != "Stores" { // from export_test.go
				next = append(next, method.Type)
			}
		}
	}
	for _, typ := range next {
		reachable(typ, opaque, seen)
	}
}

// Other modules cannot import internal packages, so they can name such a type or constant only through this package.
func TestEveryInternalTypeInTheAPIHasAnAlias(t *testing.T) {
	functions := map[string]any{
		"Start": local.Start, "Check": local.Check, "Backup": local.Backup, "Restore": local.Restore, "RestoreFromBucket": local.RestoreFromBucket,
		"RestoreFromBucketWithOptions": local.RestoreFromBucketWithOptions,
		"ReadRecords":                  local.ReadRecords, "NewLambdaClient": local.NewLambdaClient,
	}
	// What these types contain is the stored schema, which users need not construct.
	opaque := []reflect.Type{reflect.TypeFor[local.RecordStore](), reflect.TypeFor[local.RecordItem](), reflect.TypeFor[local.Segment]()}

	funcs, types, consts := exported(t, ".")
	seen, named := make(map[reflect.Type]bool), make(map[string]bool)
	for _, name := range funcs {
		if functions[name] == nil {
			t.Fatalf("add the function %s to this test", name)
		}
		reachable(reflect.TypeOf(functions[name]), opaque, seen)
	}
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
		_, _, consts := exported(t, "../../internal/"+dir)
		for _, spec := range consts {
			name := path.Base(dir) + "." + spec.Names[0].Name
			if ident, _ := spec.Type.(*ast.Ident); ident != nil && ident.Name == typ.Name() && !named[name] {
				t.Errorf("the constant %s has no name", name)
			}
		}
	}
}
