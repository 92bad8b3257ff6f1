package checks

import "testing"

func TestCitations(t *testing.T) {
	const code = `package a
// See docs/guides/aws.md.
var _ = "see " + manual.Link("docs/guides/aws.md#deploy") + " or https://example.com/docs/a.md"
var _ = errors.New("failed\ndocs/guides/aws.md says why")
var _ = "see CHANGELOG.md"
var _ = manual.Link("docs/guides/aws.md, Deploy")
var _ = manual.Link(page)
`
	compare(t, Citations(load(t, tree{"infra/a.go": code, "infra/a_test.go": code, "tools/a/a.go": code})), []string{
		"infra/a.go:4: cites a path",
		"infra/a.go:5: cites a path",
		"infra/a.go:6: manual.Link needs a literal",
		"infra/a.go:7: manual.Link needs a literal",
	})
}

func TestConsoleCitations(t *testing.T) {
	const code = "f(); // docs/guides/aws.md\n/** docs/guides/aws.md */\n<p>See docs/guides/aws.md</p>\n"
	files := tree{"console/src/a.tsx": code, "console/build.js": code}
	got, err := ConsoleCitations(files.fs(), []string{"console/src/a.tsx", "console/src/removed.ts", "console/build.js"})
	if err != nil {
		t.Fatal(err)
	}
	compare(t, got, []string{"console/src/a.tsx:3: cites a path"})
}
