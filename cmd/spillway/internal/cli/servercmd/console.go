package servercmd

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/consoleproxy"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server"
)

// ConsoleCommand returns `spillway console`.
func ConsoleCommand(env *app.Env) *cobra.Command {
	var listen string
	var readOnly bool
	c := &cobra.Command{
		Use:   "console",
		Short: "Serve the web console on this machine, for a deployment on AWS or any other server",
		Long: `Serve the web console on this machine, and forward its requests to --endpoint with your credentials: signed
with your AWS credentials for a deployment on AWS, and otherwise with your token. A server that was started with
"spillway serve" also has the console itself, at /console/.

The command prints the address to open, and runs until it is interrupted. The address contains a secret that
changes with each start. Anyone on this machine who knows it can use your rights, so do not share it.`,
		Example: `  spillway console --endpoint https://ID.execute-api.REGION.amazonaws.com
  spillway console --endpoint https://ID.lambda-url.REGION.on.aws
  spillway console --read-only --listen 127.0.0.1:8081`,
		RunE: func(c *cobra.Command, _ []string) error {
			if host, _, err := net.SplitHostPort(listen); err != nil || !server.IsLoopback(host) {
				return exit.Usagef("--listen: must be a loopback address with a port, such as 127.0.0.1:8081")
			}
			return serveConsole(c.Context(), env, listen, readOnly)
		},
	}
	c.Flags().StringVar(&listen, "listen", AnyPort, "loopback `address` to listen on; port 0 picks a free port")
	c.Flags().BoolVar(&readOnly, "read-only", false, "reject every request that changes something, and show no actions")
	return c
}

func serveConsole(ctx context.Context, env *app.Env, listen string, readOnly bool) error {
	s, err := env.Connect(ctx)
	if err != nil {
		return err
	}
	defer s.Client.Close()
	// Report a wrong endpoint or missing credentials here, as every other command does, and not in the browser.
	err = s.WithTimeout(ctx, func(ctx context.Context) error { _, err := s.Client.Identity(ctx); return err })
	if err != nil {
		return err
	}
	if s.Endpoint, err = s.Client.Endpoint(ctx); err != nil { // of several, the one that has just responded
		return err
	}
	credentials, err := s.ClientOptions(ctx, "spillway-console/"+env.Version)
	if err != nil {
		return err
	}
	proxy := consoleproxy.New(consoleproxy.Options{Endpoint: s.Endpoint, Client: credentials, Timeout: s.Timeout, ReadOnly: readOnly})
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", listen)
	if err != nil {
		return exit.Usagef("--listen: %w", err)
	}
	web := &http.Server{Handler: proxy, ReadHeaderTimeout: 10 * time.Second}
	defer web.Close() //nolint:errcheck // the process is about to exit
	stopped := make(chan error, 1)
	go func() { stopped <- web.Serve(listener) }()

	address := proxy.URL(listener.Addr())
	err = s.PrintResult(env.Stdout, map[string]string{"url": address}, func() string {
		return fmt.Sprintf("The console for %s is at\n\n  %s\n\nThe address contains a secret. Press Ctrl-C to stop.\n", s.Endpoint, address)
	})
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return nil
	case err := <-stopped:
		return err
	}
}
