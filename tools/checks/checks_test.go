package checks

import (
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
)

// TestModule applies all rules to this module.
func TestModule(t *testing.T) {
	root := moduleRoot(t)
	fsys := os.DirFS(root)
	src, err := Load(fsys)
	if err != nil {
		t.Fatal(err)
	}
	if len(src.Packages) < 2 {
		t.Fatalf("found only %d packages: the root directory is wrong", len(src.Packages))
	}
	rules := map[string]func(*Source) []Problem{
		"citations":     Citations,
		"conditions":    Conditions,
		"core policy":   CorePolicy,
		"doc comments":  DocComments,
		"package names": PackageNames,
		"package state": PackageState,
	}
	for name, rule := range rules {
		t.Run(name, func(t *testing.T) {
			for _, p := range rule(src) {
				t.Error(p)
			}
		})
	}
	t.Run("core", func(t *testing.T) { testCore(t, fsys, src) })
	t.Run("macOS", func(t *testing.T) { compare(t, macOSProblems(t, fsys, src), nil) })
	quick := LoadQuickTests(src, slowPackages(t, fsys))
	for name, rule := range map[string]func(*QuickTests) []Problem{"real time": RealTime, "randomness": Randomness} {
		t.Run(name, func(t *testing.T) {
			for _, tests := range quick {
				for _, p := range rule(tests) {
					t.Error(p)
				}
			}
		})
	}
	tracked := trackedFiles(t, root)
	t.Run("case collisions", func(t *testing.T) { compare(t, CaseCollisions(tracked), nil) })
	for name, rule := range map[string]func(fs.FS, []string) ([]Problem, error){
		"home paths":    HomePaths,
		"links":         Links,
		"pages in code": PageReferences,
		"console texts": ConsoleCitations,
		"import cycles": ImportCycles,
	} {
		t.Run(name, func(t *testing.T) {
			problems, err := rule(fsys, tracked)
			if err != nil {
				t.Fatal(err)
			}
			for _, p := range problems {
				t.Error(p)
			}
		})
	}
}

func slowPackages(t *testing.T, fsys fs.FS) *regexp.Regexp {
	t.Helper()
	makefile, err := fs.ReadFile(fsys, "tests/suites.mk")
	if err != nil {
		t.Fatal(err)
	}
	slow, err := SlowPackages(string(makefile))
	if err != nil {
		t.Fatal(err)
	}
	return slow
}

// moduleRoot is the folder above this package that holds go.mod.
func moduleRoot(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			t.Fatal("no go.mod above the test")
		}
		dir = parent
	}
}

// trackedFiles lists the files that git tracks or, outside a git checkout, the files that it would track.
func trackedFiles(t *testing.T, root string) []string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "git", "ls-files", "-z")
	cmd.Dir = root
	var files []string
	if list, err := cmd.Output(); err == nil {
		for name := range bytes.SplitSeq(list, []byte{0}) {
			if len(name) > 0 {
				files = append(files, string(name))
			}
		}
		return files
	}
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			switch entry.Name() {
			case ".git", ".tools", ".spillway", "node_modules", "cdk.out", "bin", "out", "dist":
				return fs.SkipDir
			}
			return nil
		}
		files = append(files, name)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}
