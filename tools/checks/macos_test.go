package checks

import (
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// macOSProblems applies CompilesOnMacOS with the real packages for system calls.
func macOSProblems(t *testing.T, fsys fs.FS, src *Source) []Problem {
	t.Helper()
	list, err := exec.CommandContext(t.Context(), "go", "list", "-find", "-f", "{{.ImportPath}} {{.Dir}}", "syscall", "golang.org/x/sys/unix").Output()
	if err != nil {
		t.Fatal(err)
	}
	external := map[string]fs.FS{}
	for line := range strings.Lines(string(list)) {
		importPath, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		external[importPath] = os.DirFS(dir)
	}
	problems, err := CompilesOnMacOS(fsys, src, external)
	if err != nil {
		t.Fatal(err)
	}
	return problems
}

func TestCompilesOnMacOS(t *testing.T) {
	files := tree{
		"export/a.go":                 `package export`,
		"export/export_linux_test.go": `package export; func Hook() {}`,
		"export/a_test.go":            `package export_test; import "` + modulePrefix + `export"; var _ = export.Hook`,
		"field/a_test.go":             `package field; import "syscall"; var _ = syscall.SysProcAttr{Pdeathsig: 9}`,
		"helper/a_test.go":            `package helper; import "testing"; func TestA(t *testing.T) { check(t) }`,
		"helper/b_test.go":            "//go:build linux\n\npackage helper; func check(any) {}",
		"importer/a_test.go":          `package importer; import "` + modulePrefix + `linuxonly"; var _ = linuxonly.F`,
		"linuxonly/a_linux.go":        `package linuxonly; func F() {}`,
		"portable/a.go":               `package portable; import ("syscall"; "example.com/go-yaml"); var _, _, _ = f(), syscall.EIO, yaml.X`,
		"portable/a_linux.go":         `package portable; import "syscall"; func f() int { return syscall.O_DIRECT }`,
		"portable/a_darwin.go":        `package portable; import ("os"; "syscall"); func f() int { return os.Getpid() + syscall.F_NOCACHE }`,
		"unix/a.go":                   "//go:build unix\n\n" + `package a; import "golang.org/x/sys/unix"; var _ = unix.Prlimit`,
		"width/a.go":                  `package width; import "syscall"; var _ uint64 = syscall.Stat_t{}.Dev`,
	}
	compare(t, macOSProblems(t, files.fs(), load(t, files)), []string{
		"export/a_test.go:1: does not compile for macOS: undefined: export.Hook",
		"field/a_test.go:1: does not compile for macOS: unknown field Pdeathsig",
		"helper/a_test.go:1: does not compile for macOS: undefined: check",
		"importer/a_test.go:1: does not compile for macOS: undefined: linuxonly.F",
		"unix/a.go:3: does not compile for macOS: undefined: unix.Prlimit",
		"width/a.go:1: does not compile for macOS: cannot use",
	})
}
