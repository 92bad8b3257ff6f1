package compat

import (
	"bytes"
	"fmt"
	"go/constant"
	"go/token"
	"go/types"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
)

// apiPackages returns the folders of the packages that programs outside this module may import.
func apiPackages() []string {
	return []string{
		"infra/spillway", "pkg/batch", "pkg/client", "pkg/client/oteltrace", "pkg/client/sigv4", "pkg/httpapi/wire", "pkg/local", "pkg/queue",
		"pkg/spillwaytest",
	}
}

// isAPI reports whether an object is API, given the name of its package or, for a method, its package and type. Some are
// exported only for the command line.
func isAPI(owner string, o types.Object) bool {
	return o.Exported() && !slices.Contains([]string{
		"local.Check", "local.ReadRecords", "local.Options.Config", "server.Server.Meter", "server.Server.Records", "server.Server.Reload",
	}, owner+"."+o.Name())
}

// TestGoAPI compares the declarations of the API packages with the baseline. Both sides are flattened into a single
// package, in which apidiff matches types by where they are used. A type may therefore move to another package, as long
// as it keeps its shape and, if its name was API, leaves an alias behind.
func TestGoAPI(t *testing.T) {
	l := newLoader(t)
	current := flatten(t, l)
	const name = "api.go.txt"
	if *update {
		write(t, "testdata/"+name, current)
	}
	b := load(t, name)
	must(t, b.Verify(breakingChanges(l, b.Text, current)))
}

