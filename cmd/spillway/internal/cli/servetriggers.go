package cli

import (
	"context"
	"net/url"
	"os"
	"strings"
	"sync"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// targetFlags control which targets the triggers of a server may call.
type targetFlags struct {
	allow, commands []string
	referenceURL    string
}

func (f *targetFlags) register(fs *pflag.FlagSet) {
	fs.StringSliceVar(&f.allow, "webhook-allow", nil, "private `network` that webhooks may reach, including over plain HTTP: 10.0.0.0/8, an address, or localhost; may be repeated")
	fs.StringArrayVar(&f.commands, "trigger-command", nil, "shell command that triggers may run by name, as `name=command`; may be repeated")
	fs.StringVar(&f.referenceURL, "reference-url", "", "`URL` at which trigger targets reach this server to fetch large bodies (default: the listen address)")
}

func (f *targetFlags) options(ctx context.Context, a *app, region string) (o target.Options, err error) {
	if o.Allow, err = target.ParseNetworks(f.allow); err != nil {
		return o, exit.Usagef("--webhook-allow: %w", err)
	}
	if u, err := url.Parse(f.referenceURL); f.referenceURL != "" && (err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https") {
		return o, exit.Usagef("--reference-url: %q is not a URL such as %s", f.referenceURL, defaultEndpoint)
	}
	lines, err := pairs("--trigger-command", f.commands)
	if err != nil {
		return o, err
	}
	o.BaseURL, o.Commands = f.referenceURL, make(map[string]target.Command)
	var all []*command.Command
	for name, line := range lines {
		if queue.ValidateSubscriptionName("", name) != nil || strings.TrimSpace(line) == "" { // an empty command succeeds, and would acknowledge every message
			return o, exit.Usagef("--trigger-command: needs a name and a command, as in resize=./resize.sh")
		}
		c := &command.Command{Shell: shell(), Line: line, Environ: os.Environ(), Stdout: a.Stdout, Stderr: terminal.Unfiltered(a.Stderr)}
		o.Commands[name], all = c.Deliver, append(all, c)
	}
	a.beforeExit.Store(new(func() {
		for _, c := range all {
			c.Terminate()
		}
	}))
	o.Lambda = sync.OnceValues(func() (*invoke.Client, error) {
		config, err := cloud.Load(ctx, region)
		return invoke.New(config, invoke.Endpoint(func(name string) string { return getenv(a.LookupEnv, name) })), err
	})
	return o, nil
}

// declaredTrigger reads the trigger of a declared subscription. It returns nil if there is none.
func (a *app) declaredTrigger(topic string, sub setting.Entry) (*resource, error) {
	e, ok := sub.Child("trigger")
	if !ok {
		return nil, nil
	}
	r := &resource{declaration: declare(e), kind: "trigger", name: topic + "/" + sub.Key, topics: []string{topic}, subscription: sub.Key}
	var f triggerFlags
	f.register(r.flags)
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		return resourceState{}, errorOf(c.GetTrigger(ctx, topic, sub.Key))
	}
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteTrigger(ctx, topic, sub.Key) }
	if _, err := r.read(queue.ValidateSubscriptionName); err != nil || r.deleted {
		return r, err
	}
	config, err := f.config(a)
	if err != nil {
		return nil, r.locate(err)
	}
	r.replace = func(ctx context.Context, c apiClient) (bool, error) {
		previous, err := c.GetTrigger(ctx, topic, sub.Key)
		if err != nil {
			return false, err
		}
		now, err := c.SetTrigger(ctx, topic, sub.Key, config)
		return err == nil && now.ModifiedAt != previous.ModifiedAt, f.flagError(err)
	}
	r.create = func(ctx context.Context, c apiClient) error {
		return f.flagError(errorOf(c.SetTrigger(ctx, topic, sub.Key, config)))
	}
	r.allowed = func(o target.Options) error {
		normal, err := trigger.Normalize(rest.TriggerConfig(&config))
		if err == nil {
			_, err = target.New(o).Target(normal)
		}
		return f.flagError(err)
	}
	return r, nil
}
