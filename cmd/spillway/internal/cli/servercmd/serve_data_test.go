package servercmd

import (
	"context"
	"io"
	"io/fs"
	"net"
	"syscall"
	"testing"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The errors are injected, because file modes do not stop a test that runs as root.
func TestExitCodeOfFailedStart(t *testing.T) {
	for name, c := range map[string]struct {
		cause error
		want  exit.Code
	}{
		"wrong owner":         {&fs.PathError{Op: "mkdir", Err: syscall.EACCES}, exit.Usage},
		"read-only mount":     {&fs.PathError{Op: "open", Err: syscall.EROFS}, exit.Usage},
		"failing disk":        {&fs.PathError{Op: "open", Err: syscall.EIO}, exit.Unavailable},
		"a firewall's denial": {&net.OpError{Op: "dial", Err: syscall.EPERM}, exit.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			env := &app.Env{Stdout: io.Discard, Stderr: io.Discard, LookupEnv: func(string) (string, bool) { return "", false }}
			start := func(context.Context, ServerOptions) (*server.Server, error) {
				return nil, &queue.Error{Op: "open", Kind: queue.KindUnavailable, Err: c.cause}
			}
			root := &cobra.Command{SilenceErrors: true, SilenceUsage: true}
			env.AddGlobalFlags(root)
			root.AddCommand(ServeCommand(env, start, nil))
			root.SetArgs([]string{serveName, "--data", t.TempDir()})
			if err := root.ExecuteContext(t.Context()); exit.CodeOf(err) != c.want {
				t.Errorf("exit code %d for %v, want %d", exit.CodeOf(err), err, c.want)
			}
		})
	}
}
