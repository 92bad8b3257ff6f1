//go:build (packaging && linux) || postgres

package packaging

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	check(t, err)
	return string(text)
}

// prints checks that a command succeeds and that its output matches pattern.
func prints(t *testing.T, pattern string, cmd *exec.Cmd) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil || !regexp.MustCompile(pattern).Match(out) {
		t.Fatalf("%s: %v; want %#q in:\n%s", cmd, err, pattern, out)
	}
}

// serving runs a server while use is called with its URL and the folder above its data.
func serving(t *testing.T, server *exec.Cmd, use func(url, volume string)) {
	server.Stderr = t.Output()
	out, err := server.StdoutPipe()
	check(t, err)
	check(t, server.Start())
	defer func() {
		check(t, server.Process.Signal(syscall.SIGTERM))
		check(t, server.Wait())
	}()
	lines := bufio.NewReader(out)
	first, err := lines.ReadString('\n')
	check(t, err)
	data, _ := lines.ReadString('\n')
	_, url, _ := strings.Cut(strings.TrimSpace(first), "listens on ")
	use(url, filepath.Dir(strings.TrimPrefix(data, "Data is in ")))
}
