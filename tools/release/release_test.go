package main

import (
	"archive/zip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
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

func TestChoose(t *testing.T) {
	for _, c := range []struct{ list, all, want string }{
		{"", allArchitectures, "arm64 amd64"},
		{"amd64", allArchitectures, "amd64"},
		{"", allSystems, "linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64 windows/arm64"},
		{"darwin/arm64,linux/amd64,darwin/arm64", allSystems, "linux/amd64 darwin/arm64"},
	} {
		if got, err := choose("option", c.list, c.all); err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("choose(%q) = %v, %v; want %s", c.list, got, err, c.want)
		}
	}
}

func TestWrongValueIsRefusedBeforeBuilding(t *testing.T) {
	for args, want := range map[string]string{
		"-systems linux":                    `PLATFORM (-systems) must be one of linux/amd64, linux/arm64, `,
		"-systems linux/amd64,":             `not ""`,
		"-systems linux/amd64 -arch x86_64": `ARCH (-arch) must be one of arm64, amd64, not "x86_64"`,
		"linux/amd64":                       `unexpected argument "linux/amd64"`,
	} {
		out := filepath.Join(t.TempDir(), "release")
		err := run(t.Context(), append([]string{"-out", out}, strings.Fields(args)...), io.Discard)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", args, err, want)
		}
		if _, err := os.Stat(out); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: the output folder was created: %v", args, err)
		}
	}
}
