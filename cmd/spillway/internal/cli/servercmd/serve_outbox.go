package servercmd

import (
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// OutboxOptions name the databases whose outboxes a server drains, and the topics that they may send to.
type OutboxOptions struct {
	URLs, Prefixes []string
	// AllowRepeats lets an outbox continue after its database has lost writes.
	AllowRepeats bool
}

func (o *OutboxOptions) register(fs *pflag.FlagSet) {
	fs.StringArrayVar(&o.URLs, "outbox", nil,
		"`URL` of an application's PostgreSQL database whose outbox to drain (see \"spillway help outbox\"); may be repeated")
	fs.StringSliceVar(&o.Prefixes, "outbox-prefix", nil,
		"let the outboxes send only to topics that begin with this `prefix`; may be repeated (default: all topics)")
	fs.BoolVar(&o.AllowRepeats, "outbox-allow-repeats", false,
		"after an asynchronous failover or a restore of an outbox's database, continue and report possible repeats instead of stopping")
}

// resolveOutboxes validates the outbox flags of serve, without connecting.
func resolveOutboxes(env *app.Env, fs *pflag.FlagSet, cfg *serverConfig) (o OutboxOptions, _ error) {
	flags := cfg.flags.outboxes
	// An unset shell or template variable must neither turn the drain off nor lift its limit.
	named := func(flag string) bool {
		_, set := env.LookupEnv(setting.Variable(flag))
		return set || fs.Changed(flag) || cfg.sources[flag] != ""
	}
	switch {
	case len(flags.URLs) == 0 && named("outbox"):
		return o, exit.Usagef("--outbox: is empty; specify a URL, or omit the setting and %s", app.EnvOutbox)
	case len(flags.Prefixes) == 0 && named("outbox-prefix"):
		return o, exit.Usagef("--outbox-prefix: is empty; to allow all topics, omit the setting and %s", setting.Variable("outbox-prefix"))
	case len(flags.URLs) == 0 && len(flags.Prefixes) > 0:
		return o, exit.Usagef("--outbox-prefix: only with --outbox")
	case len(flags.URLs) == 0 && flags.AllowRepeats:
		return o, exit.Usagef("--outbox-allow-repeats: only with --outbox")
	}
	for _, prefix := range flags.Prefixes {
		if !rest.IsTopicPrefix(prefix) {
			return o, exit.Usagef(`--outbox-prefix: must be the beginning of a topic name, such as "shop."`)
		}
	}
	o.Prefixes, o.AllowRepeats = flags.Prefixes, flags.AllowRepeats
	for _, given := range flags.URLs {
		url, err := OutboxURL(env, "--outbox", given)
		if err != nil {
			return o, err
		}
		name := postgres.Describe(url)
		if slices.ContainsFunc(o.URLs, func(other string) bool { return postgres.Describe(other) == name }) {
			return o, exit.Usagef("--outbox: %s is given twice", name)
		}
		o.URLs = append(o.URLs, url)
	}
	return o, nil
}

// OutboxURL validates and completes the URL of an application's database. Its errors begin with source, and never quote
// the URL.
func OutboxURL(env *app.Env, source, url string) (string, error) {
	// The driver would read other text as a list of keywords, and connect to its default database.
	if !strings.HasPrefix(url, "postgres://") && !strings.HasPrefix(url, "postgresql://") {
		return "", exit.Usagef("%s: must be a URL such as postgres://user@host/database", source)
	}
	if strings.Count(url, "://") > 1 { // the second URL, with its password, would become part of the database's name
		return "", exit.Usagef("%s: must be a single URL; for several, repeat --outbox or use a list in the configuration file", source)
	}
	url = postgres.WithEnvironment(url, env.LookupEnv)
	if err := postgres.Validate(url); err != nil {
		return "", exit.Usagef("%s: %v", source, err)
	}
	return url, nil
}
