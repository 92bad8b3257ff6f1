package process

import (
	"os/exec"
	"path/filepath"
	"testing"
)

// BuildCommit builds cmd/spillway as of an earlier commit, and returns the path of the program. The checkout must have
// that commit in its history.
func BuildCommit(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	binary := filepath.Join(dir, "spillway")
	// The sources always go to the same path, because the build cache knows packages by their folders. The name of the
	// commit's folder appears only once it is complete.
	const script = `cd "$(git rev-parse --show-toplevel)"
		source="out/.commits/$1"
		if [ ! -d "$source" ]; then
			git archive --output "$2/source.tar" "$1"
			mkdir -p "$source.$$" && tar -xf "$2/source.tar" -C "$source.$$" && mv "$source.$$" "$source"
		fi
		cd "$source" && go build -buildvcs=false -o "$2/spillway" ./cmd/spillway`
	build := exec.CommandContext(t.Context(), "sh", "-e", "-c", script, "sh", commit, dir) // #nosec G204 -- the test's own
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build commit %s (in a shallow clone, first run git fetch --unshallow): %v\n%s", commit, err, out)
	}
	return binary
}
