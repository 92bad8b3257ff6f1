package doctorcmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/survey"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/pgsurvey"
	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// DoctorCommand returns `spillway doctor`.
func DoctorCommand(env *app.Env) *cobra.Command {
	var stack string
	var storage storageflags.Flags
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Check a server, or a deployment on AWS or PostgreSQL, and suggest fixes",
		Long: `Check a deployment. Nothing is changed. Each check reports ok, warn, fail, or unknown if it could not run, and
suggests a fix for any problem. The exit code is 1 if a check fails.

On AWS it checks credentials, clock, API and its version, function URLs, table, bucket, restore windows,
functions, schedules, alarms and permissions. Without --stack, an API Gateway URL or a function URL in --endpoint selects its stack.
Resource names are read from the stack; --table, --bucket and --endpoint override them. If a stack has several deployments,
add the path of one's construct, as in --stack Shop/Queue.

With --postgres it checks the connection and its TLS, the primary, the version, the settings that durability
depends on, the synchronous standby, vacuuming, free connections, notifications, the clock, the schema, where the
bodies are, and the leader. Give it the storage flags of "serve". With --endpoint it also checks each named server, and
that server's clock and outboxes. The state of standbys is visible only to a user with the role pg_read_all_stats.

With only the --endpoint of a server, it checks that the server responds, and reports its problems, such as a full
disk or an expiring certificate.

If the bodies are in a bucket, it reports whether the deletion gate is open, waiting or closed.

Wherever it reaches the API, it also checks the production checklist: retention, backlog limits and dead-letter topics,
and for a server test mode, tokens, TLS, the public URL, the backup and the number of servers. These checks only warn,
and need the right monitor.`,
		Example: `  spillway doctor
  spillway doctor --stack Spillway --output json
  spillway doctor --endpoint https://ID.lambda-url.REGION.on.aws
  spillway doctor --table TABLE --bucket BUCKET --endpoint https://ID.execute-api.REGION.amazonaws.com
  spillway doctor --postgres postgres://spillway@db.example.com/spillway --endpoint https://queue.example.com`,
		RunE: func(c *cobra.Command, _ []string) error {
			shared, err := storageflags.Shared(env, c, &storage)
			if err != nil {
				return err
			}
			config, err := app.Configure(env.Globals, env.LookupEnv)
			if err != nil {
				return err
			}
			if shared != nil {
				return doctorPostgres(c.Context(), env, config, *shared)
			}
			p := survey.Place{Stack: stack, Table: storage.Table, Bucket: storage.Bucket.Name}
			if !c.Flags().Changed("stack") && p.Table == "" && p.Bucket == "" {
				p.Stack, p.FindByURL = app.DefaultStack, true
			}
			return runDoctor(c.Context(), env, config, p, storage.Bucket.Region)
		},
	}
	fs := c.Flags()
	storage.RegisterPostgres(fs)
	fs.StringVar(&stack, "stack", "", "`name` of the CloudFormation stack (default "+app.DefaultStack+", unless --table or --bucket is given)")
	fs.StringVar(&storage.Table, "table", "", "`name` of the table, instead of the stack's")
	fs.Lookup("bucket").Usage = "`name` of the bucket, instead of the stack's; with --postgres, the bucket for message bodies"
	fs.Lookup("region").Usage = "AWS `region` (default: from the URL or the AWS configuration)"
	return c
}

// diagnosis is the JSON output of `spillway doctor`.
type diagnosis struct {
	Region   string           `json:"region,omitempty"`
	Stack    string           `json:"stack,omitempty"`
	Table    string           `json:"table,omitempty"`
	Database string           `json:"database,omitempty"`
	Bucket   string           `json:"bucket,omitempty"`
	Endpoint string           `json:"endpoint,omitempty"`
	OK       int              `json:"ok"`
	Warn     int              `json:"warn"`
	Fail     int              `json:"fail"`
	Unknown  int              `json:"unknown"`
	Findings []doctor.Finding `json:"findings"`
}

