// Package sdkworker builds the workers in tests/external/clients/scenarios, which drive each SDK and the command line through
// the same commands. The README in that folder describes them. They need what `tools/clients sdks` installs.
//
// The package does not depend on a test, because the benchmarks use it too.
package sdkworker

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// TypeScriptFlags are the options of tsc for programs that use the TypeScript SDK.
const TypeScriptFlags = "--ignoreConfig --strict --skipLibCheck --module nodenext --lib es2025 --types node"

const scenarios = "tests/external/clients/scenarios"

// Names returns the names of all workers.
func Names() []string { return []string{"go", "python", "asyncio", "typescript", "cli"} }

// Worker is a program with its first arguments and its additional environment.
type Worker struct {
	Name      string
	Args, Env []string
}

// Command returns a command that runs the worker with the given WORKER_SETTINGS and further arguments.
func (w Worker) Command(ctx context.Context, settings map[string]any, args ...string) (*exec.Cmd, error) {
	encoded, err := json.Marshal(settings)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, w.Args[0], slices.Concat(w.Args[1:], args)...) // #nosec G204 -- a program of this checkout
	cmd.Env = slices.Concat(cmd.Environ(), w.Env, []string{"WORKER_SETTINGS=" + string(encoded)})
	return cmd, nil
}

// Checkout is the absolute path of the repository's root.
type Checkout string

func (c Checkout) path(names ...string) string {
	return filepath.Join(string(c), filepath.Join(names...))
}

// Build builds the named worker in the folder dir. spillway is the program that the worker "cli" runs. Both paths are absolute.
func (c Checkout) Build(ctx context.Context, name, dir, spillway string) (Worker, error) {
	w := Worker{Name: name}
	switch name {
	case "go", "cli":
		w.Args = []string{filepath.Join(dir, "goworker")}
		if name == "cli" {
			w.Env = []string{"WORKER_CLI=" + spillway}
		}
		return w, run(ctx, string(c), "go", "build", "-tags", "clients", "-o", w.Args[0], "./"+scenarios+"/goworker")
	case "python":
		return c.Python(name, c.path(scenarios, "worker.py")), nil
	case "asyncio":
		return c.Python(name, c.path(scenarios, "worker_async.py")), nil
	case "typescript":
		dir = filepath.Join(dir, name)
		w.Args = []string{"node", filepath.Join(dir, "worker.js")}
		return w, c.BuildTypeScript(ctx, dir, c.path(scenarios, "worker.ts"))
	default:
		return w, fmt.Errorf("there is no worker %q: choose from %s", name, strings.Join(Names(), ", "))
	}
}

// Python returns a worker that runs Python with the checkout's SDK and the packages of tools/clients.
func (c Checkout) Python(name string, args ...string) Worker {
	return Worker{
		Name: name,
		Args: append([]string{c.path(".tools/clients/python/bin/python")}, args...),
		Env:  []string{"PYTHONPATH=" + c.path("sdk/python/src"), "PYTHONUNBUFFERED=1"},
	}
}

// BuildTypeScript builds a copy of the TypeScript SDK in dir, and compiles the given programs there with the strict type checker.
// Programs inside a package can import that package by its name. All paths are absolute.
func (c Checkout) BuildTypeScript(ctx context.Context, dir string, programs ...string) error {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	const script = `sdk=$1 modules=$2
		shift 2
		cp -R "$sdk/src" "$sdk"/*.json "$@" .
		ln -s "$modules" node_modules
		npm run prepare
		node_modules/.bin/tsc *.*ts ` + TypeScriptFlags
	args := []string{"-e", "-c", script, "sh", c.path("sdk/typescript"), c.path(".tools/clients/typescript/node_modules")}
	return run(ctx, dir, "sh", append(args, programs...)...)
}

func run(ctx context.Context, dir, name string, args ...string) error {
	cmd := exec.CommandContext(ctx, name, args...) // #nosec G204 -- the commands above
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build a worker: %w\n%s", err, out)
	}
	return nil
}
