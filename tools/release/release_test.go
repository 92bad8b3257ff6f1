package main

import (
	"archive/zip"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/tests/support/notrun"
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
}

func TestEarlierBuildIsRemoved(t *testing.T) {
	r := release{dir: t.TempDir()}
	if err := errors.Join(writeFile(r.path("old.tgz"), ""), writeFile(r.path("notes"), ""), r.writeChecksums([]string{"old.tgz"})); err != nil {
		t.Fatal(err)
	}
	const want = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855  old.tgz\n"
	if text, err := os.ReadFile(r.path(checksumsFile)); err != nil || string(text) != want {
		t.Errorf("the checksums are %q, %v; want %q", text, err, want)
	}
	if err := r.removeEarlierBuild(); err != nil {
		t.Fatal(err)
	}
	if left, err := filepath.Glob(r.path("*")); err != nil || !slices.Equal(left, []string{r.path("notes")}) {
		t.Errorf("%v are left, %v; want only the file that is not part of the release", left, err)
	}
}

func TestMissingToolsAreReportedAsNotRun(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "")
	if err := writeFile(licenseFile, "the license"); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := run(t.Context(), []string{"-artifacts", "image,chart,python,npm"}, &out); err != nil {
		t.Fatal(err)
	}
	for artifact, missing := range map[string]string{"image": "Docker", "chart": "conda", "python": "Python", "npm": "Node.js"} {
		if !regexp.MustCompile(notrun.Prefix + ".* " + artifact + ": .*" + missing).MatchString(out.String()) {
			t.Errorf("no report that %s needs %s in %q", artifact, missing, &out)
		}
	}
}

func TestVersions(t *testing.T) {
	for name, c := range map[string]struct {
		given, exactTag, commit string
		want                    version
	}{
		"release":           {"v1.20.3", "v1.21.0", "", version{"v1.20.3", "1.20.3", "v1.20.3"}},
		"alpha":             {"v0.2.0-alpha.0", "", "", version{"v0.2.0-alpha.0", "0.2.0a0", "v0.2.0-alpha.0"}},
		"beta":              {"v0.2.0-beta.12", "", "", version{"v0.2.0-beta.12", "0.2.0b12", "v0.2.0-beta.12"}},
		"tagged checkout":   {"", "v0.2.0-rc.1", "0123abc", version{"v0.2.0-rc.1", "0.2.0rc1", "v0.2.0-rc.1"}},
		"untagged checkout": {"", "", "0123456", version{"v0.0.0-dev.g0123456", "0.0.0.dev0+g0123456", "0123456"}},
		"changed checkout":  {"", "v0.2.0-dirty", "0123abc.dirty", version{"v0.0.0-dev.g0123abc.dirty", "0.0.0.dev0+g0123abc.dirty", "0123abc"}},
		"without git":       {"", "", "", version{"v0.0.0-dev", "0.0.0.dev0", "main"}},
	} {
		got, err := chooseVersion(t.Context(), c.given, func(_ context.Context, _ string, args ...string) (string, error) {
			if slices.Contains(args, "--exact-match") {
				return c.exactTag, nil
			}
			return c.commit, nil
		})
		if err != nil || got != c.want {
			t.Errorf("%s: %+v, %v; want %+v", name, got, err, c.want)
		}
		// A program knows only its version, and must derive the same ref from it.
		const page = "docs/guides/aws.md"
		if link, want := manual.Resolve(page, got.tag), repositoryURL+"/blob/"+got.ref+"/"+page; link != want {
			t.Errorf("%s: messages link to %s, want %s", name, link, want)
		}
	}
}

func TestAbsoluteLinks(t *testing.T) {
	const blob = repositoryURL + "/blob/v1.2.3/"
	for text, want := range map[string]string{
		"[a](../README.md#options) and [`b`](examples/b.py)": "[a](" + blob + "sdk/README.md#options) and [`b`](" + blob + "sdk/python/examples/b.py)",
		"[a](#threads)":                  "[a](" + blob + "sdk/python/README.md#threads)",
		"![a](../../docs/a.png)":         "![a](" + repositoryURL + "/raw/v1.2.3/docs/a.png)",
		"[a]: ../../docs/a.md":           "[a]: " + blob + "docs/a.md",
		"[a](https://example.com/a)":     "[a](https://example.com/a)",
		"`f[0](x)`":                      "`f[0](x)`",
		"```py\nf[0](x)\n```\n[a](a.md)": "```py\nf[0](x)\n```\n[a](" + blob + "sdk/python/a.md)",
	} {
		if got := absoluteLinks(text, "sdk/python/README.md", "v1.2.3"); got != want {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}

func TestCopiedSourcesLinkToTheManual(t *testing.T) {
	r := release{dir: t.TempDir(), version: version{tag: "v1.2.3"}}
	if err := r.copySources("../../packaging/helm", r.dir); err != nil {
		t.Fatal(err)
	}
	const want = "runbook: " + repositoryURL + "/blob/v1.2.3/docs/"
	if text, err := os.ReadFile(r.path("files/alerts.yml")); err != nil || !strings.Contains(string(text), want) {
		t.Errorf("the alert rules do not contain %q (%v)", want, err)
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
		"-artifacts docs":                   `ARTIFACTS (-artifacts) must be one of program, aws, `,
		"-version 1.2.3":                    `must be like v1.2.3`,
		"-version v1.2.3-preview.1":         `must be like v1.2.3`,
		"-version v1.2.3+build":             `must be like v1.2.3`,
		"-version v1.2.3-rc.01":             `the Go module cannot have this version`,
		"-version v2.0.0":                   `the Go module cannot have this version`,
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
