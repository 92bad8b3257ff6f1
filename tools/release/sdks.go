package main

import (
	"context"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/tools/internal/mdlink"
)

var pythonVersion = regexp.MustCompile(`(?m)^version = ".*"$`)

func (b *builder) pythonPackage(ctx context.Context, work string) error {
	if err := needAny("it needs Python 3.15 or newer", "python3"); err != nil {
		return err
	}
	if err := b.copySDK("sdk/python", work, "pyproject.toml"); err != nil {
		return err
	}
	project := filepath.Join(work, "pyproject.toml")
	if err := rewriteFile(project, project, func(text string) string {
		text = strings.ReplaceAll(text, repositoryURL+"/blob/main/", repositoryURL+"/blob/"+b.version.ref+"/")
		return pythonVersion.ReplaceAllLiteralString(text, `version = "`+b.version.python+`"`)
	}); err != nil {
		return err
	}
	return b.buildPython(ctx, work)
}

func (b *builder) buildPython(ctx context.Context, project string, flags ...string) error {
	// With a fixed time in the archives, a second build has the checksums that PyPI may already have.
	const fixedTime = "SOURCE_DATE_EPOCH=315532800"
	build := []string{"env", fixedTime, uv, "build", project, "--python", uvPython, "--no-build-isolation", "--offline", "--no-create-gitignore", "--out-dir", b.dir}
	return executeAll(ctx, execute, []string{"tools/uv"}, slices.Concat(build, flags))
}

func (b *builder) npmPackage(ctx context.Context, work string) error {
	if err := needAny("it needs Node.js 26 or newer, with npm", "npm"); err != nil {
		return err
	}
	if err := b.copySDK("sdk/typescript", work, "package.json", "tsconfig.json", "tsconfig.cjs.json"); err != nil {
		return err
	}
	return executeAll(ctx, execute,
		[]string{"npm", "--prefix", work, "pkg", "set", "version=" + b.version.semver()},
		[]string{"npm", "--prefix", work, "install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline"},
		// The package's prepare script compiles it, whatever the user's configuration says about scripts.
		[]string{"npm", "--prefix", work, "pack", work, "--ignore-scripts=false", "--pack-destination", b.dir})
}

// copySDK copies what a package is built from: src, the license, the README and the named files. It leaves out what an
// earlier build has put beside them.
func (b *builder) copySDK(sdk, work string, files ...string) error {
	if err := b.copySources(filepath.Join(sdk, "src"), filepath.Join(work, "src")); err != nil {
		return err
	}
	for _, name := range slices.Concat(files, []string{licenseFile}) {
		if err := copyFile(filepath.Join(sdk, name), filepath.Join(work, name)); err != nil {
			return err
		}
	}
	readme := path.Join(sdk, "README.md")
	return rewriteFile(readme, filepath.Join(work, "README.md"), func(text string) string {
		return absoluteLinks(text, readme, b.version.ref)
	})
}

// absoluteLinks points the relative links of a page at the repository as it is at ref. On PyPI and npm they would lead
// nowhere, or to the manual of another version.
func absoluteLinks(text, page, ref string) string {
	return mdlink.Rewrite(text, page, func(file string, image bool) string {
		view := "blob"
		if image {
			view = "raw"
		}
		return repositoryURL + "/" + path.Join(view, ref, file)
	})
}
