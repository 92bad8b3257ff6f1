package cli

import (
	"os"
	"path/filepath"
	"runtime/debug"
	"testing"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
)

// TestServePrecedence sets every flag of serve in the file, then also in the environment, then also on the command
// line.
func TestServePrecedence(t *testing.T) {
	dir := t.TempDir()
	new(app).serveCommand().Flags().VisitAll(func(flag *pflag.Flag) {
		if flag.Name == "config" || flag.Name == "check" { // these are not settings
			return
		}
		values := map[string][]string{"bool": {"true", "false", "true"}, "duration": {"1s", "2s", "3s"}, "size": {"1", "2", "3"}}[flag.Value.Type()]
		if values == nil {
			values = []string{dir + "1", dir + "2", dir + "3"}
		}
		env := map[string]string{"SPILLWAY_CONFIG": filepath.Join(dir, "file")}
		if err := os.WriteFile(env["SPILLWAY_CONFIG"], []byte(flag.Name+": "+values[0]), 0o600); err != nil {
			t.Fatal(err)
		}
		for i, want := range values {
			a := &app{Program: Program{LookupEnv: func(name string) (string, bool) { return env[name], true }}}
			c, _, _ := a.root().Find([]string{serveName})
			if i == 2 {
				_ = c.Flags().Set(flag.Name, want)
			}
			err := a.loadSettings(c, new(serveFlags), setting.Sources{})
			if got := c.Flag(flag.Name).Value.String(); err != nil || got != want && got != "["+want+"]" {
				t.Errorf("--%s is %s, want %s: %v", flag.Name, got, want, err)
			}
			env[setting.Variable(flag.Name)] = values[1]
		}
	})
}

func TestCommitOf(t *testing.T) {
	for want, info := range map[string]debug.BuildInfo{
		"":             {Main: debug.Module{Version: "(devel)"}},
		"0123456789ab": {Main: debug.Module{Version: "v0.0.0-20260131120000-0123456789ab"}},
		"abc":          {Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: "abc"}, {Key: "vcs.modified", Value: "false"}}},
		"abc-dirty":    {Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: "abc"}, {Key: "vcs.modified", Value: "true"}}},
	} {
		if got := commitOf(&info); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
