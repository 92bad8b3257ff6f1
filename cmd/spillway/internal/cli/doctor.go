package cli

import (
	"context"
	"fmt"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/doctor"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/survey"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// defaultStack is the stack name that `make deploy` uses.
const defaultStack = "Spillway"

func (a *app) doctorCommand() *cobra.Command {
	var p survey.Place
	var region string
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Check a deployment on AWS and suggest fixes",
		Long: `Check a deployment on AWS: credentials, clock, API and its version, table, bucket, functions, schedules,
alarms and permissions. Nothing is changed.

Resource names are read from the stack's outputs; --table, --bucket and --endpoint override them. Each check
reports ok, warn, fail, or unknown if you lack the permission for it, and suggests a fix for any problem.
The exit code is 1 if a check fails.`,
		Example: `  spillway doctor
  spillway doctor --stack Spillway --output json
  spillway doctor --table TABLE --bucket BUCKET --endpoint https://ID.execute-api.REGION.amazonaws.com`,
		RunE: func(c *cobra.Command, _ []string) error {
			fs := c.Flags()
			if !fs.Changed("stack") && p.Table == "" && p.Bucket == "" {
				p.Stack = defaultStack
			}
			return a.doctor(c.Context(), p, region)
		},
	}
	fs := c.Flags()
	fs.StringVar(&p.Stack, "stack", "", "`name` of the CloudFormation stack (default "+defaultStack+", unless --table or --bucket is given)")
	fs.StringVar(&p.Table, "table", "", "`name` of the table, instead of the stack's")
	fs.StringVar(&p.Bucket, "bucket", "", "`name` of the bucket, instead of the stack's")
	fs.StringVar(&region, "region", "", "AWS `region` (default: from the URL or the AWS configuration)")
	return c
}

// diagnosis is the JSON output of `spillway doctor`.
type diagnosis struct {
	Region   string           `json:"region"`
	Stack    string           `json:"stack,omitempty"`
	Table    string           `json:"table,omitempty"`
	Bucket   string           `json:"bucket,omitempty"`
	Endpoint string           `json:"endpoint,omitempty"`
	OK       int              `json:"ok"`
	Warn     int              `json:"warn"`
	Fail     int              `json:"fail"`
	Unknown  int              `json:"unknown"`
	Findings []doctor.Finding `json:"findings"`
}

func (a *app) doctor(ctx context.Context, p survey.Place, region string) error {
	c, err := configure(a.globals, a.LookupEnv)
	if err != nil {
		return err
	}
	if a.endpointGiven() {
		p.URL = c.endpoint
	}
	if r, ok := sigv4.Region(p.URL); ok && region == "" {
		region = r
	}
	cfg, err := awsConfig(ctx, region)
	if err != nil {
		return err
	}
	if cfg.Region == "" {
		return exit.Usagef("no AWS region: use --region, set AWS_REGION, or set a region in your AWS profile")
	}
	p.Emulated, p.PathStyle = emulator(cfg.BaseEndpoint)
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	facts := survey.Survey(ctx, cfg, p, survey.Options{
		Program: a.version, Document: docs.OpenAPI, Clock: time.Now,
		Dial: func(ctx context.Context, address string) (*client.Client, error) {
			own := c
			own.endpoint = address
			if err := own.chooseAuth(a.globals.auth, a.LookupEnv); err != nil {
				return nil, err
			}
			return own.newClient(ctx, a.version)
		},
	})
	list := doctor.Examine(facts)
	d := diagnosis{
		Region: facts.Region, Stack: p.Stack, Table: facts.TableName, Bucket: facts.BucketName, Endpoint: facts.API.URL, Findings: list,
		OK: doctor.Count(list, doctor.OK), Warn: doctor.Count(list, doctor.Warn), Fail: doctor.Count(list, doctor.Fail),
		Unknown: doctor.Count(list, doctor.Unknown),
	}
	err = c.printResult(a.Stdout, d, d.text)
	if err == nil && d.Fail > 0 {
		err = &exit.SilentError{Code: exit.Failure}
	}
	return err
}

// endpointGiven reports whether --endpoint or SPILLWAY_ENDPOINT is set.
func (a *app) endpointGiven() bool {
	v, ok := a.LookupEnv(envEndpoint)
	return a.globals.endpoint != "" || ok && v != ""
}

// emulator reports whether the AWS endpoint is overridden, and whether its host needs path-style bucket addressing.
func emulator(base *string) (emulated, pathStyle bool) {
	if base == nil {
		return false, false
	}
	u, err := url.Parse(*base)
	if err != nil {
		return true, false
	}
	_, parseErr := netip.ParseAddr(u.Hostname())
	return true, parseErr == nil || u.Hostname() == "localhost"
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
		fmt.Fprintf(&b, "%-7s  %-22s  %s\n", f.Status, f.Check, printable(subject+f.Message))
		// Consecutive findings with the same fix print it once, after the last of them.
		more := i+1 < len(d.Findings) && d.Findings[i+1].Status == f.Status && d.Findings[i+1].Fix == f.Fix
		if f.Fix != "" && !more {
			fmt.Fprintf(&b, "%-7s  %-22s  fix: %s\n", "", "", printable(f.Fix))
		}
	}
	fmt.Fprintf(&b, "%d ok, %d warnings, %d failed, %d unknown\n", d.OK, d.Warn, d.Fail, d.Unknown)
	return b.String()
}
