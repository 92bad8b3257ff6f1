package cli

import (
	"cmp"
	"fmt"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
)

// buildVersion returns the version of this build: a tag, a pseudo-version with the commit, or "devel".
func buildVersion() string {
	if linkedVersion != "" {
		return linkedVersion
	}
	info, ok := debug.ReadBuildInfo()
	if !ok || info.Main.Version == "" || info.Main.Version == "(devel)" {
		return "devel"
	}
	return info.Main.Version
}

// linkedCommit is set by the linker in `make static`, because Go records no commit in a git worktree or without .git.
//
//checks:state only the linker sets it
var linkedCommit string

// linkedVersion is set by the linker for a release. Go would record the highest tag of the commit, or none.
//
//checks:state only the linker sets it
var linkedVersion string

var pseudoVersion = regexp.MustCompile(`\d{14}-([0-9a-f]{12})`)

// commitOf returns the commit of a build, or "" if none is recorded, as with `go run`.
func commitOf(info *debug.BuildInfo) (commit string) {
	if found := pseudoVersion.FindStringSubmatch(info.Main.Version); found != nil { // `go install` records nothing else
		commit = found[1]
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			commit = s.Value
		}
	}
	if slices.Contains(info.Settings, debug.BuildSetting{Key: "vcs.modified", Value: "true"}) {
		commit += "-dirty"
	}
	return commit
}

// versionInfo is the JSON output of `spillway version`.
type versionInfo struct {
	Version string `json:"version"`
	Commit  string `json:"commit,omitempty"`
	Go      string `json:"go"`
	OS      string `json:"os"`
	Arch    string `json:"arch"`
	API     string `json:"api"`
}

func versionCommand(env *app.Env) *cobra.Command {
	return env.WithArgs(&cobra.Command{
		Use:   "version",
		Short: "Show the version of this program",
		RunE: func(*cobra.Command, []string) error {
			c, err := app.Configure(env.Globals, env.LookupEnv)
			if err != nil {
				return err
			}
			v := versionInfo{env.Version, linkedCommit, runtime.Version(), runtime.GOOS, runtime.GOARCH, "v1"}
			if info, ok := debug.ReadBuildInfo(); ok {
				v.Commit = cmp.Or(v.Commit, commitOf(info))
			}
			return c.PrintResult(env.Stdout, v, func() string {
				return fmt.Sprintf("spillway %s (%s, %s/%s, API %s)\ncommit %s\n",
					v.Version, v.Go, v.OS, v.Arch, v.API, cmp.Or(v.Commit, "not recorded in this build"))
			})
		},
	})
}
