package driver

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

// Programs is a folder of drivers in TypeScript and Python. They can import the checkout's SDKs.
type Programs struct {
	checkout    sdkworker.Checkout
	source, dir string
	// environments has the virtual environments of the Python drivers that need their own.
	environments map[string]string
}

// NewPrograms returns the drivers in the checkout's folder source. dir is the absolute path of an empty folder for the build.
func NewPrograms(checkout sdkworker.Checkout, source, dir string) *Programs {
	return &Programs{checkout: checkout, source: filepath.Join(string(checkout), source), dir: dir, environments: map[string]string{}}
}

// UsePython makes a driver run in the given virtual environment.
func (p *Programs) UsePython(file, environment string) { p.environments[file] = environment }

// BuildTypeScript type-checks and compiles the files, which can import the packages that are installed in the folder project.
func (p *Programs) BuildTypeScript(ctx context.Context, project string, files ...string) error {
	// Node.js and the compiler also look for packages in the parent folder.
	if err := os.Symlink(filepath.Join(project, "node_modules"), filepath.Join(p.dir, "node_modules")); err != nil {
		return err
	}
	paths := make([]string, len(files))
	for i, file := range files {
		paths[i] = filepath.Join(p.source, file)
	}
	return p.checkout.BuildTypeScript(ctx, filepath.Join(p.dir, "typescript"), paths...)
}

// Program returns the command of the driver whose source is file.
func (p *Programs) Program(file string) sdkworker.Worker {
	if name, ok := strings.CutSuffix(file, ".ts"); ok {
		return sdkworker.Worker{Args: []string{"node", filepath.Join(p.dir, "typescript", name+".js")}}
	}
	w := p.checkout.Python(file, filepath.Join(p.source, file))
	if environment, ok := p.environments[file]; ok {
		w.Args[0] = filepath.Join(environment, "bin", "python")
	}
	return w
}
