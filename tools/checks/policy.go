package checks

import (
	"go/ast"
	"strings"
)

// CorePolicy reports each place in internal/core that reads the settings of a trigger, a completion topic or a job queue. The core reads
// record.Policy instead, so that a feature does not become a condition on every path. Tests may set up what they like.
//
// The rule goes by the names of fields and methods, because it has no types.
func CorePolicy(src *Source) []Problem {
	var problems []Problem
	for _, p := range src.Packages {
		for _, file := range p.Files {
			if file.Test || !strings.HasPrefix(p.Dir, "internal/core/") {
				continue
			}
			called := make(map[ast.Expr]bool)
			for n := range ast.Preorder(file.AST) {
				switch n := n.(type) {
				case *ast.CallExpr:
					called[n.Fun] = true
				case *ast.SelectorExpr:
					if isFeatureSetting(n.Sel.Name, called[n]) {
						problems = append(problems, Problem{
							Path: file.Path, Line: src.Fset.Position(n.Sel.Pos()).Line,
							What: "the core reads " + n.Sel.Name + ": use a field of record.Policy, or add one",
						})
					}
				}
			}
		}
	}
	return problems
}

func isFeatureSetting(name string, called bool) bool {
	switch name {
	case "Trigger", "TriggerRetryDelay", "CompletionTopic", "CountsJobs", "AwaitsAnnouncement", "JobQueue", "JobQueueMark", "JobQueueSubscription":
		return true
	}
	return name == "Round" && !called // times and floats have a method of that name
}
