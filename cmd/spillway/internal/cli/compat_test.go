package cli

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/baseline"
)

var update = flag.Bool("update", false, "rewrite the baseline of commands and flags from the current code")

// repository is the root of the repository. tests/compat/README.md describes its baselines.
const repository = "../../../../"

// TestCompatible verifies that every command, flag and exit code in the baseline still exists unchanged.
func TestCompatible(t *testing.T) {
	root := newRoot(new(app.Env), Program{})
	root.InitDefaultCompletionCmd()
	lines := describeCommand(root)
	for _, c := range queue.Codes() {
		code := exit.CodeOf((&wire.Error{Code: c.Code}).Err("call"))
		lines = append(lines, fmt.Sprintf("error %s: status %d, retryable %t, exit code %d", c.Code, c.Status, c.Retryable, code))
	}
	for _, e := range []struct {
		name string
		err  error
	}{
		{"nothing", nil},
		{"anything else", errors.New("other")},
		{"misuse", exit.Usagef("usage")},
		{"no such file", os.ErrNotExist},
		{"some messages failed", &exit.PartialError{}},
		{"a signal", exit.ErrInterrupted},
	} {
		lines = append(lines, fmt.Sprintf("after %s: exit code %d", e.name, exit.CodeOf(e.err)))
	}
	const name = "cli.txt"
	if *update {
		if err := os.WriteFile(repository+baseline.Dir+name, []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	b := loadBaseline(t, name)
	if err := b.Verify(b.Missing(lines)); err != nil {
		t.Error(err)
	}
}

// TestCompatibleConfigFile verifies that serve still accepts a configuration file with the settings of the baseline. A
// break is a line of that file, without its indentation.
func TestCompatibleConfigFile(t *testing.T) {
	b := loadBaseline(t, "config/spillway.yaml")
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(repository+baseline.Dir+"config")); err != nil {
		t.Fatal(err)
	}
	checkWithout := func(omitted []string) error {
		lines := slices.DeleteFunc(slices.Collect(strings.Lines(string(b.Text))), func(line string) bool {
			return slices.Contains(omitted, strings.TrimSpace(line))
		})
		file := filepath.Join(dir, "spillway.yaml")
		if err := os.WriteFile(file, []byte(strings.Join(lines, "")), 0o600); err != nil {
			t.Fatal(err)
		}
		return checkConfigFile(file)
	}
	if err := checkWithout(b.Exceptions); err != nil {
		t.Fatal(err)
	}
	var breaks []string
	for i, line := range b.Exceptions {
		if others := slices.Delete(slices.Clone(b.Exceptions), i, i+1); checkWithout(others) != nil {
			breaks = append(breaks, line)
		}
	}
	if err := b.Verify(breaks); err != nil {
		t.Error(err)
	}
}

func loadBaseline(t *testing.T, name string) baseline.Baseline {
	t.Helper()
	b, err := baseline.Load(os.DirFS(repository), name)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// checkConfigFile runs serve --check.
func checkConfigFile(file string) error {
	var output bytes.Buffer
	code := Main(Program{
		Name: "spillway", Args: []string{"serve", "--check", "--config", file},
		Stdin: strings.NewReader(""), Stdout: &output, Stderr: &output,
		ReadRecords: func(context.Context, servercmd.ServerOptions, func(dryrun.Records) error) error {
			return errors.New("no data")
		},
		LookupEnv: func(name string) (string, bool) {
			secret, ok := map[string]string{"SHOP_TOKEN": strings.Repeat("s", 32), "HOOK_SECRET": "whsec_" + strings.Repeat("test", 8)}[name]
			return secret, ok
		},
	})
	if code != 0 {
		return fmt.Errorf("got exit code %d, want 0: %s", code, &output)
	}
	return nil
}

// describeCommand returns a line for each accepted number of arguments, each alias and each flag of a command and its
// subcommands.
func describeCommand(c *cobra.Command) (lines []string) {
	takes := func(n int) bool { return c.ValidateArgs(slices.Repeat([]string{"x"}, n)) == nil }
	for n := range 4 {
		// A command that validates its arguments only when it runs accepts any number here, so only 0 is recorded for
		// it.
		if takes(n) && (n == 0 || !takes(0) || !takes(4)) {
			lines = append(lines, fmt.Sprintf("%s: takes %d arguments", c.CommandPath(), n))
		}
	}
	for _, name := range c.Aliases {
		lines = append(lines, fmt.Sprintf("%s: also %s", c.CommandPath(), name))
	}
	c.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
		lines = append(lines, fmt.Sprintf("%s --%s: short %q, %s, default %q, alone %q",
			c.CommandPath(), f.Name, f.Shorthand, f.Value.Type(), f.DefValue, f.NoOptDefVal))
	})
	for _, sub := range c.Commands() {
		lines = append(lines, describeCommand(sub)...)
	}
	return lines
}
