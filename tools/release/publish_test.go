package main

import (
	"context"
	"crypto/sha512"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// registries stands in for the clients of GitHub and the registries. Like them, it refuses to create a release or an
// npm version twice.
type registries struct {
	releases []gitHubRelease
	// published maps each destination to the files or the setting that it got.
	published map[string]string
	// npmIntegrity is keyed by NAME@VERSION.
	npmIntegrity map[string]string
	// The command with the number failAt, from 1, fails. If failAfter is set, it takes effect first.
	commands, failAt int
	failAfter        bool
}

func newRegistries(releases ...gitHubRelease) *registries {
	return &registries{releases: releases, published: map[string]string{}, npmIntegrity: map[string]string{}}
}

func (r *registries) execute(_ context.Context, name string, args ...string) (string, error) {
	r.commands++
	failing := r.commands == r.failAt
	if failing && !r.failAfter {
		return "", errors.New("no connection")
	}
	out, err := r.apply(append([]string{filepath.Base(name)}, args...))
	if failing {
		return "", errors.New("no response")
	}
	return out, err
}

func (r *registries) apply(words []string) (string, error) {
	is := func(prefix string) bool { return strings.HasPrefix(strings.Join(words, " "), prefix) }
	last := func(n int) []string { return words[len(words)-n:] }
	find := func() int {
		return slices.IndexFunc(r.releases, func(r gitHubRelease) bool { return r.TagName == words[3] })
	}
	switch {
	case is("gh release list"):
		list, err := json.Marshal(r.releases)
		return string(list), err
	case is("gh release create"):
		if find() >= 0 {
			return "", errors.New("the release exists")
		}
		r.releases = append(r.releases, gitHubRelease{TagName: words[3], IsDraft: slices.Contains(words, "--draft")})
	case is("gh release upload"):
		r.published["files"] = fmt.Sprint(len(words) - slices.Index(words, "--clobber") - 1)
	case is("gh release edit"):
		r.releases[find()].IsDraft = !slices.Contains(words, "--draft=false")
		r.published["GitHub"] = strings.Join(last(2), " ")
	case is("skopeo copy"):
		r.published[last(1)[0]] = filepath.Base(last(2)[0])
	case is("helm push"):
		r.published[words[3]] = filepath.Base(words[2])
	case is("uv publish"):
		for _, file := range words[slices.Index(words, "--check-url")+2:] {
			r.add("PyPI", filepath.Base(file))
		}
	case is("npm view"):
		if r.npmIntegrity[words[2]] == "" {
			return "", errors.New("E404")
		}
		return r.npmIntegrity[words[2]], nil
	case is("npm publish"):
		file := filepath.Base(words[2])
		spec := regexp.MustCompile(`-(\d.*)\.tgz$`).ReplaceAllString(file, "@$1")
		if r.npmIntegrity[spec] != "" {
			return "", errors.New("the version exists")
		}
		data, err := os.ReadFile(strings.TrimPrefix(words[2], "file:"))
		sum := sha512.Sum512(data)
		r.npmIntegrity[spec] = "sha512-" + base64.StdEncoding.EncodeToString(sum[:])
		r.add("npm", file+" as "+last(1)[0])
		return "", err
	}
	return "", nil
}

// add records the uploads to a registry in the order of their first arrival.
func (r *registries) add(registry, upload string) {
	if !strings.Contains(r.published[registry], upload) {
		r.published[registry] += upload + ";"
	}
}

// writeRelease writes a complete release, except for the files named in without.
func writeRelease(t *testing.T, tag string, without ...string) release {
	v, _ := parseTag(tag) // a test of an invalid tag needs no valid file names
	r := release{t.TempDir(), v}
	names := []string{versionFile, licenseFile}
	for artifact := range strings.SplitSeq(allArtifacts, ",") {
		names = append(names, r.files(artifact, strings.Split(allSystems, ","))...)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(without, name) })
	for _, name := range names {
		if err := writeFile(r.path(name), tag+"\n"); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.writeChecksums(names); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestPublish(t *testing.T) {
	const image = "docker://ghcr.io/spillway-mq/spillway:"
	for name, c := range map[string]struct{ tag, python, npmTag, gitHub string }{
		"the newest release": {"v0.3.0", "0.3.0", "latest", "--prerelease=false --latest=true"},
		"a prerelease":       {"v0.3.0-rc.1", "0.3.0rc1", "next", "--prerelease=true --latest=false"},
		"an older series":    {"v0.1.9", "0.1.9", "release-0.1", "--prerelease=false --latest=false"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRegistries(gitHubRelease{TagName: "v0.2.0"}, gitHubRelease{TagName: "v0.4.0", IsDraft: true},
				gitHubRelease{TagName: "v0.5.0-rc.1", IsPrerelease: true})
			if err := publish(t.Context(), writeRelease(t, c.tag).dir, r.execute, io.Discard); err != nil {
				t.Fatal(err)
			}
			want := map[string]string{
				"files":                            "24",
				"GitHub":                           c.gitHub,
				image + c.tag:                      imageFile,
				"oci://ghcr.io/spillway-mq/charts": "spillway-" + c.tag[1:] + ".tgz",
				"PyPI": fmt.Sprintf("spillway_mq-%s-py3-none-any.whl;spillway_mq-%[1]s.tar.gz;"+
					"spillway_cdk-%[1]s-py3-none-any.whl;spillway_cdk_functions_arm64-%[1]s-py3-none-any.whl;"+
					"spillway_cdk_functions_amd64-%[1]s-py3-none-any.whl;spillway_cdk_deployment-%[1]s-py3-none-any.whl;", c.python),
				"npm": fmt.Sprintf("spillway-mq-%s.tgz as %s;spillway-cdk-%[1]s.tgz as %[2]s;spillway-cdk-functions-arm64-%[1]s.tgz as %[2]s;"+
					"spillway-cdk-functions-amd64-%[1]s.tgz as %[2]s;spillway-cdk-deployment-%[1]s.tgz as %[2]s;", c.tag[1:], c.npmTag),
			}
			if c.npmTag == "latest" {
				want[image+"latest"] = imageFile
			}
			if !maps.Equal(r.published, want) {
				t.Errorf("published %v, want %v", r.published, want)
			}
		})
	}
}

// Each command fails once before it takes effect and once after.
func TestSecondAttemptFinishesAPublication(t *testing.T) {
	dir, complete := writeRelease(t, "v0.3.0").dir, newRegistries()
	if err := publish(t.Context(), dir, complete.execute, io.Discard); err != nil {
		t.Fatal(err)
	}
	for failAt := 1; failAt <= complete.commands; failAt++ {
		for _, after := range []bool{false, true} {
			r := newRegistries()
			r.failAt, r.failAfter = failAt, after
			err := publish(t.Context(), dir, r.execute, io.Discard)
			visible := len(r.releases) > 0 && !r.releases[0].IsDraft
			if (err == nil || visible) && !maps.Equal(r.published, complete.published) {
				t.Errorf("command %d, after %t: error %v and visible %t, with only %v", failAt, after, err, visible, r.published)
			}
			err = publish(t.Context(), dir, r.execute, io.Discard)
			if err != nil || !maps.Equal(r.published, complete.published) || !slices.Equal(r.releases, complete.releases) {
				t.Errorf("command %d, after %t: the second attempt ended with %v, %v and %v", failAt, after, err, r.published, r.releases)
			}
		}
	}
}

func TestPublishedReleaseIsNotChanged(t *testing.T) {
	r := newRegistries(gitHubRelease{TagName: "v0.3.0"})
	if err := publish(t.Context(), writeRelease(t, "v0.3.0").dir, r.execute, io.Discard); err != nil || len(r.published) > 0 {
		t.Errorf("error %v, published %v", err, r.published)
	}
}

func TestPreflightPublishesNothing(t *testing.T) {
	for tag, want := range map[string]string{
		"v0.3.0": "v0.3.0 is ready to be published as latest\n",
		"v0.2.0": "v0.2.0 is already published\n",
	} {
		r := newRegistries(gitHubRelease{TagName: "v0.2.0"})
		var out strings.Builder
		if err := preflight(t.Context(), writeRelease(t, tag).dir, r.execute, &out); err != nil || out.String() != want {
			t.Errorf("printed %q, %v; want %q", &out, err, want)
		}
		if len(r.published) > 0 || len(r.releases) > 1 {
			t.Errorf("%s: published %v, releases %v", tag, r.published, r.releases)
		}
	}
}

func TestOtherContentOnNPMStopsThePublication(t *testing.T) {
	r := newRegistries()
	r.npmIntegrity["spillway-cdk@0.3.0"] = "sha512-other"
	err := publish(t.Context(), writeRelease(t, "v0.3.0").dir, r.execute, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "other content") || !r.releases[0].IsDraft {
		t.Errorf("error %v, releases %v", err, r.releases)
	}
}

func TestInvalidReleaseIsRefusedBeforePublishing(t *testing.T) {
	changed := writeRelease(t, "v0.3.0")
	if err := writeFile(changed.path(awsFile), "changed"); err != nil {
		t.Fatal(err)
	}
	for want, invalid := range map[string]release{
		"spillway-aws.zip has changed":         changed,
		"it has no spillway-image.tar":         writeRelease(t, "v0.3.0", imageFile),
		"it has no THIRD_PARTY_NOTICES":        writeRelease(t, "v0.3.0", noticesFile),
		"it has no spillway-windows-arm64.exe": writeRelease(t, "v0.3.0", "spillway-windows-arm64.exe"),
		"must be like v1.2.3":                  writeRelease(t, "v0.0.0-dev.g0123abc"),
	} {
		r := newRegistries()
		if err := preflight(t.Context(), invalid.dir, r.execute, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("preflight: error %v, want %q", err, want)
		}
		if err := publish(t.Context(), invalid.dir, r.execute, io.Discard); err == nil || !strings.Contains(err.Error(), want) || r.commands > 0 {
			t.Errorf("error %v after %d commands, want %q", err, r.commands, want)
		}
	}
}
