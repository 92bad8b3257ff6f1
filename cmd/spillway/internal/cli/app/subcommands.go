package app

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/internal/config/exit"
)

// ByArguments returns a command that runs others[n] when it is called with n arguments.
func ByArguments(use, short string, others ...*cobra.Command) *cobra.Command {
	return &cobra.Command{Use: use, Short: short, RunE: func(c *cobra.Command, args []string) error {
		return others[len(args)].RunE(c, args)
	}}
}

// UnknownCommand returns a usage error that suggests the subcommand with word in its SuggestFor, or else commands of the same name in
// other groups, or else a similar name.
func UnknownCommand(c *cobra.Command, word string) error {
	if MayContainPassword(word) {
		return exit.Usagef("unknown command for %q, not shown because it may contain a password", c.CommandPath())
	}
	var suggestions []string
	for _, group := range append([]*cobra.Command{c.Root()}, c.Root().Commands()...) {
		for _, other := range group.Commands() {
			if other.Name() == word || other.HasAlias(word) {
				suggestions = append(suggestions, other.CommandPath())
			}
		}
	}
	rank := func(path string) int { return slices.Index([]string{"subscription", "topic"}, strings.Fields(path)[1]) }
	slices.SortStableFunc(suggestions, func(a, b string) int { return rank(b) - rank(a) }) // topic and subscription first
	if near := c.SuggestionsFor(word); len(suggestions) == 0 && len(near) > 0 {
		suggestions = near[:1]
	}
	if i := slices.IndexFunc(c.Commands(), func(sub *cobra.Command) bool { return slices.Contains(sub.SuggestFor, word) }); i >= 0 {
		suggestions = []string{c.Commands()[i].CommandPath()}
	}
	hint := ""
	if len(suggestions) > 0 {
		hint = `; did you mean "` + strings.Join(suggestions, `" or "`) + `"?`
	}
	return exit.Usagef("unknown command %q for %q%s", word, c.CommandPath(), hint)
}

// AsGroup configures a command that only groups subcommands. An unknown subcommand, or a missing one below the root,
// becomes a usage error. By default cobra would print the help and exit with 0.
func AsGroup(c *cobra.Command) *cobra.Command {
	c.Args = cobra.ArbitraryArgs
	c.RunE = func(c *cobra.Command, args []string) error {
		if len(args) == 0 {
			if c.HasParent() {
				c.SetOut(c.ErrOrStderr())
				_ = c.Help()
				return &exit.SilentError{Code: exit.Usage}
			}
			return c.Help()
		}
		return UnknownCommand(c, args[0])
	}
	c.SuggestionsMinimumDistance = 2
	return c
}
