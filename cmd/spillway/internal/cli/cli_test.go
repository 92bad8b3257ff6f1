package cli

import (
	"bytes"
	"net/http"
	"os/exec"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

// TestShellQuote verifies the quoting with a real shell.
func TestShellQuote(t *testing.T) {
	for _, s := range []string{"plain", "", "a b", "it's", "$HOME", "a\nb", "*", "~", "`x`", `\`, "http://127.0.0.1:80"} {
		out, err := exec.CommandContext(t.Context(), "sh", "-c", "printf %s "+render.ShellQuote(s)).Output()
		if err != nil || string(out) != s {
			t.Errorf("the shell read %q as %q, error %v", s, out, err)
		}
	}
}

func TestPrintable(t *testing.T) {
	if got := render.BodyCell([]byte("a\x1b[31m\nb")); got != "a·[31m·b" {
		t.Errorf("got %q, want no control characters", got)
	}
	if got := render.BodyCell([]byte{0xff, 0xfe}); !strings.Contains(got, "not text") {
		t.Errorf("got %q for a binary body, want \"not text\"", got)
	}
	if got := render.BodyCell(bytes.Repeat([]byte("é"), 500)); len([]rune(got)) != render.ShownBody {
		t.Errorf("got %d characters, want %d", len([]rune(got)), render.ShownBody)
	}
}

// TestCommandWaitsForAServerUntilTimeout verifies that a command reports the wait once, however often it retries.
func TestCommandWaitsForAServerUntilTimeout(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		server := memnet.Serve(t, http.NotFoundHandler())
		server.Close()
		var out, errs bytes.Buffer
		env := &app.Env{
			Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false },
			HTTPClient: server.Client(),
		}
		root := newRoot(env, Program{})
		root.SetArgs([]string{"topic", "list", "--endpoint", server.URL, "--timeout", "10s"})
		if err := root.ExecuteContext(t.Context()); exit.CodeOf(err) != exit.Unavailable {
			t.Errorf("got %v, want an error with exit code %d", err, exit.Unavailable)
		}
		if want := "spillway: waiting: no server at " + server.URL + " : start one with: spillway serve\n"; errs.String() != want {
			t.Errorf("got %q, want %q", errs.String(), want)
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
