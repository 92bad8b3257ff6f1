package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestSiteShowsTheNewestRelease(t *testing.T) {
	for name, c := range map[string]struct {
		tag, existing string
		want          bool
	}{
		"the first release":               {"v0.1.0", "", true},
		"the first prerelease":            {"v0.1.0-rc.1", "", true},
		"a later prerelease":              {"v0.1.0-rc.10", "v0.1.0-rc.9", true},
		"an earlier prerelease":           {"v0.1.0-rc.1", "v0.1.0-rc.2", false},
		"a prerelease after a release":    {"v0.2.0-rc.1", "v0.1.0", false},
		"a patch during a prerelease":     {"v0.1.1", "v0.1.0 v0.2.0-rc.1", true},
		"a patch of an older series":      {"v0.9.1", "v0.9.0 v0.10.0", false},
		"beside a tag that is no version": {"v0.1.0-rc.1", "benchmarks", true},
	} {
		// A rehearsal does not find its own version among the releases, and a tag's run does.
		for _, existing := range []string{c.existing, c.existing + " " + c.tag} {
			r := newRegistries(gitHubRelease{TagName: "v1.0.0", IsDraft: true})
			for tag := range strings.FieldsSeq(existing) {
				r.releases = append(r.releases, gitHubRelease{TagName: tag, IsPrerelease: strings.Contains(tag, "-")})
			}
			var out strings.Builder
			if err := decideSite(t.Context(), c.tag, r.execute, &out); err != nil || out.String() != fmt.Sprintf("deploy=%t\n", c.want) {
				t.Errorf("%s, among %q: printed %q, %v; want %t", name, existing, &out, err, c.want)
			}
		}
	}
}

func TestSiteIsNotDeployedIfReleasesAreUnknown(t *testing.T) {
	r := newRegistries()
	r.failAt = 1
	var out strings.Builder
	if err := decideSite(t.Context(), "v0.1.0", r.execute, &out); err == nil || out.Len() > 0 {
		t.Errorf("printed %q, error %v", &out, err)
	}
}
