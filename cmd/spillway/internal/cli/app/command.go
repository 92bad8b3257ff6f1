package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// APICommand returns a command that sends one or a few requests to the server, which share --timeout. The whole command
// is retried while the server is unavailable.
func (env *Env) APICommand(use, short string, do func(ctx context.Context, s *Connection, args []string) error) *cobra.Command {
	return env.ConnectedCommand(use, short, func(ctx context.Context, s *Connection, args []string) error {
		return env.Request(ctx, s, func(ctx context.Context) error { return do(ctx, s, args) })
	})
}

// ConnectedCommand returns a command that has a connection to the server, but no deadline and no retries. It is for
// commands that send many requests or wait for the user.
func (env *Env) ConnectedCommand(use, short string, do func(ctx context.Context, s *Connection, args []string) error) *cobra.Command {
	return env.WithArgs(&cobra.Command{Use: use, Short: short, RunE: func(c *cobra.Command, args []string) error {
		s, err := env.Connect(c.Context())
		if err != nil {
			return err
		}
		defer s.Client.Close()
		return do(c.Context(), s, args)
	}})
}

// Request runs call with --timeout as its deadline, and retries it while the server is unavailable.
func (env *Env) Request(ctx context.Context, s *Connection, call func(context.Context) error) error {
	var callErr error
	err := env.RetryUnavailable(ctx, s, false, func() error {
		callErr = s.WithTimeout(ctx, call)
		if !queue.Is(callErr, queue.KindUnavailable) { // after any other error the call may have taken effect
			return nil
		}
		return callErr
	})
	return cmp.Or(err, callErr)
}

// Connection is a command's client for the server, with its configuration and output.
type Connection struct {
	Config
	Client *client.Client
	Out    io.Writer // standard output
}

// Connect returns a connection to the configured server. The caller must close its Client.
func (env *Env) Connect(ctx context.Context) (*Connection, error) {
	return env.ConnectAs(ctx, "")
}

// ConnectAs is connect with the name of a consumer. The empty name selects the default.
func (env *Env) ConnectAs(ctx context.Context, consumerName string) (*Connection, error) {
	c, err := Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return nil, err
	}
	c.warnings = env
	c.consumerName = consumerName
	c.httpClient = env.HTTPClient
	cl, err := c.NewClient(ctx, env.Version)
	if err != nil {
		return nil, err
	}
	return &Connection{Config: c, Client: cl, Out: env.Stdout}, nil
}

// Warn prints a warning that the server has sent with a successful response.
func (env *Env) Warn(text string) { env.Notify("warning: %s", render.Printable(text)) }

// WithTimeout runs call with --timeout as its deadline.
func (s *Connection) WithTimeout(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	return call(ctx)
}

// WithArgs derives a command's argument validation and shell completion from its usage line, such as "merge TOPIC
// SEGMENT..." or "produce TOPIC [FILE]".
func (env *Env) WithArgs(c *cobra.Command) *cobra.Command {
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
		return env.Complete(c.Context(), strings.Trim(names[at], "[]."), args, prefix)
	}
	return c
}

// MayContainPassword reports whether text looks like a URL or connection string with credentials, which an error must not quote.
func MayContainPassword(text string) bool {
	return strings.Contains(text, "password=") || strings.Contains(text, "://") && strings.Contains(text, "@")
}

// unexpectedArgument returns the usage error for an extra argument. It does not quote one that may contain a password,
// such as a database URL without its flag, or a part of an unquoted connection string.
func unexpectedArgument(c *cobra.Command, arg string) error {
	if !MayContainPassword(arg) {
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

// Complete returns the completions for the argument called name, such as TOPIC. args are the preceding arguments.
func (env *Env) Complete(ctx context.Context, name string, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if name == "FILE" {
		return nil, cobra.ShellCompDirectiveDefault
	}
	if ctx == nil {
		ctx = context.Background()
	}
	ctx, cancel := context.WithTimeout(ctx, completeTimeout)
	defer cancel()
	s, err := env.Connect(ctx)
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	defer s.Client.Close()
	var found []string
	switch name {
	case "TOPIC":
		found = EntryNames(s.Client.ListTopics(ctx, prefix), func(t *client.TopicEntry) string { return t.Name })
	case "LINK":
		found = EntryNames(ListLinks(ctx, s.Client, prefix), func(l *client.Link) string { return l.Name })
	case "SUBSCRIPTION":
		found = EntryNames(s.Client.ListSubscriptions(ctx, args[0]), func(sub *client.Subscription) string { return sub.Name })
	case "GROUP":
		found = EntryNames(s.Client.ListReaderGroups(ctx, args[0]), func(g *client.ReaderGroupEntry) string { return g.Name })
	case "SCHEDULE":
		found = EntryNames(s.Client.ListSchedules(ctx, args[0]), func(item *client.Schedule) string { return item.Name })
	case "SEGMENT":
		found = EntryNames(s.Client.OpenSegments(ctx, args[0]), func(seg *client.Segment) string {
			return fmt.Sprintf("%s\tslots %v", seg.ID, seg.Range)
		})
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}

// EntryNames returns the names of a listing's entries, up to its first error.
func EntryNames[T any](all iter.Seq2[T, error], name func(T) string) (names []string) {
	for entry, err := range all {
		if err != nil {
			break
		}
		names = append(names, name(entry))
	}
	return names
}

// Collect reads up to limit entries of a listing, or all of them if limit is 0. An empty listing returns an empty
// slice, so that its JSON form is [] and not null.
func Collect[T any](all iter.Seq2[T, error], limit int) ([]T, error) {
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

// ListLinks lists links. It reads each one, because the topic listing does not show whether a link is dangling or
// suspended.
func ListLinks(ctx context.Context, c *client.Client, prefix string) iter.Seq2[*client.Link, error] {
	return func(yield func(*client.Link, error) bool) {
		for t, err := range c.ListTopics(ctx, prefix) {
			if err != nil {
				yield(nil, err)
				return
			}
			if t.Link == nil {
				continue
			}
			if l, err := c.GetLink(ctx, t.Name); !errors.Is(err, client.ErrLinkNotFound) && !yield(l, err) {
				return
			}
		}
	}
}
