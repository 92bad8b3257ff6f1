package app

import (
	"context"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/lib/prompt"
)

// Confirm is ConfirmOrFlag for the commands that have the flag --yes.
func (env *Env) Confirm(ctx context.Context, effect string) error {
	return env.ConfirmOrFlag(ctx, effect, "--yes")
}

// ConfirmOrFlag says what a command is about to do, and asks whether to continue. Without a terminal nobody can be
// asked, so it returns a usage error that names the flag that confirms.
func (env *Env) ConfirmOrFlag(ctx context.Context, effect, flag string) error {
	if !IsTerminal(env.Stdin) {
		return exit.Usagef("this would %s; confirm it with %s", effect, flag)
	}
	return prompt.Confirm(ctx, env.Stdin, env.Stderr, effect)
}
