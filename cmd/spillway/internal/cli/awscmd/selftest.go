package awscmd

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/survey"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/selftest"
	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type selftestOptions struct {
	stack, region, prefix, function string
	checkTimeout                    units.Duration
	// functionErr is why --deploy could not create its function.
	functionErr error
}

// maxSelftestPrefix leaves room for the rest of a name within the 80 characters of an SQS queue's name.
const maxSelftestPrefix = 45

// selftestRetries lets a check outlast about 20 seconds of throttling.
const selftestRetries = 6

func (o *selftestOptions) validate() error {
	if o.checkTimeout.D <= 0 {
		return exit.Usagef("--check-timeout: must be greater than 0")
	}
	if len(o.prefix) > maxSelftestPrefix || queue.ValidateTopicName("prefix", o.prefix+"x") != nil {
		return exit.Usagef("--prefix: must be the start of a topic name, with at most %d characters", maxSelftestPrefix)
	}
	return nil
}

// SelftestCommand returns `spillway selftest`.
func SelftestCommand(env *app.Env) *cobra.Command {
	o := selftestOptions{checkTimeout: units.NewDuration(90 * time.Second)}
	c := &cobra.Command{
		Use:   "selftest",
		Short: "Test a running deployment with messages on temporary topics",
		Long: `Test a running deployment from outside: produce, claim, retry, dead letter, delay, upload by reference, a split
with order by key, a forwarding trigger, and the SQS and SNS APIs. The checks use temporary topics with random
names, and remove them, also after Ctrl-C. A check is repeated if it is throttled or fails briefly.

With --function, a trigger also calls that Lambda function with the message ` + selftest.FunctionMessage + `. The
deployment must be allowed to invoke it, and it must succeed.

Each server in --endpoint is tested separately, and the deployment's other servers are reported as "not checked".
With --stack or --region, the command tests the gateway and the function URLs of an AWS stack, and adds the findings
of "doctor". SPILLWAY_ENDPOINT is ignored then, and --endpoint adds further URLs, such as a custom domain.

The caller needs the right admin. If the SQS and SNS APIs require a key, set ` + selftest.EnvKeyID + ` and
` + selftest.EnvSecret + `. A check that you lack a right or a key for is reported as "not checked".

The exit code is 1 if a check fails, or if no check could send a message. The report of --output json contains
no account ID, secret or host, so you can attach it to a bug report.`,
		Example: `  spillway selftest --endpoint https://one.example.com,https://two.example.com
  spillway selftest --stack Spillway --output json
  spillway selftest --token-file shop.token --prefix shop-`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := o.validate(); err != nil {
				return err
			}
			report, err := runSelftest(c.Context(), env, o)
			if err != nil {
				return err
			}
			return printSelftest(c.Context(), env, report)
		},
	}
	fs := c.Flags()
	fs.StringVar(&o.stack, "stack", "", "`name` of the CloudFormation stack to test (default with --region: "+app.DefaultStack+")")
	fs.StringVar(&o.region, "region", "", "AWS `region` of the stack (default: from the AWS configuration)")
	fs.StringVar(&o.prefix, "prefix", "selftest-", "`text` that starts the names of the temporary topics")
	fs.StringVar(&o.function, "function", "", "`name` or ARN of a Lambda function for a trigger to call with a test message")
	fs.Var(&o.checkTimeout, "check-timeout", "time limit of each check")
	addSelftestDeploy(env, c, &o)
	return c
}

// selftestTarget is an endpoint with the settings to call it.
type selftestTarget struct {
	name, sqsURL, sqsHost string
	config                app.Config
}

// runSelftest runs the checks. After an interrupt it returns the partial report.
func runSelftest(ctx context.Context, env *app.Env, o selftestOptions) (*selftest.Report, error) {
	c, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return nil, err
	}
	keyID, secret := app.Getenv(env.LookupEnv, selftest.EnvKeyID), app.Getenv(env.LookupEnv, selftest.EnvSecret)
	if (keyID == "") != (secret == "") {
		return nil, exit.Usagef("set both %s and %s, or neither", selftest.EnvKeyID, selftest.EnvSecret)
	}
	report := &selftest.Report{Version: env.Version}
	report.Hide(c.Token, keyID, secret, o.function)
	targets, err := selftestTargets(ctx, env, c, o, report)
	if err != nil || len(targets) == 0 {
		return report, err
	}
	options := selftest.Options{
		Prefix: selftest.RandomPrefix(o.prefix), Timeout: o.checkTimeout.D, OnAWS: report.Region != "" || c.BehindGateway(),
		Function: o.function, FunctionErr: o.functionErr, Retries: selftestRetries, Backoff: backoff.RateLimit, Notify: env.Notify,
	}
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: targets[0].config.TLS.Clone()}
	defer transport.CloseIdleConnections()
	endpoints := make([]selftest.Endpoint, len(targets))
	for i, t := range targets {
		api, err := t.config.NewClient(ctx, env.Version)
		if err != nil {
			return nil, err
		}
		defer api.Close() //nolint:gocritic // all clients are used after the loop
		endpoints[i] = selftest.Endpoint{Name: t.name, Client: api, Anonymous: t.config.Token == "" && !t.config.Signs()}
		if t.sqsURL != "" {
			endpoints[i].AWS = &selftest.AWSClient{URL: t.sqsURL, Host: t.sqsHost, HTTP: &http.Client{Transport: transport}, KeyID: keyID, Secret: secret}
		}
		report.Hide(t.config.Endpoint, t.sqsURL)
		env.Notify("testing %s at %s", t.name, t.config.Endpoint)
	}
	env.Notify("the temporary topics start with %s", options.Prefix)
	stopNotice := context.AfterFunc(ctx, func() { env.Notify("removing the temporary topics; a second Ctrl-C leaves them behind") })
	report.Run(ctx, endpoints, options)
	stopNotice()
	if len(report.Left) > 0 {
		env.Notify("these temporary topics could not be removed: %s", strings.Join(report.Left, " "))
	}
	return report, nil
}

