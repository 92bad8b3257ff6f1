package main

import (
	"archive/zip"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
)

const (
	cdkWorkspace = "sdk/cdk"
	// maxPyPIFile is the size of the largest file that PyPI accepts, unless it has raised a project's limit.
	maxPyPIFile = 100 << 20
)

// cdkPackage is a jsii package: its folder in the workspace, and its names on npm and in the files for PyPI.
type cdkPackage struct{ folder, name, python string }

// cdkPackages returns the packages, each after the one that it depends on.
func cdkPackages() []cdkPackage {
	return []cdkPackage{
		{"library", "spillway-cdk", "spillway_cdk"},
		{"deployment", "spillway-cdk-deployment", "spillway_cdk_deployment"},
	}
}

// cdkPackages builds the jsii packages for npm and PyPI, in a copy of their workspace.
func (b *builder) cdkPackages(ctx context.Context, work string) error {
	if err := errors.Join(needAny("it needs Node.js 26 or newer, with npm", "npm"), needAny("it needs Python 3.15 or newer", "python3")); err != nil {
		return err
	}
	workspace := filepath.Join(work, "workspace")
	if err := b.copyCDKWorkspace(workspace); err != nil {
		return err
	}
	if err := b.addFunctions(ctx, work, filepath.Join(workspace, "deployment")); err != nil {
		return err
	}
	npm := func(args ...string) []string { return append([]string{"npm", "--prefix", workspace}, args...) }
	version := b.version.jsii()
	if err := executeAll(ctx, execute,
		npm("ci", "--prefer-offline"),
		npm("pkg", "set", "version="+version, "--workspaces"),
		// The deployment works only with the library of the same release.
		npm("pkg", "set", "peerDependencies.spillway-cdk="+version, "devDependencies.spillway-cdk="+version, "--workspace", "deployment"),
		npm("run", "build", "--workspaces"),
		npm("pack", "--workspaces", "--pack-destination", b.dir),
	); err != nil {
		return err
	}
	for _, p := range cdkPackages() {
		if err := b.cdkWheel(ctx, workspace, p); err != nil {
			return err
		}
	}
	return nil
}

func (b *builder) copyCDKWorkspace(to string) error {
	for _, p := range cdkPackages() {
		if err := b.copySDK(path.Join(cdkWorkspace, p.folder), filepath.Join(to, p.folder), "package.json"); err != nil {
			return err
		}
	}
	for _, name := range []string{"package.json", "package-lock.json", ".npmrc"} {
		if err := copyFile(filepath.Join(cdkWorkspace, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return nil
}

// addFunctions unpacks the AWS archive into the deployment package. It builds an archive unless the release has one.
func (b *builder) addFunctions(ctx context.Context, work, pkg string) error {
	source := *b
	if !slices.Contains(b.artifacts, "aws") {
		source.dir = work
		if err := source.awsArchive(ctx, work); err != nil {
			return err
		}
	}
	archive, err := zip.OpenReader(source.path(awsFile))
	if err != nil {
		return err
	}
	defer func() { _ = archive.Close() }()
	dir := filepath.Join(pkg, "release")
	if err := os.CopyFS(dir, archive); err != nil {
		return err
	}
	return errors.Join(os.Remove(filepath.Join(dir, licenseFile)), os.Rename(filepath.Join(dir, noticesFile), filepath.Join(pkg, noticesFile)))
}

// cdkWheel generates the Python package, which wraps the npm package, and builds it with the pinned build backend.
// There is no source distribution: it would hold the same compiled package, and setuptools cannot reproduce one.
func (b *builder) cdkWheel(ctx context.Context, workspace string, p cdkPackage) error {
	dir := filepath.Join(workspace, p.folder)
	project := filepath.Join(dir, "dist", "python")
	if _, err := execute(ctx, filepath.Join(workspace, "node_modules", ".bin", "jsii-pacmak"), dir, "--code-only", "--targets=python"); err != nil {
		return err
	}
	if p.folder == "deployment" { // setuptools puts files named NOTICE* beside the license
		if err := copyFile(filepath.Join(dir, noticesFile), filepath.Join(project, "NOTICE")); err != nil {
			return err
		}
	}
	if err := b.buildPython(ctx, project, "--wheel"); err != nil {
		return err
	}
	return checkPyPILimit(b.path(b.cdkWheelFile(p)))
}

// checkPyPILimit fails the build for a file that PyPI would refuse after other parts of the release are published.
func checkPyPILimit(file string) error {
	info, err := os.Stat(file) //nolint:gosec // a file in the output folder that the caller names
	if err == nil && info.Size() > maxPyPIFile {
		return fmt.Errorf("%s has %d bytes, and PyPI accepts %d: shrink the functions, or have PyPI raise the project's limit and then raise maxPyPIFile",
			filepath.Base(file), info.Size(), maxPyPIFile)
	}
	return err
}
