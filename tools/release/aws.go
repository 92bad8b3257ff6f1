package main

import (
	"archive/zip"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// awsArchive writes the archive that `spillway deploy` takes: the CloudFormation template, the functions and their licenses.
func (b *builder) awsArchive(ctx context.Context, work string) error {
	parts := filepath.Join(work, "parts")
	if err := os.Mkdir(parts, 0o750); err != nil {
		return err
	}
	if err := errors.Join(copyFile(licenseFile, filepath.Join(parts, licenseFile)), writeNotices(ctx, filepath.Join(parts, noticesFile))); err != nil {
		return err
	}
	for _, arch := range b.architectures {
		built := filepath.Join(work, arch)
		if _, err := execute(ctx, "go", "run", "./tools/functions", "-arch", arch, "-version", b.version.tag, "-starts", "0", "-out", built); err != nil {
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
			// Content-addressed names let one bucket hold all releases.
			name := fmt.Sprintf("%s-%s-%.12s.zip", strings.TrimSuffix(filepath.Base(archive), ".zip"), arch, sum)
			if err := os.Rename(archive, filepath.Join(parts, name)); err != nil {
				return err
			}
		}
	}
	if _, err := execute(ctx, "go", "run", "./infra", "-release", parts, "-c", "version="+b.version.tag); err != nil {
		return err
	}
	return pack(parts, b.path(awsFile))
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
