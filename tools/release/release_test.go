package main

import (
	"archive/zip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// The same files produce an identical archive, with the files at its root.
func TestPack(t *testing.T) {
	dir, out := t.TempDir(), t.TempDir()
	for _, name := range []string{"template.json", "produce-arm64-0123.zip"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var sums []string
	for _, name := range []string{"a.zip", "b.zip"} {
		if err := pack(dir, filepath.Join(out, name)); err != nil {
			t.Fatal(err)
		}
		sum, err := checksum(filepath.Join(out, name))
		if err != nil {
			t.Fatal(err)
		}
		sums = append(sums, sum)
	}
	if sums[0] != sums[1] {
		t.Error("two archives of the same files differ")
	}
	z, err := zip.OpenReader(filepath.Join(out, "a.zip"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = z.Close() }()
	var names []string
	for _, f := range z.File {
		names = append(names, f.Name)
	}
	if want := []string{"produce-arm64-0123.zip", "template.json"}; !slices.Equal(names, want) {
		t.Errorf("it holds %v, want %v", names, want)
	}

	l := &checksumList{dir: out, w: io.Discard}
	if err := errors.Join(l.add("a.zip"), l.write()); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(out, "SHA256SUMS"))
	if want := sums[0] + "  a.zip\n"; err != nil || string(text) != want {
		t.Errorf("%v, %q, want %q", err, text, want)
	}
}
