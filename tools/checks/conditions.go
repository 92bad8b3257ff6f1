package checks

import (
	"go/ast"
	"go/token"
	"strings"
)

// Conditions reports each `if` and `switch` whose leading statement changes something, as in `if d.checkedAt = now; due`.
// A reader who skips the branch also skips that change, although it always happens.
//
// The statement may declare variables, or store the results of one operation whose success the condition tests:
// `if n, err = parse(s); err != nil`. The rule cannot see what a called function changes.
func Conditions(src *Source) []Problem {
	var problems []Problem
	for _, p := range src.Packages {
		for _, file := range p.Files {
			if file.Generated {
				continue
			}
			for n := range ast.Preorder(file.AST) {
				if leading, conditions := splitCondition(n); leading != nil && hasSideEffect(leading, conditions) {
					problems = append(problems, Problem{
						Path: file.Path, Line: src.Fset.Position(leading.Pos()).Line,
						What: "side effect in a condition: put the statement before the `;` on a line of its own",
					})
				}
			}
		}
	}
	return problems
}

// splitCondition returns the leading statement of an `if` or a `switch`, and the expressions that it tests.
func splitCondition(n ast.Node) (leading ast.Stmt, conditions []ast.Expr) {
	switch n := n.(type) {
	case *ast.IfStmt:
		return n.Init, []ast.Expr{n.Cond}
	case *ast.SwitchStmt:
		for _, clause := range n.Body.List {
			conditions = append(conditions, clause.(*ast.CaseClause).List...)
		}
		return n.Init, conditions
	case *ast.TypeSwitchStmt:
		return n.Init, nil
	}
	return nil, nil
}

func hasSideEffect(leading ast.Stmt, conditions []ast.Expr) bool {
	assignment, ok := leading.(*ast.AssignStmt)
	if !ok {
		return true
	}
	return assignment.Tok != token.DEFINE && !testsSuccess(assignment, conditions)
}

// testsSuccess reports whether the last result of a single operation is an error or an `ok` that a condition tests.
func testsSuccess(assignment *ast.AssignStmt, conditions []ast.Expr) bool {
	last, ok := assignment.Lhs[len(assignment.Lhs)-1].(*ast.Ident)
	if !ok || len(assignment.Rhs) != 1 {
		return false
	}
	if last.Name != "ok" && last.Name != "err" && !strings.HasSuffix(last.Name, "Err") {
		return false
	}
	for _, condition := range conditions {
		for n := range ast.Preorder(condition) {
			if name, ok := n.(*ast.Ident); ok && name.Name == last.Name {
				return true
			}
		}
	}
	return false
}
