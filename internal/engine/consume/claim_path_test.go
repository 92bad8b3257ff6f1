package consume_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"testing"
)

// The path has absorbed features before, one condition at a time.
func TestClaimPathNamesNoOptionalFeature(t *testing.T) {
	features := regexp.MustCompile(`(?i)^rate|ratelimit|allowance|token|fair|flood|roundrobin|fifo|bykey|perkey|trackskeys|probe|selector|` +
		`paus|sealed|promote|owner|router|forward|presence|handoff|pace[dr]|piggyback|scope|trigger`)
	fset := token.NewFileSet()
	for _, name := range []string{"claim.go", "claim_plan.go", "../cursors/scan.go"} {
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(file) {
			if id, ok := n.(*ast.Ident); ok && features.MatchString(id.Name) {
				t.Errorf("%s: %s belongs behind one of the seams that doc.go lists", fset.Position(id.Pos()), id.Name)
			}
		}
	}
}
