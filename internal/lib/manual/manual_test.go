package manual

import (
	"runtime/debug"
	"strings"
	"testing"
)

const page = "docs/guides/aws.md#deploy"

func TestCheckoutKeepsThePath(t *testing.T) {
	if got := Link(page); got != page {
		t.Errorf("got %s, want %s", got, page)
	}
}

func TestResolveLinksToTheTagOrCommit(t *testing.T) {
	const (
		blob     = "https://github.com/spillway-mq/spillway/blob/"
		template = "PAGE (PAGE)\nPAGE, but not https://example.com/" + page + " or docs/alerts.yml"
	)
	text := strings.ReplaceAll(template, "PAGE", page)
	for version, root := range map[string]string{
		"":                                   "",
		"v1.2.3-custom":                      "",
		"v1.2.3":                             blob + "v1.2.3/",
		"v0.2.0-rc.1":                        blob + "v0.2.0-rc.1/",
		"v0.0.0-20260102030405-0123456789ab": blob + "0123456789ab/",
		"v0.2.0-rc.1.0.20260102030405-0123456789ab": blob + "0123456789ab/",
	} {
		got := Resolve(text, version)
		if want := strings.ReplaceAll(template, "PAGE", root+page); got != want {
			t.Errorf("version %q: got %q, want %q", version, got, want)
		}
		if restored := Unresolve(got); restored != text {
			t.Errorf("version %q: Unresolve returned %q, want %q", version, restored, text)
		}
	}
}

func TestOnlyADownloadedModuleHasAVersion(t *testing.T) {
	dependency := func(version string, replacement *debug.Module) debug.BuildInfo {
		return debug.BuildInfo{
			Main: debug.Module{Path: "example.com/shop", Version: "v0.9.0", Sum: "h1:a"},
			Deps: []*debug.Module{{Path: modulePath, Version: version, Replace: replacement}},
		}
	}
	for name, c := range map[string]struct {
		info debug.BuildInfo
		want string
	}{
		"go install":            {debug.BuildInfo{Main: debug.Module{Path: modulePath, Version: "v1.2.3", Sum: "h1:a"}}, "v1.2.3"},
		"tagged checkout":       {debug.BuildInfo{Main: debug.Module{Path: modulePath, Version: "v1.2.3"}}, ""},
		"dependency":            {dependency("v1.2.3", nil), "v1.2.3"},
		"workspace":             {dependency("(devel)", nil), ""},
		"replaced by a version": {dependency("v1.2.3", &debug.Module{Path: modulePath, Version: "v1.2.0"}), "v1.2.0"},
		"replaced by a folder":  {dependency("v1.2.3", &debug.Module{Path: "../spillway", Version: "(devel)"}), ""},
		"replaced by a fork":    {dependency("v1.2.3", &debug.Module{Path: "example.com/fork", Version: "v1.2.4"}), ""},
	} {
		if got := downloadedVersion(&c.info); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
