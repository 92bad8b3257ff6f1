package main

import (
	"crypto/sha256"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
)

// mutant is one small fault in a source file.
type mutant struct {
	// id does not depend on the line, so that it survives edits elsewhere.
	id          string
	file        string
	line        int
	description string
	// replacement takes the place of the bytes from start to end.
	start, end  int
	replacement string
	// packages are the folders whose tests have to catch it.
	packages []string
}

func (m mutant) String() string {
	return fmt.Sprintf("%s %s:%d: %s", m.id, m.file, m.line, m.description)
}

func (m mutant) overlaps(other mutant) bool {
	return m.file == other.file && m.start < other.end && other.start < m.end
}

// ignoredCall matches the functions whose calls say nothing about the tests: without half of a lock the program always crashes
// or hangs, and logging does not affect messages.
var ignoredCall = regexp.MustCompile(`^panic$|\.R?(Lock|Unlock)$|\.(LogAttrs|(Debug|Info|Warn)(Context)?)$|[Ll]ogger\.`)

// finder collects the mutants of a file.
type finder struct {
	file     *token.File
	source   string
	uses     map[*ast.Ident]types.Object
	function string
	seen     map[string]int
	mutants  []mutant
}

// findMutants returns all mutants of the functions in a file.
func findMutants(name, source string) ([]mutant, error) {
	files := token.NewFileSet()
	parsed, err := parser.ParseFile(files, name, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	f := finder{file: files.File(parsed.Pos()), source: source, uses: make(map[*ast.Ident]types.Object), seen: make(map[string]int)}
	// A file alone has many type errors, but its local variables are still resolved.
	_, _ = (&types.Config{Error: func(error) {}}).Check("", files, []*ast.File{parsed}, &types.Info{Uses: f.uses})
	for _, decl := range parsed.Decls {
		if function, ok := decl.(*ast.FuncDecl); ok && function.Body != nil {
			f.function = function.Name.Name
			ast.Inspect(function.Body, f.visit)
		}
	}
	return f.mutants, nil
}

func (f *finder) visit(node ast.Node) bool {
	switch n := node.(type) {
	case *ast.GenDecl:
		return n.Tok == token.VAR
	case *ast.BlockStmt:
		f.deleteEach(n.List)
	case *ast.CaseClause:
		f.deleteEach(n.Body)
	case *ast.IfStmt:
		f.force(n.Cond, false)
	case *ast.SwitchStmt:
		for _, statement := range n.Body.List {
			if clause, ok := statement.(*ast.CaseClause); ok && n.Tag == nil {
				for _, condition := range clause.List {
					f.force(condition, false)
				}
			}
		}
	case *ast.BinaryExpr:
		f.changeOperator(n)
	case *ast.CallExpr:
		called := f.text(n.Fun)
		if hook := map[string]string{"min": "Min", "max": "Max"}[called]; hook != "" && len(n.Args) == 2 && f.hasVariable(n) {
			f.add(n, "takes the other value", "mutant.%[2]s(%[1]q, %[3]s, %[4]s)", hook, f.text(n.Args[0]), f.text(n.Args[1]))
		}
		return called != "make" && !ignoredCall.MatchString(called)
	}
	return true
}

func (f *finder) changeOperator(e *ast.BinaryExpr) {
	const compare = "mutant.Compare(%q, %s, %s, %d) %s 0"
	switch e.Op {
	case token.LAND, token.LOR:
		f.force(e.X, e.Op == token.LAND)
		f.force(e.Y, e.Op == token.LAND)
	case token.LSS, token.GEQ:
		f.add(e, "is wrong for equal values", compare, f.text(e.X), f.text(e.Y), -1, e.Op)
	case token.GTR, token.LEQ:
		f.add(e, "is wrong for equal values", compare, f.text(e.X), f.text(e.Y), 1, e.Op)
	case token.ADD, token.SUB:
		if f.text(e.Y) == "1" && f.hasVariable(e.X) {
			f.add(e, "omits the 1", "mutant.Add(%q, %s, %s1)", f.text(e.X), e.Op)
		}
	}
}

// force gives a condition a fixed value. It leaves a compound one to the mutants of its parts, which are harder to catch.
func (f *finder) force(condition ast.Expr, value bool) {
	if e, ok := ast.Unparen(condition).(*ast.BinaryExpr); !ok || e.Op != token.LAND && e.Op != token.LOR {
		f.add(condition, fmt.Sprint("is always ", value), "mutant.Replace(%q, %s, %v)", f.text(condition), value)
	}
}

func (f *finder) deleteEach(statements []ast.Stmt) {
	for _, statement := range statements {
		deletable := false
		switch s := statement.(type) {
		case *ast.IncDecStmt:
			deletable = true
		case *ast.AssignStmt:
			deletable = s.Tok != token.DEFINE
		case *ast.ExprStmt:
			call, ok := s.X.(*ast.CallExpr)
			deletable = ok && !ignoredCall.MatchString(f.text(call.Fun))
		}
		if deletable {
			f.add(statement, "is deleted", "if !mutant.Active(%q) { %s }", f.text(statement))
		}
	}
}

// hasVariable reports whether an expression surely has a type of its own. A constant, also a shifted one, gets its type from
// its context, and would lose it as the argument of a hook.
func (f *finder) hasVariable(e ast.Expr) bool {
	for node := range ast.Preorder(e) {
		if name, ok := node.(*ast.Ident); ok {
			if _, isVariable := f.uses[name].(*types.Var); isVariable {
				return !strings.Contains(f.text(e), "<<")
			}
		}
	}
	return false
}

// add adds a mutant. The first argument of format is its ID.
func (f *finder) add(node ast.Node, change, format string, args ...any) {
	description := fmt.Sprintf("in %s, `%.120s` %s", f.function, strings.Join(strings.Fields(f.text(node)), " "), change)
	f.seen[description]++
	id := hash(f.file.Name(), description, f.seen[description])
	f.mutants = append(f.mutants, mutant{
		id: id, file: f.file.Name(), line: f.file.Line(node.Pos()), description: description,
		start: f.file.Offset(node.Pos()), end: f.file.Offset(node.End()), replacement: fmt.Sprintf(format, append([]any{id}, args...)...),
	})
}

func (f *finder) text(node ast.Node) string {
	return f.source[f.file.Offset(node.Pos()):f.file.Offset(node.End())]
}

func hash(parts ...any) string {
	return fmt.Sprintf("%.4x", sha256.Sum256(fmt.Appendln(nil, parts...)))
}

var packageClause = regexp.MustCompile(`(?m)^package \w+`)

// instrument returns a file with the given mutants, which must not overlap.
func instrument(source string, mutants []mutant) string {
	for _, m := range slices.SortedFunc(slices.Values(mutants), func(a, b mutant) int { return b.start - a.start }) {
		source = source[:m.start] + m.replacement + source[m.end:]
	}
	end := packageClause.FindStringIndex(source)[1]
	return source[:end] + `; import mutant "github.com/spillway-mq/spillway/tools/mutate/hooks"` + source[end:]
}
