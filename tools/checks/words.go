package checks

import (
	"bytes"
	"fmt"
	"io/fs"
)

// WordBudget limits the total length of a set of files.
type WordBudget struct {
	// Pattern selects the files, in the syntax of [fs.Glob].
	Pattern string
	// Except is a file that has a budget of its own.
	Except string
	// Words is the limit. As for `wc -w`, a word is any text between white space.
	Words int
}

// WordBudgets reports each budget that is exceeded or matches no file.
func WordBudgets(fsys fs.FS, budgets []WordBudget) ([]Problem, error) {
	var problems []Problem
	for _, budget := range budgets {
		names, err := fs.Glob(fsys, budget.Pattern)
		if err != nil {
			return nil, err
		}
		words := 0
		for _, name := range names {
			if name == budget.Except {
				continue
			}
			text, err := fs.ReadFile(fsys, name)
			if err != nil {
				return nil, err
			}
			words += len(bytes.Fields(text))
		}
		switch {
		case len(names) == 0:
			problems = append(problems, Problem{Path: budget.Pattern, What: "has a word budget, but matches no file"})
		case words > budget.Words:
			what := fmt.Sprintf("has %d words, but its budget is %d; remove repetition or a topic, and keep full sentences", words, budget.Words)
			problems = append(problems, Problem{Path: budget.Pattern, What: what})
		}
	}
	return problems, nil
}