// selftestTargets returns the endpoints of the stack, if one is named, and those of --endpoint.
func selftestTargets(
	ctx context.Context, env *app.Env, c app.Config, o selftestOptions, report *selftest.Report,
) (targets []selftestTarget, err error) {
	if o.stack != "" || o.region != "" {
		if targets, err = surveyForSelftest(ctx, env, c, o, report); err != nil || env.Globals.Endpoint == "" {
			return targets, err
		}
		c.Region = report.Region
	} else if c.BehindGateway() {
		env.Notify("to test every endpoint of the stack, and its permissions and schedules, use --stack")
	}
	for i, address := range strings.Split(c.Endpoint, ",") {
		t := selftestTarget{fmt.Sprintf("server %d", i+1), address, "", c}
		t.config.Endpoint = address
		if err := t.config.ChooseAuth(env.Globals.Auth, env.LookupEnv); err != nil {
			return nil, err
		}
		if deployed.IsFunctionURL(address) || t.config.Auth == app.AuthIAMLambda {
			t.sqsURL = "" // SQS has a function URL of its own
		}
		targets = append(targets, t)
	}
	return targets, nil
}

// surveyForSelftest adds the doctor's findings to report, and returns the stack's endpoints.
func surveyForSelftest(
	ctx context.Context, env *app.Env, c app.Config, o selftestOptions, report *selftest.Report,
) ([]selftestTarget, error) {
	cfg, err := app.AWSConfig(ctx, o.region)
	if err != nil {
		return nil, err
	}
	if cfg.Region == "" {
		return nil, exit.Usagef("no AWS region: use --region, set AWS_REGION, or set a region in your AWS profile")
	}
	c.Region, c.TLS = cfg.Region, cmp.Or(c.TLS, app.TLSOf(cfg))
	configFor := func(address string, usesTokens bool) app.Config {
		own := c
		own.Endpoint, own.Auth = deployed.Reachable(address, cfg.BaseEndpoint), app.AuthIAM
		if deployed.IsFunctionURL(address) {
			own.Auth = app.AuthIAMLambda
		} else if usesTokens && c.Auth == app.AuthToken {
			own.Auth = app.AuthToken
		}
		return own
	}
	place := survey.Place{Stack: cmp.Or(o.stack, app.DefaultStack)}
	_, place.PathStyle = app.Emulator(cfg.BaseEndpoint)
	cfg = transient.Wait(cfg, transient.WaitOptions{
		Limit: c.Timeout, Backoff: backoff.RateLimit, Notify: func(line string) { env.Notify("%s", line) },
	})
	surveying, cancel := context.WithTimeout(ctx, max(c.Timeout, o.checkTimeout.D))
	defer cancel()
	facts := survey.Survey(surveying, cfg, place, survey.Options{
		Program: env.Version, Document: docs.OpenAPI, Clock: time.Now,
		Dial: func(ctx context.Context, address string) (*client.Client, error) {
			own := configFor(address, true)
			return own.NewClient(ctx, env.Version)
		},
	})
	if ctx.Err() != nil {
		return nil, nil // the report says that it was interrupted, and canceled lookups would look like failures
	}
	report.AddStack(facts)
	// A stack that does not publish its settings may use tokens too.
	usesTokens := deployed.UsesTokens(facts.Outputs) || facts.Outputs[deployed.Output] == ""
	var targets []selftestTarget
	for _, address := range selftest.Addresses(facts.Outputs) {
		sqsURL, sqsHost := address.SQSTarget(cfg.BaseEndpoint)
		targets = append(targets, selftestTarget{address.Name, sqsURL, sqsHost, configFor(address.URL, usesTokens)})
	}
	return targets, nil
}

// printSelftest prints the report, and returns an error unless the self-test succeeded.
func printSelftest(ctx context.Context, env *app.Env, r *selftest.Report) error {
	c, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	r.Interrupted = ctx.Err() != nil
	r.Count()
	err = c.PrintResult(env.Stdout, r.Redacted(), r.Text)
	if err == nil && !r.OK {
		err = &exit.SilentError{Code: exit.Failure}
	}
	return err
}
