package servercmd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ResetCommand returns `spillway reset`.
func ResetCommand(env *app.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "reset",
		Short: "Discard all data of a server in test mode",
		Long: `Discard all queues, topics and messages of a server that was started with "spillway serve --test-mode", and
create those of its configuration file again. Other servers cannot be reset.

A test suite can send POST ` + rest.PathReset + ` instead. If the server has tokens, a reset needs one with the right
admin and without prefixes.`,
		RunE: func(c *cobra.Command, _ []string) error {
			config, err := app.Configure(env.Globals, env.LookupEnv)
			if err != nil {
				return err
			}
			if err := reset(c.Context(), &config); err != nil {
				return err
			}
			return config.PrintResult(env.Stdout, map[string]string{"status": "ok"}, func() string { return "reset " + config.Endpoint + "\n" })
		},
	}
}

func reset(ctx context.Context, c *app.Config) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	resp, err := c.Post(ctx, rest.PathReset)
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // it was only read
	var failure wire.ErrorAnswer
	switch {
	case resp.StatusCode == http.StatusOK:
		return nil
	case resp.StatusCode == http.StatusNotFound:
		return exit.Usagef("%s is not in test mode, so it cannot be reset; see spillway serve --test-mode", c.Endpoint)
	case json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&failure) != nil || failure.Error.Code == "":
		return fmt.Errorf("reset: %s responded with %s", c.Endpoint, resp.Status)
	}
	return failure.Error.Err("reset")
}
