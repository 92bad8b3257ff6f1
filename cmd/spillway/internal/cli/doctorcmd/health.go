package doctorcmd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
)

// mainProcessCommandLine has the arguments of a container's main process. A health check inherits the container's
// variables, but not these.
const mainProcessCommandLine = "/proc/1/cmdline"

// HealthCommand returns `spillway health`.
func HealthCommand(env *app.Env) *cobra.Command {
	var configFile string
	c := &cobra.Command{
		Use:   "health",
		Short: "Check that a server is ready, as a container's health check",
		Long: `Request /readyz of a server, and exit with 0 if it is ready and with 1 if it is not. No token is needed.

With --endpoint or SPILLWAY_ENDPOINT, that server is checked. Otherwise the command finds the address and TLS
setting of the local server as serve does: in the variables, in the configuration file and, in a container, in
the flags of the main process. It does not verify the local server's certificate, which is for another name.`,
		Example: `  spillway health
  spillway health --config /etc/spillway/spillway.yaml
  spillway health --endpoint https://queue.example.com`,
		RunE: func(c *cobra.Command, _ []string) error {
			globals := env.Globals
			globals.Auth = app.AuthNone
			config, err := app.Configure(globals, withoutToken(env.LookupEnv))
			if err != nil {
				return err
			}
			if err := checkHealth(c.Context(), env, &config, configFile); err != nil {
				return errors.New("not ready: " + exit.Line(err, "")) // not wrapped: container engines expect exit code 1
			}
			return config.PrintResult(env.Stdout, map[string]string{"status": "ready"}, func() string { return "ready\n" })
		},
	}
	c.Flags().StringVar(&configFile, "config", "", "the server's configuration `file` (or "+setting.Variable("config")+")")
	return c
}

// withoutToken hides the token's variables, so that a token file that is being replaced does not fail the check.
func withoutToken(lookup func(string) (string, bool)) func(string) (string, bool) {
	return func(name string) (string, bool) {
		if name == app.EnvToken || name == app.EnvTokenFile {
			return "", false
		}
		return lookup(name)
	}
}

func checkHealth(ctx context.Context, env *app.Env, config *app.Config, configFile string) error {
	ctx, cancel := context.WithTimeout(ctx, config.Timeout)
	defer cancel()
	if env.Globals.Endpoint != "" || env.EndpointGiven() && configFile == "" {
		return requireReady(config.Send(ctx, http.MethodGet, "/readyz"))
	}
	commandLine, _ := os.ReadFile(mainProcessCommandLine) // only Linux has it
	args := servercmd.ServeArguments(string(commandLine))
	if configFile != "" {
		args = append(args, "--config", configFile)
	}
	address, err := servercmd.LocalServerURL(env, args)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address+"/readyz", http.NoBody)
	if err != nil {
		return err
	}
	direct := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} // #nosec G402 -- a local request without credentials
	return requireReady((&http.Client{Transport: direct}).Do(req))
}

func requireReady(resp *http.Response, err error) error {
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // it was not read
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s responded with %s", resp.Request.URL.Redacted(), resp.Status)
	}
	return nil
}
