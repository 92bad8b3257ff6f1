package statuscmd

import (
	"cmp"
	"context"
	"slices"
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
		return s.Print(id, append([][2]any{{"authentication", authentication}, {"name", id.Name}}, permissions(id)...))
	})
	c.Long = c.Short + ".\n\nWith --output json, it also lists the API operations that the rights permit."
	return c
}

// permissions returns a row for each grant, with its topics as the configuration file writes them.
func permissions(id *wire.Identity) (rows [][2]any) {
	if len(id.Grants) == 0 {
		return [][2]any{
			{"rights", strings.Join(id.Rights, ", ")},
			{"prefixes", cmp.Or(strings.Join(id.Prefixes, ", "), "none (all topics)")},
		}
	}
	for _, g := range id.Grants {
		patterns := slices.Clone(g.Names)
		for _, prefix := range g.Prefixes {
			patterns = append(patterns, prefix+"*")
		}
		rows = append(rows, [2]any{strings.Join(g.Rights, ", "), cmp.Or(strings.Join(patterns, ", "), "all topics")})
	}
	return rows
}