func runDoctor(ctx context.Context, env *app.Env, c app.Config, p survey.Place, region string) error {
	if env.EndpointGiven() {
		if p.FindByURL && region == "" && namesServer(ctx, c) {
			return doctorServers(ctx, env, c)
		}
		p.URL = c.FirstEndpoint()
	}
	if r, ok := sigv4.Region(p.URL); ok && region == "" {
		region = r
	}
	cfg, err := app.AWSConfig(ctx, region)
	if err != nil {
		return err
	}
	if cfg.Region == "" {
		return exit.Usagef("no AWS region: use --region, set AWS_REGION, or set a region in your AWS profile; for PostgreSQL, use --postgres URL")
	}
	p.Emulated, p.PathStyle = app.Emulator(cfg.BaseEndpoint)
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	facts := survey.Survey(ctx, cfg, p, survey.Options{
		Program: env.Version, Document: docs.OpenAPI, Clock: time.Now,
		Dial: func(ctx context.Context, address string) (*client.Client, error) {
			own := c
			own.Endpoint = address
			if err := own.ChooseAuth(env.Globals.Auth, env.LookupEnv); err != nil {
				return nil, err
			}
			return own.NewClient(ctx, env.Version)
		},
	})
	return printDiagnosis(env, c, diagnosis{
		Region: facts.Region, Stack: cmp.Or(facts.Stack.Value.Name, p.Stack), Table: facts.TableName, Bucket: facts.BucketName, Endpoint: facts.API.URL,
		Findings: doctor.Examine(facts),
	})
}

func doctorPostgres(ctx context.Context, env *app.Env, c app.Config, storage fleet.Storage) error {
	surveying, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	facts := pgsurvey.Survey(surveying, storage)
	endpoint := ""
	if env.EndpointGiven() {
		endpoint, facts.Servers = c.Endpoint, probeServers(ctx, env, c)
	}
	findings := doctor.ExaminePostgres(facts)
	list := checklist{env: env, config: c}
	for _, server := range facts.Servers {
		if acceptsCaller(server.Error) {
			findings = append(findings, list.serverFindings(ctx, server.Endpoint)...)
		}
	}
	if facts.Gate == nil {
		findings = append(findings, list.gateFindings()...)
	}
	findings = append(findings, list.sharedFindings()...)
	return printDiagnosis(env, c, diagnosis{
		Region: storage.Bucket.Region, Database: facts.Database, Bucket: storage.Bucket.Name, Endpoint: endpoint,
		Findings: findings,
	})
}

// printDiagnosis counts the findings of d and prints it. It returns an error if a check has failed.
func printDiagnosis(env *app.Env, c app.Config, d diagnosis) error {
	d.OK, d.Warn = doctor.Count(d.Findings, doctor.OK), doctor.Count(d.Findings, doctor.Warn)
	d.Fail, d.Unknown = doctor.Count(d.Findings, doctor.Fail), doctor.Count(d.Findings, doctor.Unknown)
	err := c.PrintResult(env.Stdout, d, d.text)
	if err == nil && d.Fail > 0 {
		err = &exit.SilentError{Code: exit.Failure}
	}
	return err
}

// text formats the findings, each followed by its fix, and the totals.
func (d *diagnosis) text() string {
	var b strings.Builder
	for i := range d.Findings {
		f := &d.Findings[i]
		subject := ""
		if f.Subject != "" && f.Status != doctor.OK {
			subject = f.Subject + ": "
		}
		fmt.Fprintf(&b, "%-7s  %-22s  %s\n", f.Status, f.Check, render.Printable(subject+f.Message))
		// Consecutive findings with the same fix print it once, after the last of them.
		more := i+1 < len(d.Findings) && d.Findings[i+1].Status == f.Status && d.Findings[i+1].Fix == f.Fix
		if f.Fix != "" && !more {
			fmt.Fprintf(&b, "%-7s  %-22s  fix: %s\n", "", "", render.Printable(f.Fix))
		}
	}
	fmt.Fprintf(&b, "%d ok, %s, %d failed, %d unknown\n", d.OK, render.Plural(uint64(d.Warn), "warning"), d.Fail, d.Unknown)
	return b.String()
}
