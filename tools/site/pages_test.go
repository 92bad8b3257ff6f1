package main

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/fstest"

	"go.yaml.in/yaml/v4"
)

// repository returns a small repository whose only guide has the given text.
func repository(guide string) fstest.MapFS {
	files := make(fstest.MapFS)
	for name, text := range map[string]string{
		homePage:          "# Home\n",
		indexPage:         "# Index\n\n## Guides\n\n### Start\n\n[a](start/a.md), [home](../README.md)\n\n## SDKs\n\n[SDK](../sdk/README.md#errors), [a](start/a.md)\n",
		"docs/start/a.md": "# A\n\n" + guide + "\n",
		"docs/a.svg":      "<svg/>",
		"sdk/README.md":   "# SDK\n\n## Errors\n",
		"sdk/client.py":   "",
		openAPIFile:       "",
	} {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	return files
}

func wantIn(t *testing.T, s *site, file string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(s.files[file], part) {
			t.Errorf("%s lacks %q:\n%.3000s", file, part, s.files[file])
		}
	}
}

func TestLinksLeadToTheSiteOrToTheRepository(t *testing.T) {
	for link, want := range map[string]string{
		"[x](../../README.md#home)":       "[x](../index.md#home)",
		"[x](../README.md)":               "[x](../contents.md)",
		"[x](../../sdk/README.md#errors)": "[x](../sdk/index.md#errors)",
		"[x](../openapi.yaml)":            "[x](../api/index.md)",
		"[x](../../sdk/client.py)":        "[x](" + repositoryURL + "/blob/v1.2.3/sdk/client.py)",
		"[x](https://example.com/a.md)":   "[x](https://example.com/a.md)",
		"`f[0](missing)`":                 "`f[0](missing)`",
	} {
		s, err := collect(repository(link), "v1.2.3")
		if err != nil {
			t.Fatal(err)
		}
		wantIn(t, s, "start/a.md", want)
	}
}

func TestImagesAreCopied(t *testing.T) {
	s, err := collect(repository("![x](../a.svg)"), "main")
	if err != nil {
		t.Fatal(err)
	}
	wantIn(t, s, "start/a.md", "![x](../a.svg)")
	wantIn(t, s, "a.svg", "<svg/>")
}

func TestMissingFilesAndUnlistedPagesFailTheBuild(t *testing.T) {
	files := repository("[x](../../sdk/gone.py) ![x](gone.png)")
	files["docs/start/b.md"] = &fstest.MapFile{}
	_, err := collect(files, "main")
	for _, want := range []string{"a.md links to sdk/gone.py", "a.md links to docs/start/gone.png", "b.md is not in the navigation"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestNavigationFollowsTheIndex(t *testing.T) {
	s, err := collect(repository(""), "main", &site{navigation: []*entry{{title: "Commands", target: "c.md"}}})
	if err != nil {
		t.Fatal(err)
	}
	text, err := yaml.Marshal(s.navigation)
	if err != nil {
		t.Fatal(err)
	}
	var decoded any
	if err := yaml.Unmarshal(text, &decoded); err != nil {
		t.Fatal(err)
	}
	const want = `[{"Home":["index.md",{"All pages":"contents.md"}]},{"Guides":[{"Start":["start/a.md"]}]},` +
		`{"Commands":"c.md"},{"SDKs":["sdk/index.md"]},{"Source":"` + repositoryURL + `/tree/main"}]`
	if got, err := json.Marshal(decoded); err != nil || string(got) != want {
		t.Errorf("got %s, %v\nwant %s", got, err, want)
	}
}
