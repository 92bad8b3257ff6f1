package servercmd

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/setting"
)

// TestServePrecedence sets every flag of serve in the file, then also in the environment, then also on the command
// line.
func TestServePrecedence(t *testing.T) {
	dir := t.TempDir()
	ServeCommand(new(app.Env), nil, nil).Flags().VisitAll(func(flag *pflag.Flag) {
		if flag.Name == "config" || flag.Name == "check" { // these are not settings
			return
		}
		values := map[string][]string{"bool": {"true", "false", "true"}, "duration": {"1s", "2s", "3s"}, "size": {"1", "2", "3"}}[flag.Value.Type()]
		if values == nil {
			values = []string{dir + "1", dir + "2", dir + "3"}
		}
		variables := map[string]string{"SPILLWAY_CONFIG": filepath.Join(dir, "file")}
		if err := os.WriteFile(variables["SPILLWAY_CONFIG"], []byte(flag.Name+": "+values[0]), 0o600); err != nil {
			t.Fatal(err)
		}
		for i, want := range values {
			env := &app.Env{LookupEnv: func(name string) (string, bool) { return variables[name], true }}
			c, _ := newServeParser(env)
			if i == 2 {
				_ = c.Flags().Set(flag.Name, want)
			}
			err := loadSettings(env, c, new(serveFlags), setting.Sources{})
			if got := c.Flag(flag.Name).Value.String(); err != nil || got != want && got != "["+want+"]" {
				t.Errorf("--%s is %s, want %s: %v", flag.Name, got, want, err)
			}
			variables[setting.Variable(flag.Name)] = values[1]
		}
	})
}

func TestTriggerCommandsKeepTheirOwnDatabasePasswordOnOtherStorage(t *testing.T) {
	got := commandEnvironment([]string{"SPILLWAY_POSTGRES=url", "PGPASSWORD=own", "HOME=home"}, credentialVariables(false), nil)
	if want := []string{"PGPASSWORD=own", "HOME=home"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
