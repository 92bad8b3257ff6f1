package deploy_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/deploy"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// releaseFor builds a release with functions for the given architectures, of which the first is the default.
func releaseFor(t *testing.T, architectures ...string) *deploy.Release {
	t.Helper()
	files := map[string]string{}
	var rows []string
	for _, arch := range architectures {
		files[arch+".zip"] = arch
		rows = append(rows, fmt.Sprintf(`"%[1]s":{"produce":"%[1]s.zip"}`, arch))
	}
	files["template.json"] = fmt.Sprintf(`{"Parameters":{"arch":{"Default":%q}},"Mappings":{"Archives":{%s}}}`, architectures[0], strings.Join(rows, ","))
	dir := t.TempDir()
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r, err := deploy.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// A new stack gets the architecture that the release has, and only the user changes it afterwards.
func TestReleaseForOneArchitecture(t *testing.T) {
	t.Parallel()
	w := newFakeAWS()
	amd64, arm64, both := releaseFor(t, "amd64"), releaseFor(t, "arm64"), releaseFor(t, "arm64", "amd64")
	deploys := func(r *deploy.Release, o deploy.Options, want string) {
		t.Helper()
		w.mustDeploy(t, r, o)
		if got := w.stack.parameters["arch"]; got != want {
			t.Errorf("arch = %s, want %s", got, want)
		}
	}
	refuses := func(r *deploy.Release, o deploy.Options, code exit.Code, text string) {
		t.Helper()
		w.calls = nil
		w.mustFail(t, r, o, code, text)
		if slices.Contains(w.calls, "PUT object") || slices.Contains(w.calls, "CreateChangeSet") {
			t.Errorf("calls = %v, want no upload and no change set", w.calls)
		}
	}

	refuses(amd64, options("arch=arm64"), exit.Usage, `arch: this release has functions only for amd64, not for "arm64"`)
	refuses(both, options("arch=x86_64"), exit.Usage, `only for amd64 and arm64, not for "x86_64"`)
	deploys(amd64, options(), "amd64")
	deploys(amd64, options(), "amd64")
	deploys(both, options(), "amd64")
	refuses(arm64, options(), exit.Conflict, "run on amd64 and this release has functions only for arm64: switch with --set arch=arm64")
	deploys(arm64, options("arch=arm64"), "arm64")
	refuses(amd64, options(), exit.Conflict, "or build a release with make release ARCH=arm64")
	deploys(amd64, options("arch="), "amd64")
}
