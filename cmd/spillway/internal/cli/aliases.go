package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
)

// synonyms returns the names that other tools use for a command. A destructive command never gets a synonym that could
// be mistaken for a harmless one.
func synonyms(name string) []string {
	return map[string][]string{
		"topic":        {"queue", "queues", "stream", "streams"},
		"subscription": {"subs", "consumer", "consumers"},
		"produce":      {"send", "publish", "pub"},
		"consume":      {"receive", "subscribe"},
		"status":       {"show", "describe", "info", "stats"},
		"show":         {"status", "describe", "info", "stats", "get"},
		"list":         {"ls"},
		"create":       {"add", "new"},
		"set":          {"create", "add"},
		"update":       {"edit", "alter"},
		"delete":       {"rm", "remove"},
		"cancel":       {"delete", "rm", "remove"},
		"rename":       {"mv"},
		"resume":       {"unpause"},
	}[name]
}

// addSynonyms adds the synonyms of all commands below c as aliases.
func addSynonyms(c *cobra.Command) {
	for _, child := range c.Commands() {
		child.Aliases = append(child.Aliases, slices.DeleteFunc(synonyms(child.Name()), child.HasAlias)...)
		addSynonyms(child)
	}
}

// byArguments returns a command that runs others[n] when it is called with n arguments.
func byArguments(use, short string, others ...*cobra.Command) *cobra.Command {
	return &cobra.Command{Use: use, Short: short, RunE: func(c *cobra.Command, args []string) error {
		return others[len(args)].RunE(c, args)
	}}
}

// shortcuts returns the subcommands of topic and subscription that are also available at the top level.
func (a *app) shortcuts() []*cobra.Command {
	return append(a.queueCommands("TOPIC [SUBSCRIPTION]", "a topic or subscription"),
		byArguments("list [TOPIC]", "List topics, or the subscriptions of a topic", a.topicList(), a.subscriptionList()),
		a.statusCommand())
}

// unknownCommand returns a usage error that suggests commands of the same name in other groups, or else a similar name.
func unknownCommand(c *cobra.Command, word string) error {
	if mayContainPassword(word) {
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
	hint := ""
	if len(suggestions) > 0 {
		hint = `; did you mean "` + strings.Join(suggestions, `" or "`) + `"?`
	}
	return exit.Usagef("unknown command %q for %q%s", word, c.CommandPath(), hint)
}
