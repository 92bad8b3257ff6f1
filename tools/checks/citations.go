package checks

import (
	"errors"
	"go/ast"
	"go/types"
	"io/fs"
	"regexp"
	"strings"
)

var (
	shippedPackage = regexp.MustCompile(`^(cmd|functions|infra|internal|pkg)(/|$)`)
	// citation matches a path below docs, or the name of a Markdown file.
	citation      = regexp.MustCompile(`docs/\w|\w\.md\b`)
	webURL        = regexp.MustCompile(`https?://\S+`)
	pageLiteral   = regexp.MustCompile(`^"` + pageReference + `"$`)
	scriptComment = regexp.MustCompile(`^\s*/?\*.*|(^|\s)//.*`)
)

func citesPath(text string) bool { return citation.MatchString(webURL.ReplaceAllString(text, "")) }

// Citations reports strings in shipped Go code that cite the manual without manual.Link, because a user without a
// checkout cannot open a path. It also reports arguments of manual.Link that PageReferences cannot verify.
func Citations(src *Source) []Problem {
	var problems []Problem
	report := func(n ast.Node, what string) {
		at := src.Fset.Position(n.Pos())
		problems = append(problems, Problem{Path: at.Filename, Line: at.Line, What: what})
	}
	visit := func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CallExpr:
			if len(n.Args) != 1 || types.ExprString(n.Fun) != "manual.Link" {
				return true
			}
			if !pageLiteral.MatchString(types.ExprString(n.Args[0])) {
				report(n, "manual.Link needs a literal with only the path of a page and an optional anchor")
			}
			return false
		case *ast.BasicLit:
			if citesPath(n.Value) {
				report(n, "cites a path that exists only in a checkout: use manual.Link")
			}
		}
		return true
	}
	for _, p := range src.Packages {
		for _, f := range p.Files {
			if !f.Test && shippedPackage.MatchString(p.Dir) {
				ast.Inspect(f.AST, visit)
			}
		}
	}
	return problems
}

// ConsoleCitations reports paths of the manual in the console's code. A release turns those in the chart and the SDKs
// into addresses, but it embeds the console as it is.
func ConsoleCitations(fsys fs.FS, files []string) ([]Problem, error) {
	var problems []Problem
	for _, name := range files {
		if !strings.HasPrefix(name, "console/src/") {
			continue
		}
		text, err := fs.ReadFile(fsys, name)
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // a tracked file may have been deleted
			return nil, err
		}
		for i, line := range strings.Split(string(text), "\n") {
			if citesPath(scriptComment.ReplaceAllString(line, "")) {
				problems = append(problems, Problem{Path: name, Line: i + 1, What: "cites a path that exists only in a checkout: let the server send the address"})
			}
		}
	}
	return problems, nil
}
