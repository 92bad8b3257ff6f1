package statuscmd

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// WhoamiCommand returns `spillway whoami`.
func WhoamiCommand(env *app.Env) *cobra.Command {
	c := env.APICommand("whoami", "Show your token's name, rights and prefixes", func(ctx context.Context, s *app.Connection, _ []string) error {
		id, err := s.Client.Identity(ctx)
		if err != nil {
			return err
		}
		authentication := id.Authentication
		switch authentication {
		case wire.AuthenticationNone:
			authentication += " (the server has no tokens, and permits everything)"
		case wire.AuthenticationIAM:
			authentication += " (your IAM policies may permit less than is shown here)"
		}
		return s.Print(id, [][2]any{
			{"authentication", authentication},
			{"name", id.Name},
			{"rights", strings.Join(id.Rights, ", ")},
			{"prefixes", cmp.Or(strings.Join(id.Prefixes, ", "), "none (all topics)")},
		})
	})
	c.Long = c.Short + ".\n\nWith --output json, it also lists the API operations that the rights permit."
	return c
}
