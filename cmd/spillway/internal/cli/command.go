package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// apiCommand returns a command that sends one or a few requests to the server, which share --timeout. The whole command
// is retried while the server is unavailable.
func (a *app) apiCommand(use, short string, do func(ctx context.Context, s *connection, args []string) error) *cobra.Command {
	return a.connectedCommand(use, short, func(ctx context.Context, s *connection, args []string) error {
		return a.request(ctx, s, func(ctx context.Context) error { return do(ctx, s, args) })
	})
}

// connectedCommand returns a command that has a connection to the server, but no deadline and no retries. It is for
// commands that send many requests or wait for the user.
func (a *app) connectedCommand(use, short string, do func(ctx context.Context, s *connection, args []string) error) *cobra.Command {
	return a.withArgs(&cobra.Command{Use: use, Short: short, RunE: func(c *cobra.Command, args []string) error {
		s, err := a.connect(c.Context())
		if err != nil {
			return err
		}
		defer s.client.Close()
		return do(c.Context(), s, args)
	}})
}

// request runs call with --timeout as its deadline, and retries it while the server is unavailable.
func (a *app) request(ctx context.Context, s *connection, call func(context.Context) error) error {
	var callErr error
	err := a.retryUnavailable(ctx, s, false, func() error {
		callErr = s.withTimeout(ctx, call)
		if !queue.Is(callErr, queue.KindUnavailable) { // after any other error the call may have taken effect
			return nil
		}
		return callErr
	})
	return cmp.Or(err, callErr)
}

// connection is a command's client for the server, with its configuration and output.
type connection struct {
	config
	client *client.Client
	out    io.Writer // standard output
}

func (a *app) connect(ctx context.Context) (*connection, error) {
	return a.connectAs(ctx, "")
}

// connectAs is connect with the name of a consumer. The empty name selects the default.
func (a *app) connectAs(ctx context.Context, consumerName string) (*connection, error) {
	c, err := configure(a.globals, a.LookupEnv)
	if err != nil {
		return nil, err
	}
	c.warnings = a
	c.consumerName = consumerName
	c.httpClient = a.httpClient
	cl, err := c.newClient(ctx, a.version)
	if err != nil {
		return nil, err
	}
	return &connection{config: c, client: cl, out: a.Stdout}, nil
}

// warn prints a warning that the server has sent with a successful response.
func (a *app) warn(text string) { a.notify("warning: %s", printable(text)) }

// withTimeout runs call with --timeout as its deadline.
func (s *connection) withTimeout(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	return call(ctx)
}

// withArgs derives a command's argument validation and shell completion from its usage line, such as "merge TOPIC
// SEGMENT..." or "produce TOPIC [FILE]".
func (a *app) withArgs(c *cobra.Command) *cobra.Command {
	var names []string
	for _, name := range strings.Fields(c.Use)[1:] {
		if strings.HasPrefix(name, "--") {
			break
		}
		names = append(names, name)
	}
	many := len(names) > 0 && strings.HasSuffix(names[len(names)-1], "...")
	c.Args = func(c *cobra.Command, got []string) error {
		if len(got) > len(names) && !many {
			return unexpectedArgument(c, got[len(names)])
		}
		for i, name := range names {
			if i >= len(got) && name[0] != '[' {
				return exit.Usagef("missing argument %s", strings.TrimSuffix(name, "..."))
			}
			if i < len(got) && got[i] == "" {
				return exit.Usagef("argument %s is empty", name)
			}
		}
		return nil
	}
	c.ValidArgsFunction = func(c *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		at := len(args)
		if many {
			at = min(at, len(names)-1)
		}
		if at >= len(names) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.complete(c.Context(), strings.Trim(names[at], "[]."), args, prefix)
	}
	return c
}

func mayContainPassword(text string) bool {
	return strings.Contains(text, "password=") || strings.Contains(text, "://") && strings.Contains(text, "@")
}

// unexpectedArgument returns the usage error for an extra argument. It does not quote one that may contain a password,
// such as a database URL without its flag, or a part of an unquoted connection string.
func unexpectedArgument(c *cobra.Command, arg string) error {
	if !mayContainPassword(arg) {
		return exit.Usagef("unexpected argument %q", arg)
	}
	advice := ""
	switch fs := c.Flags(); {
	case fs.Lookup("outbox") != nil:
		advice = ": pass Spillway's database as --postgres 'URL', and an application's as --outbox 'URL'"
	case fs.Lookup("postgres") != nil:
		advice = ": pass a database as --postgres 'URL'"
	}
	return exit.Usagef("unexpected argument, not shown because it may contain a password%s", advice)
}

// completeTimeout limits how long shell completion waits for the server.
const completeTimeout = 2 * time.Second

// complete returns the completions for the argument called name, such as TOPIC. args are the preceding arguments.
func (a *app) complete(ctx context.Context, name string, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if name == "FILE" {
		return nil, cobra.ShellCompDirectiveDefault
	}
	if ctx == nil {
		ctx = context.Background()
	}
	ctx, cancel := context.WithTimeout(ctx, completeTimeout)
	defer cancel()
	s, err := a.connect(ctx)
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	defer s.client.Close()
	var found []string
	switch name {
	case "TOPIC":
		found = entryNames(s.client.ListTopics(ctx, prefix), func(t *client.TopicEntry) string { return t.Name })
	case "LINK":
		found = entryNames(links(ctx, s.client, prefix), func(l *client.Link) string { return l.Name })
	case "SUBSCRIPTION":
		found = entryNames(s.client.ListSubscriptions(ctx, args[0]), func(sub *client.Subscription) string { return sub.Name })
	case "GROUP":
		found = entryNames(s.client.ListReaderGroups(ctx, args[0]), func(g *client.ReaderGroupEntry) string { return g.Name })
	case "SCHEDULE":
		found = entryNames(s.client.ListSchedules(ctx, args[0]), func(item *client.Schedule) string { return item.Name })
	case "SEGMENT":
		found = entryNames(s.client.OpenSegments(ctx, args[0]), func(seg *client.Segment) string {
			return fmt.Sprintf("%s\tslots %v", seg.ID, seg.Range)
		})
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}

// entryNames returns the names of a listing's entries, up to its first error.
func entryNames[T any](all iter.Seq2[T, error], name func(T) string) (names []string) {
	for entry, err := range all {
		if err != nil {
			break
		}
		names = append(names, name(entry))
	}
	return names
}

// collect reads up to limit entries of a listing, or all of them if limit is 0. An empty listing returns an empty
// slice, so that its JSON form is [] and not null.
func collect[T any](all iter.Seq2[T, error], limit int) ([]T, error) {
	list := []T{}
	for entry, err := range all {
		if err != nil {
			return nil, err
		}
		list = append(list, entry)
		if len(list) == limit {
			break
		}
	}
	return list, nil
}
