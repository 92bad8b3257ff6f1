package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// enterCheckout changes to a small checkout whose programs link local modules. Each license file contains "text of" and
// its own path.
func enterCheckout(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GOPROXY", "off")
	files := map[string]string{
		"go.mod":                       "module example.com/main\ngo 1.27\n",
		"cmd/spillway/main.go":         `package main; import _ "example.com/common/copied/inner"`,
		"cmd/spillway/main_windows.go": `package main; import _ "example.com/windows"`,
		"cmd/spillway/main_test.go":    `package main; import _ "example.com/unlinked"`,
		"functions/one/main.go":        "//go:build lambda.norpc\n\n" + `package main; import _ "example.com/function"`,
		"functions/one/doc.go":         "package main",
		"functions/model/model.go":     `package model; import _ "example.com/unlinked"`,
		"common/copied/inner/inner.go": "package inner",
		"common/notice_response.go":    "package common // text of source code",
		consolePackage:                 `{"dependencies": {"preact": "1.2.3"}}`,
		consoleBundle:                  "/*! It includes Preact: text of the banner\n*/ text of the script",
	}
	for _, name := range []string{"common", "windows", "function", "unlinked"} {
		files["go.mod"] += "require example.com/" + name + " v1.0.0\nreplace example.com/" + name + " => ./" + name + "\n"
		files[name+"/go.mod"] = "module example.com/" + name
		files[name+"/doc.go"] = "package " + name
	}
	for _, name := range []string{
		"LICENSE", "common/LICENSE", "common/NOTICE.txt", "common/copied/LICENSE", "common/other/LICENSE",
		"windows/COPYING", "windows/NOTICE", "function/License.md", "unlinked/LICENSE",
	} {
		files[name] = "text of " + name
	}
	files["function/LICENSE-COPY"] = files["common/LICENSE"]
	for name, text := range files {
		if err := os.MkdirAll(filepath.Dir(name), 0o750); err != nil {
			t.Fatal(err)
		}
		if err := writeFile(name, text); err != nil {
			t.Fatal(err)
		}
	}
}

func generateNotices(t *testing.T) (string, error) {
	file := filepath.Join(t.TempDir(), noticesFile)
	if err := run(t.Context(), []string{"notices", file}, io.Discard); err != nil {
		return "", err
	}
	text, err := os.ReadFile(file)
	return string(text), err
}

func TestNoticesCoverWhatIsLinked(t *testing.T) {
	enterCheckout(t)
	got, err := generateNotices(t)
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]int{
		"example.com/common v1.0.0: LICENSE\nexample.com/function v1.0.0: LICENSE-COPY\n": 1,

		"text of common/LICENSE":        1,
		"text of common/NOTICE.txt":     1,
		"text of common/copied/LICENSE": 1,
		"text of windows/COPYING":       1,
		"text of function/License.md":   1,
		"text of the banner":            1,
		"preact 1.2.3":                  1,
		"The Go Authors":                1,
		"text of LICENSE":               0,
		"text of common/other/LICENSE":  0,
		"text of unlinked/LICENSE":      0,
		"text of source code":           0,
		"text of the script":            0,
	} {
		if n := strings.Count(got, text); n != want {
			t.Errorf("%q occurs %d times, want %d", text, n, want)
		}
	}
	enterCheckout(t)
	if again, err := generateNotices(t); err != nil || again != got {
		t.Errorf("the notices of an identical checkout differ (%v):\n%s\nwant:\n%s", err, again, got)
	}
}

func TestMissingLicenseFailsTheBuild(t *testing.T) {
	for want, change := range map[string]func() error{
		"example.com/windows v1.0.0 has no LICENSE": func() error { return os.Remove("windows/COPYING") },
		"example.com/common v1.0.0 has no LICENSE":  func() error { return os.Remove("common/LICENSE") },
		"no license for the npm package htm": func() error {
			return writeFile(consolePackage, `{"dependencies": {"preact": "1.2.3", "htm": "1.0.0"}}`)
		},
	} {
		enterCheckout(t)
		if err := change(); err != nil {
			t.Fatal(err)
		}
		for _, artifact := range []string{"program", "aws"} {
			err := run(t.Context(), []string{"-version", "v1.0.0", "-artifacts", artifact}, io.Discard)
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: error %v, want %q", artifact, err, want)
			}
		}
	}
}

func TestFunctionTagsAreThoseOfTheBuild(t *testing.T) {
	source, err := os.ReadFile("../functions/build.go")
	if err != nil || !strings.Contains(string(source), `const tags = "`+functionTags+`"`) {
		t.Errorf("tools/functions does not build with the tags %s (%v)", functionTags, err)
	}
}
