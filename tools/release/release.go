package main

import (
	"archive/zip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// deployment writes the archive that `spillway deploy` takes, with the functions for the given architectures.
func deployment(ctx context.Context, version string, architectures []string, file string) error {
	work, err := os.MkdirTemp("", "spillway-release-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(work) }()
	parts := filepath.Join(work, "parts")
	if err := os.Mkdir(parts, 0o750); err != nil {
		return err
	}
	for _, arch := range architectures {
		built := filepath.Join(work, arch)
		if err := command(ctx, nil, "go", "run", "./tools/functions", "-arch", arch, "-starts", "0", "-out", built); err != nil {
			return err
		}
		archives, err := filepath.Glob(filepath.Join(built, "*.zip"))
		if err != nil {
			return err
		}
		for _, archive := range archives {
			sum, err := checksum(archive)
			if err != nil {
				return err
			}
			// Content-addressed names let one bucket hold all releases, and an update changes only the modified
			// functions.
			name := fmt.Sprintf("%s-%s-%.12s.zip", strings.TrimSuffix(filepath.Base(archive), ".zip"), arch, sum)
			if err := os.Rename(archive, filepath.Join(parts, name)); err != nil {
				return err
			}
		}
	}
	if err := command(ctx, nil, "go", "run", "./infra", "-release", parts, "-c", "version="+version); err != nil {
		return err
	}
	return pack(parts, file)
}

// pack writes a reproducible zip of the files in dir.
func pack(dir, file string) (err error) {
	out, err := os.Create(file)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	z := zip.NewWriter(out)
	names, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil {
		return err
	}
	for _, name := range names {
		data, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		header := &zip.FileHeader{Name: filepath.Base(name), Method: zip.Deflate, Modified: time.Date(1980, 1, 1, 0, 0, 0, 0, time.UTC)}
		header.SetMode(0o644)
		entry, err := z.CreateHeader(header)
		if err != nil {
			return err
		}
		if _, err := entry.Write(data); err != nil {
			return err
		}
	}
	return z.Close()
}

// checksumList collects the checksums of the release files.
type checksumList struct {
	dir  string
	w    io.Writer
	sums strings.Builder
}

// add records a file's checksum and prints its size and path.
func (l *checksumList) add(name string) error {
	file := filepath.Join(l.dir, name)
	sum, err := checksum(file)
	if err != nil {
		return err
	}
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	fmt.Fprintf(&l.sums, "%s  %s\n", sum, name)
	_, err = fmt.Fprintf(l.w, "%6.1f MB  %s\n", float64(info.Size())/1e6, file)
	return err
}

// write writes SHA256SUMS, which sha256sum -c reads.
func (l *checksumList) write() error {
	return os.WriteFile(filepath.Join(l.dir, "SHA256SUMS"), []byte(l.sums.String()), 0o644) // #nosec G306 -- for everybody
}

func checksum(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	sum := sha256.New()
	_, err = io.Copy(sum, f)
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}

// command runs a program and shows its output only if it fails.
func command(ctx context.Context, env []string, name string, args ...string) error {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(os.Environ(), env...)
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, output)
	}
	return nil
}
