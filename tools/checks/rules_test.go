package checks

import (
	"strings"
	"testing"
	"testing/fstest"
)

// tree is a small module, by path.
type tree map[string]string

func (files tree) fs() fstest.MapFS {
	fsys := fstest.MapFS{}
	for name, text := range files {
		fsys[name] = &fstest.MapFile{Data: []byte(text)}
	}
	return fsys
}

func load(t *testing.T, files tree) *Source {
	t.Helper()
	src, err := Load(files.fs())
	if err != nil {
		t.Fatal(err)
	}
	return src
}

// compare expects one problem per prefix, in order.
func compare(t *testing.T, got []Problem, want []string) {
	t.Helper()
	for i, p := range got {
		if i >= len(want) {
			t.Errorf("unwanted: %v", p)
		} else if !strings.HasPrefix(p.String(), want[i]) {
			t.Errorf("got %q, want %q…", p, want[i])
		}
	}
	for _, w := range want[min(len(got), len(want)):] {
		t.Errorf("missing: %s…", w)
	}
}

const threeLines = "// Package a is first.\n//\n// It holds.\n//\n// It ends.\n"

func TestRules(t *testing.T) {
	tests := map[string]struct {
		rule  func(*Source) []Problem
		files tree
		want  []string
	}{
		"a library with a doc comment of three lines": {
			rule:  DocComments,
			files: tree{"pkg/a/a.go": threeLines + "package a\n", "pkg/a/b.go": "package a\n"},
		},
		"a library with too short a doc comment": {
			rule:  DocComments,
			files: tree{"pkg/a/a.go": "// Package a is.\npackage a\n"},
			want:  []string{"pkg/a: the package's doc comment has 1 lines, want at least 3"},
		},
		"a driver is a library, too": {
			rule:  DocComments,
			files: tree{"pkg/a/b/b.go": "// Package b is.\npackage b\n"},
			want:  []string{"pkg/a/b: "},
		},
		"a program with one line": {
			rule:  DocComments,
			files: tree{"cmd/a/main.go": "// A does.\npackage main\n"},
		},
		"a program with none": {
			rule:  DocComments,
			files: tree{"cmd/a/main.go": "package main\n"},
			want:  []string{"cmd/a: the package's doc comment has 0 lines, want at least 1"},
		},
		"a package of tests, and folders that are not ours": {
			rule: DocComments,
			files: tree{
				"tests/a_test.go": "package tests\n", "a/testdata/b.go": "package b\n", "node_modules/x/x.go": "package x\n",
				".tools/x.go": "package x\n", "_old/x.go": "package x\n",
			},
		},
		"uninformative names": {
			rule:  PackageNames,
			files: tree{"pkg/util/a.go": "package util\n", "pkg/b/b.go": "package helpers\n", "pkg/c/c.go": "package c\n"},
			want:  []string{`pkg/b: a package named "helpers"`, `pkg/util: a package named "util"`},
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			compare(t, tc.rule(load(t, tc.files)), tc.want)
		})
	}
}

func TestPackageState(t *testing.T) {
	tests := map[string]struct {
		code string
		want []string
	}{
		"tables and errors": {code: `
import "errors"
var table = map[string]int{"a": 1}
var errGone = errors.New("gone")
var _ = table
func f() (int, error) { return table["a"], errGone }`},
		"a local variable of the same name": {code: `
var n = 1
func f() { n := 2; n++; n = 3; _ = n }`},
		"an embedded file": {code: `
import _ "embed"
//go:embed x.txt
var text string`},
		"state with its reason": {code: `
//checks:state the runtime allows one handler per process
var n int
func f() { n++ }`},
		"state without a reason": {code: `
//checks:state
var n int`, want: []string{"a.go:4: //checks:state wants a reason"}},
		"no value":      {code: "\nvar n int", want: []string{"a.go:3: package variable n has no value"}},
		"a lock":        {code: "\nimport \"sync\"\nvar mu = sync.Mutex{}", want: []string{"a.go:4: package variable mu is shared"}},
		"an assignment": {code: "\nvar n = 1\nfunc f() { n = 2 }", want: []string{"a.go:4: changes the package variable n"}},
		"a count":       {code: "\nvar n = 1\nfunc f() { n++ }", want: []string{"a.go:4: changes the package variable n"}},
		"an entry of a table": {
			code: "\nvar m = map[int]int{}\nfunc f() { m[1] = 2; delete(m, 1); clear(m) }",
			want: []string{"a.go:4: changes", "a.go:4: changes", "a.go:4: changes"},
		},
		"a field": {
			code: "\nvar s = struct{ n int }{}\nfunc f() { (s).n = 2 }",
			want: []string{"a.go:4: changes the package variable s"},
		},
		"a loop": {
			code: "\nvar n = 1\nfunc f() { for n = range 3 {\n} }",
			want: []string{"a.go:4: changes the package variable n"},
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			compare(t, PackageState(load(t, tree{"a.go": "package a\n" + tc.code + "\n"})), tc.want)
		})
	}
}

