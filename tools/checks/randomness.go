package checks

import (
	"go/ast"
	"path"
	"slices"
	"strings"
)

// Randomness reports the places where a quick test draws random values that no seed reproduces.
func Randomness(q *QuickTests) []Problem {
	var problems []Problem
	q.walk(q.roots, func(n ast.Node) bool {
		if use := q.unseededUse(n); use != "" {
			problems = append(problems, q.report(n, "random", use+" is not seeded: use tests/support/seed")...)
		}
		return true
	})
	return problems
}

// unseededUse names the unseeded source of randomness that n refers to, or returns "".
func (q *QuickTests) unseededUse(n ast.Node) string {
	if call, ok := n.(*ast.CallExpr); ok && len(call.Args) == 1 {
		importPath, name := q.imported(call.Fun)
		if source, ok := call.Args[0].(*ast.Ident); ok && source.Name == "nil" && path.Base(importPath) == "queue" && name == "NewIDs" {
			return "queue.NewIDs(nil)"
		}
	}
	switch importPath, name := q.imported(n); importPath {
	case "crypto/rand":
		return "crypto/rand"
	case "math/rand/v2":
		isType := slices.Contains([]string{"Rand", "Source", "PCG", "ChaCha8", "Zipf"}, name)
		if !isType && !strings.HasPrefix(name, "New") {
			return "rand." + name
		}
	}
	return ""
}
