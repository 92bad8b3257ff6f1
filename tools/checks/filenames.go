package checks

import (
	"path"
	"strings"
)

// CaseCollisions reports files and folders whose paths differ only in case. A checkout on macOS or Windows can hold
// only one of them.
func CaseCollisions(files []string) []Problem {
	var problems []Problem
	seen := map[string]bool{".": true}
	byLowerCase := map[string]string{}
	for _, file := range files {
		for name := file; !seen[name]; name = path.Dir(name) {
			seen[name] = true
			lower := strings.ToLower(name)
			if other, ok := byLowerCase[lower]; ok {
				problems = append(problems, Problem{Path: name, What: "differs only in case from " + other})
			}
			byLowerCase[lower] = name
		}
	}
	return problems
}
