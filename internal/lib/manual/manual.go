// Package manual turns the path of a page of the manual into an address that the user of a build can open.
//
// A release or a downloaded module links to the page in the repository at its own tag or commit, because the published
// site shows only the newest release. A build from a checkout keeps the path.
//
// The addresses differ between builds, so compare texts that contain them only after Unresolve.
package manual

import (
	"regexp"
	"runtime/debug"
	"sync"
)

const (
	modulePath = "github.com/spillway-mq/spillway"
	filesURL   = "https://" + modulePath + "/blob/"
	// pageFolders matches the start of a page's path. Patterns are compiled on use, to keep them out of a cold start.
	pageFolders = `(docs/(?:guides|reference|internals)/)`
)

// linkedVersion is the version of a release. `make static` and tools/functions set it.
//
//checks:state only the linker sets it
var linkedVersion string

var buildPrefix = sync.OnceValue(func() string { return prefix(Version()) })

// Link returns this build's address of a page, such as docs/guides/aws.md#deploy. Pass a literal, so that tools/checks
// can verify that the page and the heading exist.
func Link(page string) string { return buildPrefix() + page }

// Resolve replaces the paths of pages in text with their addresses in the given version.
func Resolve(text, version string) string {
	return regexp.MustCompile(`(^|[^\w/.-])`+pageFolders).ReplaceAllString(text, "${1}"+prefix(version)+"${2}")
}

// Unresolve reverses Resolve, for any version.
func Unresolve(text string) string {
	return regexp.MustCompile(regexp.QuoteMeta(filesURL)+`[\w.-]+/`+pageFolders).ReplaceAllString(text, "${1}")
}

// Version returns the version of Spillway whose manual this build links to, or "" for a build from a checkout.
func Version() string {
	if linkedVersion != "" {
		return linkedVersion
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	return downloadedVersion(info)
}

// downloadedVersion returns the version of Spillway's module in a build, or "" if it came from a folder or a fork.
func downloadedVersion(info *debug.BuildInfo) string {
	for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
		isMain := m == &info.Main
		if m.Replace != nil {
			m = m.Replace
		}
		// Go derives a version for a checkout too, but no checksum. A vendored dependency also has no checksum.
		checkout := m.Version == "(devel)" || (isMain && m.Sum == "")
		if m.Path == modulePath && !checkout {
			return m.Version
		}
	}
	return ""
}

// prefix returns the address of the repository's root in a version, or "" if the version names no tag or commit.
func prefix(version string) string {
	for _, pattern := range []string{
		`\d{14}-([0-9a-f]{12})$`,                         // a pseudo-version
		`^v0\.0\.0-dev\.g([0-9a-f]+)`,                    // what tools/release builds without a tag
		`^(v\d+\.\d+\.\d+(?:-(?:alpha|beta|rc)\.\d+)?)$`, // a tag
	} {
		if match := regexp.MustCompile(pattern).FindStringSubmatch(version); match != nil {
			return filesURL + match[1] + "/"
		}
	}
	if version == "v0.0.0-dev" { // what tools/release builds without git
		return filesURL + "main/"
	}
	return ""
}
