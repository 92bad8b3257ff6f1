//go:build clients

package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// mediaSources returns the files of examples/media that a person wrote, without its README. `make test SUITE=aws` deploys them.
func mediaSources(t *testing.T) (files []string) {
	t.Helper()
	dir := absolute(t, "../../../examples/media")
	entries, err := os.ReadDir(dir)
	must(t, err)
	for _, e := range entries {
		if !e.IsDir() && e.Name() != "README.md" && e.Name() != "package-lock.json" {
			files = append(files, filepath.Join(dir, e.Name()))
		}
	}
	return files
}

// checkMediaSize checks the size that the example's README states.
func checkMediaSize(t *testing.T) {
	t.Parallel()
	lines := 0
	for _, file := range mediaSources(t) {
		text, err := os.ReadFile(file) // #nosec G304 -- a file of the repository
		must(t, err)
		lines += strings.Count(string(text), "\n")
	}
	if lines == 0 || lines >= 300 {
		t.Errorf("the example has %d lines, want under 300", lines)
	}
}

// checkMediaTypes checks the example's TypeScript against the sources of Spillway's packages. lintPython and lintTypeScript check the rest.
func checkMediaTypes(t *testing.T) {
	t.Parallel()
	tools, _, _ := installed(t)
	dir := t.TempDir()
	run(t, ".", append(append([]string{"cp"}, mediaSources(t)...), dir))
	must(t, os.Symlink(filepath.Join(tools, "media", "node_modules"), filepath.Join(dir, "node_modules")))
	// Copies share the example's aws-cdk-lib. The classes of two installations would be incompatible.
	for name, source := range map[string]string{
		"sdk": "typescript", "library": "cdk/library", "deployment": "cdk/deployment", "arm64": "cdk/functions-arm64", "amd64": "cdk/functions-amd64",
	} {
		must(t, os.Mkdir(filepath.Join(dir, name), 0o700))
		run(t, "../../../sdk/"+source, []string{"cp", "-R", "src", "package.json", filepath.Join(dir, name)})
	}
	// The SDK's source needs other compiler options and an optional dependency, so the example gets its declarations.
	run(t, dir, strings.Fields("node_modules/.bin/tsc --ignoreConfig --noCheck --declaration --emitDeclarationOnly "+
		"--module nodenext --types node --rootDir sdk/src --outDir sdk/types sdk/src/node.ts"))
	write(t, dir+"/check.json", `{"extends": "./tsconfig.json", "include": ["*.ts"], "compilerOptions": {"paths": {
		"spillway-mq": ["./sdk/types/node.d.ts"],
		"spillway-cdk": ["./library/src/index.ts"],
		"spillway-cdk-functions-arm64": ["./arm64/src/index.ts"],
		"spillway-cdk-functions-amd64": ["./amd64/src/index.ts"],
		"spillway-cdk-deployment": ["./deployment/src/index.ts"]
	}}}`)
	run(t, dir, []string{"node_modules/.bin/tsc", "--project", "check.json"})
}
