package awscmd

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestTimeoutOfCostNamesTheSample(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		env := &app.Env{Stdout: io.Discard, Stderr: io.Discard, LookupEnv: func(string) (string, bool) { return "", false }}
		command := CostCommand(env)
		env.AddGlobalFlags(command)
		command.SetArgs([]string{})
		command.SilenceErrors, command.SilenceUsage = true, true
		expired, cancel := context.WithTimeout(t.Context(), 0)
		defer cancel()

		err := command.ExecuteContext(expired)
		if code := exit.CodeOf(err); code != exit.Unavailable {
			t.Fatalf("exit code %d for %v, want %d", code, err, exit.Unavailable)
		}
		if line := exit.Line(err, env.UsedEndpoint()); !strings.Contains(line, "the sample timed out") || strings.Contains(line, "--timeout") {
			t.Errorf("got %q, want the sample as the cause, and no advice on --timeout", line)
		}
	})
}
