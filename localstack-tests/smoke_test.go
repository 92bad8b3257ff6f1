//go:build localstack

package localstack

import (
	"path/filepath"
	"testing"
)

// TestDeployed_Smoke creates one deployment, and takes messages through every function that stores or moves them.
func TestDeployed_Smoke(t *testing.T) {
	w := newEmptyDeployer(t)
	w.buildWithDefaultFlags(t)
	w.bootstrap(t, "--app", "") // without an app, the CDK does not synthesize the stack first
	d := w.deploy(t, "SpillwaySmoke", fastCompaction)
	t.Run("the default settings", func(t *testing.T) { defaultSettings(t, d) })
	t.Run("journey", func(t *testing.T) { journey(t, d) })
	t.Run("compacted", func(t *testing.T) { compacted(t, d) })
	t.Run("upload", func(t *testing.T) { upload(t, d) })
	t.Run("scaled", func(t *testing.T) { scaled(t, d) })
}

// buildWithDefaultFlags builds the functions from the packages that other tests have already compiled. The tags and
// compiler flags of tools/functions, which make the archives smaller, would compile net/http and the AWS SDK again.
func (w *deployer) buildWithDefaultFlags(t *testing.T) {
	t.Helper()
	for _, name := range []string{"produce", "consume", "sqs", "leader", "compactor", "provider"} {
		w.command(t, buildTimeout, "env", "GOOS=linux", "CGO_ENABLED=0", "go", "build", "-ldflags=-s -w",
			"-o", filepath.Join(w.code(), name, "bootstrap"), "./functions/"+name)
	}
}
