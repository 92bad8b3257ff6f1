package checks

import "testing"

func TestCaseCollisions(t *testing.T) {
	files := []string{"README.md", "docs/README.md", "docs/readme.md", "Docs/a.md", "Docs/b.md", "LICENSE", "license/a.md"}
	compare(t, CaseCollisions(files), []string{
		"docs/readme.md: differs only in case from docs/README.md",
		"Docs: differs only in case from docs",
		"license: differs only in case from LICENSE",
	})
}
