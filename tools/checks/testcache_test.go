package checks

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// cacheModule is a module in which tools/testcache runs.
type cacheModule struct {
	t   *testing.T
	dir string
}

func newCacheModule(t *testing.T) cacheModule {
	m := cacheModule{t, t.TempDir()}
	test := func(body string) string { return "func Test(t *testing.T) { " + body + " }\n" }
	for name, text := range map[string]string{
		"go.mod":           "module example.com/m\n\ngo 1.27\n",
		"helper/helper.go": "package helper\nimport \"os/exec\"\nfunc Check() error { return exec.Command(\"grep\", \"good\", \"input\").Run() }\n",
		"direct/a_test.go": "package direct\nimport (\"os/exec\"; \"testing\")\n" + test(`exec.Command("true").Run()`),
		"indirect/input":   "good",
		"indirect/a_test.go": "package indirect_test\nimport (\"testing\"; \"example.com/m/helper\")\n" +
			test("if helper.Check() != nil { t.Fail() }"),
		"plain/input": "good",
		// Like rapid, this package reads its seed before the tests start.
		"plain/a_test.go": "package plain\nimport (\"os\"; \"testing\")\nvar seed = os.Getenv(\"RAPID_SEED\")\n" +
			test(`if b, _ := os.ReadFile("input"); string(b) != "good" || seed == "13" { t.Fail() }`),
	} {
		m.write(name, text)
	}
	return m
}

func (m cacheModule) write(name, text string) {
	m.t.Helper()
	file := filepath.Join(m.dir, name)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		m.t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		m.t.Fatal(err)
	}
	// Go caches no test that reads a file of the last two seconds.
	old := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	if err := os.Chtimes(file, old, old); err != nil {
		m.t.Fatal(err)
	}
}

// want runs the script, and compares the result of each package: ok, cached or FAIL.
func (m cacheModule) want(want, variable, args string) {
	m.t.Helper()
	cmd := exec.CommandContext(m.t.Context(), filepath.Join(moduleRoot(m.t), "tools", "testcache"), strings.Fields("-vet=off "+args)...)
	cmd.Dir = m.dir
	cmd.Env = append(cmd.Environ(), "RAPID_SEED=1", variable)
	out, err := cmd.CombinedOutput()
	var got []string
	for _, line := range regexp.MustCompile(`(?m)^(ok|FAIL)\s+example\.com/m/(\w+)\t(\(cached\))?`).FindAllStringSubmatch(string(out), -1) {
		result := line[1]
		if line[3] != "" {
			result = "cached"
		}
		got = append(got, line[2]+":"+result)
	}
	slices.Sort(got)
	if strings.Join(got, " ") != want || (err != nil) != strings.Contains(want, "FAIL") {
		m.t.Errorf("%s testcache %s: got %v and the error %v, want %s\n%s", variable, args, got, err, want, out)
	}
}

func TestCachedPassHidesNoChange(t *testing.T) {
	t.Parallel()
	m := newCacheModule(t)
	const seed = "RAPID_SEED=1"
	m.want("direct:ok indirect:ok plain:ok", seed, "-run Test ./...")
	m.want("direct:ok indirect:ok plain:cached", seed, "-run Test ./...")
	m.want("plain:cached", "COMPILE_TIMES="+filepath.Join(t.TempDir(), "times"), "-run Test ./plain")
	m.want("plain:ok", seed, "-run Test -count=1 ./plain")
	m.want("plain:ok", seed, "-run . ./plain")
	m.want("plain:ok", "SPILLWAY_SEED=987654321", "-run Test ./plain")
	m.want("direct:ok plain:FAIL", "RAPID_SEED=13", "-run Test ./plain ./direct")
	m.write("indirect/input", "bad")
	m.want("indirect:FAIL plain:cached", seed, "-run Test ./indirect ./plain")
	m.write("plain/input", "bad")
	m.want("plain:FAIL", seed, "-run Test ./plain")
}
