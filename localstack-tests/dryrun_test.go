//go:build localstack && release

package localstack

import (
	"archive/zip"
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/tests/support/notrun"
)

// TestDryRunOnAWS deploys the archive of the release in RELEASE_DIR with the released program, checks the stack's
// version, and moves a message. TestReleased covers updates and removal.
func TestDryRunOnAWS(t *testing.T) {
	source := os.Getenv("RELEASE_DIR")
	if source == "" {
		t.Fatal("RELEASE_DIR is not set: run make test SUITE=release-dry-run")
	}
	if _, err := os.Stat(filepath.Join(source, "spillway-aws.zip")); errors.Is(err, fs.ErrNotExist) {
		notrun.Report(t.Output(), "deploying the AWS archive", "it was not built")
		return
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(source)); err != nil {
		t.Fatal(err)
	}
	tag, err := os.ReadFile(filepath.Join(dir, "VERSION"))
	if err != nil {
		t.Fatal(err)
	}
	checkArchiveLicenses(t, dir)
	w := newEmptyDeployer(t)
	// The emulator runs the functions on this machine.
	d := w.deployRelease(t, w.releasedProgram(t, dir), "DryRun", "arch="+runtime.GOARCH)
	if want := strings.TrimSpace(string(tag)); d.Version != want {
		t.Errorf("the stack's version is %s, want %s", d.Version, want)
	}
	address := manual.Resolve("docs/guides/scaling.md", d.Version)
	if served := d.call(t, "GET", "/v1/openapi.yaml", nil); !bytes.Contains(served.body, []byte(address)) {
		t.Errorf("the functions' OpenAPI document does not link to %s", address)
	}
	d.topic(t, "orders", object{}, object{})
	sent := d.produce(t, "orders", object{"body": "hello"})
	got := d.claim(t, "orders", object{"max_messages": 10, "wait": 5})
	if len(got) != 1 || got[0].ID != sent[0].ID {
		t.Fatalf("sent %v, claimed %v", sent, got)
	}
	d.ack(t, "orders", got...)
}

// checkArchiveLicenses checks that the AWS archive has the same license and third-party notices as the release in dir.
func checkArchiveLicenses(t *testing.T, dir string) {
	archive, err := zip.OpenReader(filepath.Join(dir, "spillway-aws.zip"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = archive.Close() }()
	for _, name := range []string{"LICENSE", "THIRD_PARTY_NOTICES"} {
		want, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := fs.ReadFile(archive, name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the archive does not have the release's %s (%v)", name, err)
		}
	}
}
