package platform_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newFolder returns an empty folder whose name has a space and a letter outside ASCII, as home folders often do.
func newFolder(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "café orders")
	check(t, os.Mkdir(dir, 0o700))
	return dir
}

// install copies the program into a new folder, and returns the command that runs it.
func install(t *testing.T) []string {
	t.Helper()
	source := os.Getenv("SPILLWAY_TEST_PROGRAM")
	if source == "" {
		source = process.Build(t)
	}
	content, err := os.ReadFile(source)
	check(t, err)
	path := filepath.Join(newFolder(t), filepath.Base(source))
	check(t, os.WriteFile(path, content, 0o700))
	if qemu := os.Getenv("SPILLWAY_TEST_QEMU"); qemu != "" {
		return []string{qemu, path}
	}
	return []string{path}
}

// fixture runs the program for one scenario.
type fixture struct {
	t       *testing.T
	program []string
	// dir is the working directory of commands, and temp is their folder for temporary files.
	dir, temp string
	env       []string
	// server is the one that was started last. Commands use it.
	server *process.Server
}

func newFixture(t *testing.T, program []string) *fixture {
	t.Helper()
	temp := newFolder(t)
	return &fixture{t: t, program: program, dir: newFolder(t), temp: temp, env: []string{"TMPDIR=" + temp, "TMP=" + temp}}
}

func (f *fixture) path(name string) string { return filepath.Join(f.dir, name) }

// serve kills the current server, if there is one, and starts another on the named data folder.
func (f *fixture) serve(folder string, flags ...string) {
	f.t.Helper()
	if f.server != nil {
		f.server.Kill()
	}
	server := process.NewWith(f.t, process.Options{
		Binary: f.program[0], Env: f.env, Data: f.path(folder),
		Args: func(addr, data string) []string {
			return slices.Concat(f.program[1:], []string{"serve", "--listen", addr, "--data", data, "--log-level", "warn"}, flags)
		},
	})
	// A file operation that fails in the background shows only in the log.
	f.t.Cleanup(func() {
		log, err := os.ReadFile(server.Log())
		check(f.t, err)
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, " error=") {
				f.t.Errorf("the server logged an error: %s", line)
			}
		}
	})
	server.Start()
	f.server = server
}

// try runs a command that may fail.
func (f *fixture) try(stdin string, args ...string) (stdout, stderr string, err error) {
	cmd := exec.CommandContext(wait.Context(f.t), f.program[0], slices.Concat(f.program[1:], args)...)
	cmd.Dir = f.dir
	cmd.Env = append(cmd.Environ(), f.env...)
	if f.server != nil {
		cmd.Env = append(cmd.Env, "SPILLWAY_ENDPOINT="+f.server.URL())
	}
	var out, errOut bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errOut
	err = cmd.Run()
	return out.String(), errOut.String(), err
}

// run runs a command that must succeed, and returns its standard output.
func (f *fixture) run(args ...string) string {
	f.t.Helper()
	return f.runWithInput("", args...)
}

func (f *fixture) runWithInput(stdin string, args ...string) string {
	f.t.Helper()
	stdout, stderr, err := f.try(stdin, args...)
	if err != nil {
		f.t.Fatalf("spillway %q: %v\n%.2000s\n%s", args, err, stdout, stderr)
	}
	return stdout
}

// produce sends random messages of an even size, and returns them as `read` prints them.
func (f *fixture) produce(topic string, count, size int, flags ...string) string {
	f.t.Helper()
	var lines strings.Builder
	for range count {
		lines.WriteString(hex.EncodeToString(seed.Bytes(f.t, size/2)) + "\n")
	}
	f.runWithInput(lines.String(), append([]string{"produce", topic, "--create"}, flags...)...)
	return lines.String()
}

// produceEachKind sends a batch for each place where a data folder stores bodies: meta.db, a pack, and a file of its own.
func (f *fixture) produceEachKind(topic string) string {
	f.t.Helper()
	return f.produce(topic, 3, 20) + f.produce(topic, 3, 20_000) + f.produce(topic, 3, 500_000, "--by-reference")
}

func (f *fixture) wantOutput(want string, args ...string) {
	f.t.Helper()
	if got := f.run(args...); got != want {
		f.t.Fatalf("spillway %q printed %d bytes (%.100q), want %d (%.100q)", args, len(got), got, len(want), want)
	}
}

func (f *fixture) metric(name string) float64 {
	f.t.Helper()
	client := http.Client{Transport: f.server.Pool, Timeout: wait.Limit}
	response, err := client.Get(f.server.URL() + "/metrics")
	check(f.t, err)
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	check(f.t, err)
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			number, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			check(f.t, err)
			return number
		}
	}
	f.t.Fatalf("the server has no metric %s", name)
	return 0
}

// size returns the bytes of a file, or of all files in a folder.
func (f *fixture) size(name string) (total int64) {
	f.t.Helper()
	root := f.path(name)
	check(f.t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = os.Stat(path) // on Windows, a directory entry can have an old size while its file is open
		}
		if err == nil && !info.IsDir() {
			total += info.Size()
		}
		// The server may be removing the file. Windows denies access to it meanwhile.
		if path != root && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)) {
			return nil
		}
		return err
	}))
	return total
}
