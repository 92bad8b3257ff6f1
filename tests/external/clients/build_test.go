//go:build clients

package clients

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
)

// builds has the programs that all tests share, because linking the server or compiling an SDK takes more CPU time than most tests.
//
//checks:state the tests of one process share their programs
var builds struct {
	dir    string
	byName sync.Map // of func() error, which builds the program at its first call
}

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "spillway-clients-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer func() { _ = os.RemoveAll(dir) }() // a leftover folder does not change the result
	builds.dir = dir
	m.Run()
}

// buildOnce returns the path at which build has created a file or a folder. Only the first call for a name builds.
func buildOnce(t *testing.T, name string, build func(ctx context.Context, path string) error) string {
	t.Helper()
	path := filepath.Join(builds.dir, name)
	once, _ := builds.byName.LoadOrStore(name, sync.OnceValue(func() error { return build(t.Context(), path) }))
	must(t, once.(func() error)())
	return path
}

func buildServer(t *testing.T) string {
	t.Helper()
	return buildGo(t, "spillway", "../../../cmd/spillway")
}

func buildGoWorker(t *testing.T) string {
	t.Helper()
	return buildGo(t, "goworker", "-tags", "clients", "./scenarios/goworker")
}

func buildGo(t *testing.T, name string, args ...string) string {
	t.Helper()
	return buildOnce(t, name, func(ctx context.Context, path string) error {
		cmd := exec.CommandContext(ctx, "go", append([]string{"build", "-o", path}, args...)...) // #nosec G204 -- the tests' own
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s: %w\n%s", name, err, out)
		}
		return nil
	})
}

// buildTypeScriptSDK returns a folder with the SDK's dist, and with worker.js and traced.js of scenarios/. Tests must not change it.
func buildTypeScriptSDK(t *testing.T) string {
	t.Helper()
	root, worker, traced := checkout(t), absolute(t, "scenarios/worker.ts"), absolute(t, "scenarios/traced.ts")
	return buildOnce(t, "typescript", func(ctx context.Context, dir string) error { return root.BuildTypeScript(ctx, dir, worker, traced) })
}
