package resourceflag

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Trigger holds the flags of a trigger's config.
type Trigger struct {
	client.TriggerConfig
	webhook, forward, secretFile, secretEnv string
	window, timeout, jobTimeout             units.Duration
	flags                                   *pflag.FlagSet
}

// Register adds the flags to fs.
func (f *Trigger) Register(fs *pflag.FlagSet) {
	f.flags = fs
	fs.StringVar(&f.Lambda, "function", "", "`name` or ARN of a Lambda function")
	fs.StringVar(&f.webhook, "webhook", "", "`URL` to POST messages to")
	fs.StringVar(&f.Command, "command", "", "`name` of a command that the server defines with --trigger-command")
	fs.BoolVar(&f.Result, "result", false, "store the standard output of --command as the result of its message; on a job queue that is the default")
	fs.StringVar(&f.forward, "forward", "", "`topic` or link to append the messages to, exactly once")
	fs.StringVar(&f.secretFile, "secret-file", "", "`file` with the secret that signs a webhook's requests")
	fs.StringVar(&f.secretEnv, "secret-env", "", "environment `variable` with the secret that signs a webhook's requests")
	fs.IntVar(&f.BatchSize, "batch", 0, "maximum number of messages per call (default 10 for a function, 1000 with --forward, otherwise 1)")
	fs.Var(&f.window, "window", "how long to wait for a batch to fill (default 0s)")
	fs.IntVar(&f.Concurrency, "concurrency", 0, "maximum number of concurrent calls, or of unsettled jobs with --mode async (default 1 with --forward, otherwise 10)")
	fs.Var(&f.timeout, "call-timeout",
		"timeout of each call to the target (default: 14m for a command, a synchronous function's timeout plus 10s, and at least 30s)")
	fs.StringVar((*string)(&f.Mode), "mode", "", "`mode` of the trigger: sync waits for each call, and async hands over jobs that the target settles (default sync)")
	fs.Var(&f.jobTimeout, "job-timeout", "time after which an unsettled job is retried, up to 12h; required with --mode async")
	fs.IntVar(&f.MaxHops, "max-hops", 0, "maximum length of a chain of triggers that one message starts, to stop loops (default 16)")
}

// Config returns the trigger's config, including the secret of a webhook.
func (f *Trigger) Config(env Environment) (c client.TriggerConfig, err error) {
	c = f.TriggerConfig
	c.Window, c.Timeout, c.JobTimeout = f.window.D.Seconds(), f.timeout.D.Seconds(), f.jobTimeout.D.Seconds()
	switch all := f.Lambda + f.webhook + f.Command + f.forward; {
	case all == "" || all != f.Lambda && all != f.webhook && all != f.Command && all != f.forward:
		return c, needsOneTarget()
	case f.webhook != "":
		c.Webhook = &client.Webhook{URL: f.webhook}
		c.Webhook.Secret, err = f.secret(env)
	case f.secretFile+f.secretEnv != "":
		err = exit.Usagef("only a webhook has a secret")
	case f.forward != "":
		c.Forward = &client.Forward{Topic: f.forward}
		err = f.FlagError(queue.ValidateTopicName("forward.topic", f.forward))
	}
	return c, err
}

// Set creates or replaces a subscription's trigger. Unless --result is given, a command for single jobs of a job queue stores its
// output, as with `job-queue work`.
func (f *Trigger) Set(ctx context.Context, c *client.Client, topic, subscription string, config client.TriggerConfig) (*client.Trigger, error) {
	if config.Command != "" && config.BatchSize <= 1 && subscription == wire.JobQueueSubscription && !f.given("result") {
		switch _, err := c.OpenJobQueue(ctx, topic, client.JobQueueConfig{}); {
		case err == nil:
			config.Result = true
		case !errors.Is(err, client.ErrNotJobQueue) && !errors.Is(err, client.ErrTopicNotFound):
			return nil, err
		}
	}
	return c.SetTrigger(ctx, topic, subscription, config)
}

func needsOneTarget() error {
	return exit.Usagef("specify exactly one of --function, --webhook, --command and --forward")
}

// OnlyConcurrency reports whether no other flag is set, which is valid for an SNS subscription.
func (f *Trigger) OnlyConcurrency() bool {
	return f.given("concurrency") && *f == Trigger{TriggerConfig: client.TriggerConfig{Concurrency: f.Concurrency}, flags: f.flags}
}

func (f *Trigger) given(flag string) bool { return f.flags != nil && f.flags.Changed(flag) }

// ValidateConcurrency refuses a 0 if the flag is the only one. The server cannot, because a request omits it.
func (f *Trigger) ValidateConcurrency() error {
	if f.Concurrency != 0 {
		return nil
	}
	return f.FlagError(queue.Whole("concurrency", f.Concurrency, 1, trigger.MaxConcurrency))
}

// SecretFile returns the file that has the webhook's secret, or "" if there is none.
func (f *Trigger) SecretFile() string { return f.secretFile }

// ReadSecretFile reads the SecretFile again.
func (f *Trigger) ReadSecretFile() (string, error) { return f.secret(Environment{}) }

// secret reads the webhook's secret. Errors omit the file or variable name, because the user may have passed the secret
// in its place.
func (f *Trigger) secret(env Environment) (string, error) {
	switch {
	case f.secretFile != "" && f.secretEnv != "":
		return "", exit.Usagef("--secret-env: cannot be used with --secret-file")
	case f.secretFile != "":
		secret, err := setting.ReadToken(f.secretFile)
		if err != nil {
			return "", exit.Usagef("%s", strings.NewReplacer(" "+f.secretFile+":", " the file:", "token", "secret").Replace(err.Error()))
		}
		return secret, nil
	case f.secretEnv != "" && env.variable(f.secretEnv) == "":
		return "", exit.Usagef("--secret-env: the named variable is not set")
	}
	return env.variable(f.secretEnv), nil
}

// FlagError rewrites an error about a trigger's field, from the API or from package trigger, to name the field's flag.
func (f *Trigger) FlagError(err error) error {
	e, ok := errors.AsType[*queue.Error](err)
	if !ok {
		return err
	}
	if e.Field == "target" && f.OnlyConcurrency() {
		return needsOneTarget()
	}
	flag := map[string]string{
		"lambda": "function", "function": "function", "url": "webhook", "secret": "secret-file", "command": "command", "max_hops": "max-hops",
		"batch_size": "batch", "window": "window", "batch_window": "window", "concurrency": "concurrency", "timeout": "call-timeout",
		"forward": "forward", "forward.topic": "forward", "mode": "mode", "job_timeout": "job-timeout", "result": "result",
	}[strings.TrimPrefix(e.Field, "webhook.")]
	if flag == "" {
		return err
	}
	if flag == "secret-file" && f.secretEnv != "" {
		flag = "secret-env"
	}
	text := "--" + flag + ": " + strings.TrimPrefix(e.Message, e.Field+": ")
	if e.Field == "forward" { // the subscription is not ordered, which cannot be changed
		text += "; use a new subscription name, which gets that ordering by default"
	}
	if strings.Contains(text, ": aws lambda ") { // the text ends with a command to paste, so no "see --help" may follow
		return errors.New(text)
	}
	return exit.Usagef("%s", text)
}
