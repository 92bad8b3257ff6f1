package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/fstest"
)

func TestPackageSizeLimit(t *testing.T) {
	wheel := filepath.Join(t.TempDir(), "package.whl")
	if err := writeFile(wheel, ""); err != nil {
		t.Fatal(err)
	}
	for size, accepted := range map[int64]bool{59_999_999: true, 60_000_000: false} {
		if err := os.Truncate(wheel, size); err != nil {
			t.Fatal(err)
		}
		if err := checkPackageSize(wheel); (err == nil) != accepted {
			t.Errorf("%d bytes: error %v, want accepted=%t", size, err, accepted)
		}
	}
}

func TestEachArchitectureHasItsOwnPackage(t *testing.T) {
	archive, workspace := fstest.MapFS{}, t.TempDir()
	for _, name := range []string{"template.json", licenseFile, noticesFile, "sqs-arm64-1.zip", "leader-arm64-2.zip", "sqs-amd64-3.zip"} {
		archive[name] = &fstest.MapFile{Data: []byte(name)}
	}
	if err := distribute(archive, workspace); err != nil {
		t.Fatal(err)
	}
	var got []string
	err := fs.WalkDir(os.DirFS(workspace), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			got = append(got, name)
		}
		return err
	})
	want := []string{
		"deployment/release/template.json", "functions-amd64/" + noticesFile, "functions-amd64/release/sqs-amd64-3.zip",
		"functions-arm64/" + noticesFile, "functions-arm64/release/leader-arm64-2.zip", "functions-arm64/release/sqs-arm64-1.zip",
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v and %v, want %v", got, err, want)
	}
}