func TestHomePaths(t *testing.T) {
	const home = "/ro" + "ot/"
	files := tree{
		"bad.md":   "first\nsee " + home + "x\nand file://" + "/ho" + "me/ann/y\n",
		"good.md":  "https://example.com" + home + "x, ../ro" + "ot/x, {topic}" + home + "x, /rooted/x, $HOME/x\n",
		"blob.bin": "\x00 " + home,
	}
	got, err := HomePaths(files.fs(), []string{"bad.md", "good.md", "blob.bin", "removed.md"})
	if err != nil {
		t.Fatal(err)
	}
	compare(t, got, []string{"bad.md:2: names a folder", "bad.md:3: names a folder"})
}

func TestLinks(t *testing.T) {
	files := tree{
		"docs/a.md": "# A page: `one`, two\n[b](sub/b.md), [up](../README.md#go-on), [here](#a-page-one-two), [web](https://example.com/x.md)\n" +
			"[gone](b.md)\n[heading](../README.md#gone) and ![picture](sub/p.svg)\n`[code](gone.md)`\n```\n[code](gone.md)\n# Code\n```\n[code](#code)\n",
		"docs/sub/b.md": "[folder](../sub), [source](../../pkg/a.go#L3)\n",
		"README.md":     "## Go on\n",
		"pkg/a.go":      "// [no](link.md)\n",
	}
	got, err := Links(files.fs(), []string{"docs/a.md", "docs/sub/b.md", "README.md", "pkg/a.go", "removed.md"})
	if err != nil {
		t.Fatal(err)
	}
	compare(t, got, []string{
		"docs/a.md:3: links to b.md, which is not there",
		"docs/a.md:4: links to ../README.md#gone, but no such heading",
		"docs/a.md:4: links to sub/p.svg, which is not there",
		"docs/a.md:10: links to #code, but no such heading",
	})
}

func TestPageReferences(t *testing.T) {
	const guides = "docs/" + "guides/" // in two parts, because the rule also reads this file
	files := tree{
		guides + "a.md": "# A page\n\n## Go on\n" + guides + "gone.md\n",
		"pkg/a.go": "// See " + guides + "a.md.\n// (" + guides + "a.md#go-on)\n// " + guides + "a.md#gone, and\n" +
			"const page = \"https://example.com/blob/main/" + guides + "b.md\"\n",
		"pkg/testdata/old.txt": guides + "b.md\n",
	}
	got, err := PageReferences(files.fs(), []string{guides + "a.md", "pkg/a.go", "pkg/testdata/old.txt", "removed.go"})
	if err != nil {
		t.Fatal(err)
	}
	compare(t, got, []string{
		"pkg/a.go:3: links to " + guides + "a.md#gone, but no such heading",
		"pkg/a.go:4: links to " + guides + "b.md, which is not there",
	})
}

func TestLoadReportsErrors(t *testing.T) {
	_, err := Load(tree{"pkg/a/a.go": "package a\nfunc {\n"}.fs())
	if err == nil || !strings.Contains(err.Error(), "pkg/a/a.go:2") {
		t.Errorf("got %v, want the place of the syntax error", err)
	}
}
