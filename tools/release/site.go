package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"golang.org/x/mod/semver"
)

// decideSite prints whether a release's manual replaces the site, as the output "deploy" of a workflow step.
//
// The site has one version: the highest stable release, or the highest prerelease until there is a stable one.
func decideSite(ctx context.Context, tag string, execute executor, w io.Writer) error {
	v, err := parseTag(tag)
	if err != nil {
		return err
	}
	existing, err := listReleases(ctx, execute)
	if err != nil {
		return err
	}
	superseded := slices.ContainsFunc(existing, func(r gitHubRelease) bool {
		switch {
		case r.IsDraft || !semver.IsValid(r.TagName):
			return false
		case r.IsPrerelease != v.prerelease():
			return v.prerelease()
		default:
			return semver.Compare(r.TagName, v.tag) > 0
		}
	})
	_, err = fmt.Fprintf(w, "deploy=%t\n", !superseded)
	return err
}