// TestGoAPIDetectsBreakingChanges edits the flattened API and verifies what the comparison reports.
func TestGoAPIDetectsBreakingChanges(t *testing.T) {
	l := newLoader(t)
	current := string(flatten(t, l))
	for name, c := range map[string]struct{ pattern, replacement, want string }{
		"function removed":               {`func Client_NewConsumer\(`, "func Client_NewWorker(", "Client_NewConsumer: removed"},
		"field type changed":             {`Client_Options struct\{`, "Client_Options struct{HTTPClient int; Old", "Client_Options.HTTPClient: changed"},
		"error code changed":             {`"topic_not_found"`, `"no_topic"`, "Queue_CodeTopicNotFound: value changed"},
		"type moved behind an alias":     {`type Wire_Topic `, "type Wire_Topic = queue_Topic\ntype queue_Topic ", ""},
		"type replaced by another":       {`type Wire_Topic `, "type Wire_Topic = Wire_Segment\ntype queue_Topic ", "Wire_Topic"},
		"server option removed":          {`(type Local_Options struct\{.*)\bListen string`, "${1}Address string", "Local_Options.Listen: removed"},
		"server method removed":          {`(func \(\*\w+_Server\)) Close\(`, "$1 Stop(", "Close"},
		"internal type moved":            {`\bx\w+_TLS\b`, "xelsewhere_TLS", ""},
		"internal type lost a field":     {`(_TLS struct\{.*)\bCert\b`, "${1}Certificate", "Cert: removed"},
		"test helper removed":            {`func Spillwaytest_Start\(`, "func Spillwaytest_Run(", "Spillwaytest_Start: removed"},
		"construct exposes another type": {`Bucket awss3\.IBucket`, "Bucket awss3.Bucket", "Spillway_Spillway.Bucket: changed"},
	} {
		t.Run(name, func(t *testing.T) {
			changed := regexp.MustCompile(c.pattern).ReplaceAllString(current, c.replacement)
			if changed == current {
				t.Fatalf("the API does not contain %s", c.pattern)
			}
			got := strings.Join(breakingChanges(l, []byte(current), []byte(changed)), "\n")
			if (c.want == "") != (got == "") || !strings.Contains(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func breakingChanges(l *loader, baseline, current []byte) (messages []string) {
	for _, c := range apidiff.Changes(l.checkSource(baseline), l.checkSource(current)).Changes {
		if !c.Compatible {
			messages = append(messages, c.Message)
		}
	}
	return messages
}

// flattener renders the API packages as the source of a single package. There client.Options is called Client_Options.
// Types that are not API themselves, but that the API refers to, get unexported names.
type flattener struct {
	// api holds the objects that programs can name.
	api map[types.Object]bool
	// hasAPIMethods holds the types whose methods are API: those that an API package declares, aliases or embeds. Of any
	// other type, only the underlying type is API: its exported fields, or the methods of an interface.
	hasAPIMethods map[types.Object]bool
	// packages holds the packages of this module by path, and imports the paths of all others.
	packages map[string]*types.Package
	imports  map[string]bool
}

func flatten(t *testing.T, l *loader) []byte {
	t.Helper()
	f := flattener{
		api: map[types.Object]bool{}, hasAPIMethods: map[types.Object]bool{},
		packages: map[string]*types.Package{}, imports: map[string]bool{},
	}
	for _, dir := range apiPackages() {
		pkg, err := l.Import(module + dir)
		must(t, err)
		for _, name := range pkg.Scope().Names() {
			f.add(pkg.Scope().Lookup(name))
		}
	}

	reference := regexp.MustCompile(`«([^»]+)»\.(\w+)`)
	pending, seen := slices.Collect(maps.Keys(f.api)), maps.Clone(f.api)
	var declarations []string
	for i := 0; i < len(pending); i++ {
		declarations = append(declarations, reference.ReplaceAllStringFunc(f.declaration(pending[i]), func(text string) string {
			match := reference.FindStringSubmatch(text)
			o := f.packages[match[1]].Scope().Lookup(match[2])
			if !seen[o] {
				seen[o] = true
				pending = append(pending, o)
			}
			return f.flatName(o)
		}))
	}
	slices.Sort(declarations)

	var b bytes.Buffer
	b.WriteString("// Code generated by go test ./tests/compat -update; DO NOT EDIT.\n\npackage api\n\n")
	for _, path := range slices.Sorted(maps.Keys(f.imports)) {
		fmt.Fprintf(&b, "import %q\n", path)
	}
	fmt.Fprintf(&b, "\n%s\n", strings.Join(declarations, "\n"))
	return b.Bytes()
}

// add records a package-level object of an API package.
func (f *flattener) add(o types.Object) {
	if isAPI(o.Pkg().Name(), o) {
		f.api[o] = true
	}
	if _, isType := o.(*types.TypeName); isType {
		f.addMethods(o.Type())
	}
}

// addMethods marks the methods of t as API, including those that it gets from embedded types.
func (f *flattener) addMethods(t types.Type) {
	if pointer, ok := types.Unalias(t).(*types.Pointer); ok {
		t = pointer.Elem()
	}
	named, ok := types.Unalias(t).(*types.Named)
	if !ok || f.hasAPIMethods[named.Obj()] {
		return
	}
	f.hasAPIMethods[named.Obj()] = true
	if s, ok := named.Underlying().(*types.Struct); ok {
		for field := range s.Fields() {
			if field.Embedded() {
				f.addMethods(field.Type())
			}
		}
	}
}

// qualify is a types.Qualifier. A qualifier sees only the package, whereas the flat name depends on the object. So it
// marks the packages of this module with «», and flatten replaces the marked references.
func (f *flattener) qualify(p *types.Package) string {
	if !strings.HasPrefix(p.Path(), module) {
		f.imports[p.Path()] = true
		return p.Name()
	}
	f.packages[p.Path()] = p
	return "«" + p.Path() + "»"
}

func (f *flattener) flatName(o types.Object) string {
	if pkg := o.Pkg().Name(); f.api[o] {
		return strings.ToUpper(pkg[:1]) + pkg[1:] + "_" + o.Name()
	}
	return "x" + strings.ReplaceAll(strings.TrimPrefix(o.Pkg().Path(), module), "/", "_") + "_" + o.Name()
}

func (f *flattener) declaration(o types.Object) string {
	name := f.qualify(o.Pkg()) + "." + o.Name()
	switch o := o.(type) {
	case *types.Const:
		value := o.Val().ExactString()
		// A plain number or a duration is a limit, and the value of a limit may change.
		if n, ok := o.Type().(*types.Named); o.Val().Kind() != constant.String && (!ok || n.Obj().Pkg().Path() == "time") {
			value = "0"
		}
		if b, ok := o.Type().(*types.Basic); ok && b.Info()&types.IsUntyped != 0 {
			return fmt.Sprintf("const %s = %s", name, value)
		}
		return fmt.Sprintf("const %s %s = %s", name, f.typeString(o.Type()), value)
	case *types.Var:
		return fmt.Sprintf("var %s %s", name, f.typeString(o.Type()))
	case *types.Func:
		return "func " + name + f.signatureAndBody(o)
	}
	if alias, ok := o.Type().(*types.Alias); ok {
		return fmt.Sprintf("type %s = %s", name, f.typeString(alias.Rhs()))
	}
	// Unlike name, typeString includes the type parameters.
	named := o.Type().(*types.Named)
	text := fmt.Sprintf("type %s %s", f.typeString(named), f.typeString(withoutPrivateFields(named.Underlying())))
	for m := range named.Methods() {
		if f.hasAPIMethods[o] && isAPI(o.Pkg().Name()+"."+o.Name(), m) {
			text += fmt.Sprintf("\nfunc (%s) %s%s", f.typeString(m.Signature().Recv().Type()), m.Name(), f.signatureAndBody(m))
		}
	}
	return text
}

func (f *flattener) typeString(t types.Type) string { return types.TypeString(t, f.qualify) }

func (f *flattener) signatureAndBody(fn *types.Func) string {
	return strings.TrimPrefix(f.typeString(fn.Signature()), "func") + " { panic(0) }"
}

// withoutPrivateFields drops the unexported fields of a struct. Programs notice them only if they make the struct
// incomparable, and a blank field of a function type preserves that.
func withoutPrivateFields(t types.Type) types.Type {
	s, ok := t.(*types.Struct)
	if !ok {
		return t
	}
	var fields []*types.Var
	var tags []string
	for i := range s.NumFields() {
		if field := s.Field(i); field.Exported() || field.Embedded() {
			fields, tags = append(fields, field), append(tags, s.Tag(i))
		}
	}
	if !types.Comparable(s) {
		fields = append(fields, types.NewField(token.NoPos, nil, "_", types.NewSignatureType(nil, nil, nil, nil, nil, false), false))
	}
	return types.NewStruct(fields, tags)
}
