package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/pkg/local"
)

// ServerOptions are what a server is started with. Its data is in Dir, or in AWS.
type ServerOptions struct {
	local.Options
	AWS *AWSOptions
}

// AWSOptions name a deployment in AWS. An empty Region is the environment's.
type AWSOptions struct{ Table, Bucket, Region string }

// Server is a server that runs.
type Server interface {
	URL() string
	Close(context.Context) error
	Meter() meter.Snapshot
	// Done is closed when the server has ended by itself, for the reason that Err gives.
	Done() <-chan struct{}
	Err() error
	// Reload and Records are as in server.Server.
	Reload(server.Access, server.Reviewer, server.Guard) error
	Records() meta.Store
}

// StartFunc starts a server.
type StartFunc func(context.Context, ServerOptions) (Server, error)

const (
	serveName = "serve"
	// drainTimeout is how long calls under way may take to end once the server listens no more: as long
	// as the longest of them, a large body on a slow line, should take.
	drainTimeout = 25 * time.Second
	// awsDrainDelay is the default of --drain-delay with --aws: two looks of a load balancer that
	// looks every two seconds, and one to spare.
	awsDrainDelay = 5 * time.Second
)

type serveFlags struct {
	listen, data, addressFile, logFormat, logLevel string
	table, bucket, region                          string
	insecure, aws, check, sqsNoCooldown            bool
	origins, hosts                                 []string
	drainDelay                                     units.Duration
	retention                                      string
	config, awsKeys                                string
	tls                                            server.TLS
	targets                                        targetFlags
	// sections are those of the configuration file.
	sections map[string][]setting.Entry
	// overriding is the variable whose token counts instead of the file's, if there is one.
	overriding string
	// dataGiven and drainGiven say that the flag was.
	dataGiven, drainGiven bool
	// storageNamed says that a flag or variable, and not only the file, names the folder or the table.
	storageNamed bool
}

const serveHelp = `Run a server that stores its data in a local folder. With --aws the data is in a DynamoDB table and an
S3 bucket: the process is stateless, and any number of them can serve the same table and bucket behind a
load balancer that checks /readyz. Credentials and region are found as by other AWS programs
(AWS_PROFILE, AWS_REGION, a role; AWS_ENDPOINT_URL for an emulator).

It listens on the loopback interface. An address that other machines can reach needs a bearer token
(--token-file or SPILLWAY_TOKEN), or --insecure to confirm that access is restricted some other way
(firewall, proxy). SQS clients may call with the keys of --aws-keys, or freely if there are neither keys
nor tokens.

Each setting is taken from its flag, or else from its variable (SPILLWAY_LOG_LEVEL for --log-level),
or else from the YAML file of --config. Paths in the file are relative to it. The file can also have
tokens with fewer rights, and what is to exist when the server starts, with the flags of "topic create",
"subscription create", "trigger add" and "schedule add". What it does not name is left as it is.

  log-level: warn
  tokens:
    shop: {token-file: shop.token, rights: [produce, consume], prefixes: [shop.]}
  topics:
    shop.orders:
      retention-age: 30d
      subscriptions:
        billing: {visibility-timeout: 2m}
        mail:
          trigger: {webhook: "https://example.com/hook", secret-file: hook.secret}
      schedules:
        report: {cron: "0 9 * * MON-FRI", zone: Europe/Berlin, body: report}
    shop.old: {delete: true}
  links:
    shop.current: {target: shop.orders}
  queues:
    jobs: {VisibilityTimeout: 120}

SIGHUP reloads tokens, keys and declarations. If the new configuration has a mistake, the server logs it and
changes nothing. --check shows what a start or reload would change, also while the server runs.

The first SIGINT or SIGTERM shuts it down gracefully: /readyz returns 503, and after --drain-delay it
stops listening, answers long polls and waits for in-flight requests. A second signal ends it
immediately. Acknowledged messages are safe either way.`

func (a *app) serveCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   serveName,
		Short: "Run a server, with local storage or on AWS",
		Long:  serveHelp,
		Example: `  spillway serve
  spillway serve --config /etc/spillway/spillway.yaml
  spillway serve --listen 127.0.0.1:0 --data /var/lib/spillway --address-file /run/spillway.url
  spillway serve --listen 0.0.0.0:8080 --token-file token --tls-cert cert.pem --tls-key key.pem
  spillway serve --aws --table NAME --bucket NAME --listen 0.0.0.0:8080 --token-file token`,
		RunE: func(c *cobra.Command, _ []string) error {
			reloads, stop := a.reloadSignals()
			defer stop()
			cfg, err := a.loadServerConfig(c)
			if err != nil {
				return err
			}
			cfg.warnOfOverride(cfg.options.Logger)
			if cfg.flags.check {
				return cfg.sources.Blame(a.checkServer(c.Context(), cfg))
			}
			return cfg.sources.Blame(a.serve(c.Context(), cfg, reloads))
		},
	}
	a.serveFlags.register(c.Flags())
	notTaken(c, "endpoint", "--listen says where the server listens")
	return c
}

func (f *serveFlags) register(fs *pflag.FlagSet) {
	fs.StringVar(&f.config, "config", "", "YAML `file` with settings, tokens, topics, subscriptions, schedules, links and SQS queues")
	fs.BoolVar(&f.check, "check", false, "only check the flags and the file against the data, and print what a start or reload would change")
	fs.StringVar(&f.awsKeys, "aws-keys", "", "`file` with the keys of SQS clients: as ~/.aws/credentials, with a line such as \"rights = produce, consume\" in each profile")
	fs.StringVar(&f.tls.Cert, "tls-cert", "", "serve HTTPS with the certificate and chain in this PEM `file`; a renewed one is used without a restart")
	fs.StringVar(&f.tls.Key, "tls-key", "", "PEM `file` with the certificate's key")
	fs.StringVar(&f.listen, "listen", defaultListen, "`address` to listen on; port 0 takes a free one")
	fs.StringVar(&f.data, "data", "./spillway-data", "`folder` for the data")
	fs.StringVar(&f.addressFile, "address-file", "", "`file` to write the server's URL to, once it listens")
	fs.BoolVar(&f.aws, "aws", false, "store the data in DynamoDB and S3 instead of a folder")
	fs.StringVar(&f.table, "table", "", "`name` of the DynamoDB table (or "+envTable+")")
	fs.StringVar(&f.bucket, "bucket", "", "`name` of the S3 bucket (or "+envBucket+")")
	fs.StringVar(&f.region, "region", "", "AWS `region` (default: the environment's)")
	fs.BoolVar(&f.sqsNoCooldown, "sqs-no-cooldown", false, "let SQS clients purge a queue again, or create a deleted one, within 60 seconds")
	fs.Var(&f.drainDelay, "drain-delay", "how long to keep serving after /readyz starts to return 503 (default 0s, with --aws "+awsDrainDelay.String()+")")
	fs.StringVar(&f.retention, "default-retention", "", "`retention` of topics that are created without one: an age, a size or more, as in 7d, 100GB or 7d,100GB,consumed=1h (default: they keep everything)")
	fs.BoolVar(&f.insecure, "insecure", false, "listen on non-loopback addresses without a token")
	fs.StringSliceVar(&f.origins, "cors-origin", nil, "web pages that may call the API from a browser: an `origin` such as https://example.com, or * for all; may be repeated")
	fs.StringSliceVar(&f.hosts, "allow-host", nil, "public DNS `name` that requests may have as their Host, such as queue.example.com, *.example.com or *; a server without a token refuses other public names; may be repeated")
	f.targets.register(fs)
	fs.StringVar(&f.logFormat, "log-format", "text", "log `format`, on standard error: text or json")
	fs.StringVar(&f.logLevel, "log-level", "info", "minimum log `level`: debug, info, warn or error")
}

// gather completes the command line from the environment, and then from the configuration file.
func (a *app) gather(c *cobra.Command, f *serveFlags, sources setting.Sources) error {
	fs := pflag.NewFlagSet(serveName, pflag.ContinueOnError)
	c.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		if flag.Name != "help" && flag.Name != "config" && flag.Name != "check" {
			fs.AddFlag(flag)
		}
	})
	if err := sources.FromEnvironment(fs, a.LookupEnv); err != nil {
		return err
	}
	f.storageNamed = fs.Changed("data") || fs.Changed("aws")
	token := *c.Flag("token-file") // which has two variables, and configure reads them
	token.Changed = token.Changed || variable(a.LookupEnv, envToken)+variable(a.LookupEnv, envTokenFile) != ""
	fs.AddFlag(&token)
	if path := cmp.Or(f.config, variable(a.LookupEnv, setting.Variable("config"))); path != "" {
		file, err := setting.Read(path)
		if err != nil {
			return err
		}
		if f.sections, err = sources.FromFile(fs, file, "tokens", "topics", "queues", "links"); err != nil {
			return err
		}
		if !c.Flag("token-file").Changed {
			f.overriding = a.overridingToken(file)
		}
	}
	if keys := fs.Lookup("aws-keys"); keys.Changed && keys.Value.String() == "" { // a script's variable that is not set must not open the server
		return exit.Usagef("--aws-keys: is empty")
	}
	// Variables for the other kind of storage are no mistake: they may be set for other commands.
	for name, value := range map[string]*string{"table": &f.table, "bucket": &f.bucket, "region": &f.region} {
		if !f.aws && sources[name] == setting.Variable(name) {
			*value = ""
		}
	}
	f.dataGiven, f.drainGiven = fs.Changed("data") && sources["data"] != setting.Variable("data"), fs.Changed("drain-delay")
	return nil
}

// overridingToken names the variable that overrides the token-file of a file; empty if none does.
func (a *app) overridingToken(file setting.Entry) string {
	entries, _ := file.Entries() // which have been read before
	for _, name := range []string{envToken, envTokenFile} {
		if variable(a.LookupEnv, name) != "" && slices.ContainsFunc(entries, func(e setting.Entry) bool { return e.Key == "token-file" }) {
			return name
		}
	}
	return ""
}

// serve runs the server until ctx ends, and reloads its configuration at each signal of reloads.
func (a *app) serve(ctx context.Context, cfg *serverConfig, reloads <-chan os.Signal) (err error) {
	f, o, logger := cfg.flags, cfg.options, cfg.options.Logger
	server := &runningServer{started: cfg}
	o.Prepare = func(api http.Handler) error {
		server.api = api
		return applyAll(ctx, api, cfg.declared, logChanges(logger))
	}
	started := time.Now()
	// The server outlives the context that a signal ends: it stops by Close, in order.
	if server.Server, err = a.Start(context.WithoutCancel(ctx), o); err != nil {
		return err
	}
	logger.Debug("started", "seconds", time.Since(started).Seconds())
	err = a.announce(*f, o, server)
	for running := err == nil; running; {
		select {
		case <-reloads:
			a.reload(ctx, server)
		case <-ctx.Done():
			logger.Info("shutting down: reporting not ready, waiting for in-flight requests; a second signal exits immediately", "drain_delay", o.DrainDelay.String())
			running = false
		case <-server.Done():
			err, running = server.Err(), false
		}
	}
	err = errors.Join(err, closeServer(ctx, server, o.DrainDelay))
	if f.addressFile != "" {
		if gone := os.Remove(f.addressFile); !errors.Is(gone, os.ErrNotExist) {
			err = errors.Join(err, gone)
		}
	}
	return err
}

func readKeys(file string) (keys sqsauth.Keys, _ error) {
	if file == "" {
		return nil, nil
	}
	text, err := os.ReadFile(file)
	if err == nil {
		keys, err = sqsauth.Parse(file, string(text))
	}
	if err != nil {
		return nil, exit.Usagef("--aws-keys: %v", err)
	}
	return keys, nil
}

// deployment is what --aws and its flags, or their variables, name; nil without --aws.
func (f *serveFlags) deployment(lookup func(string) (string, bool)) (*AWSOptions, error) {
	if !f.aws {
		for flag, value := range map[string]string{"--table": f.table, "--bucket": f.bucket, "--region": f.region} {
			if value != "" {
				return nil, exit.Usagef("%s: only with --aws", flag)
			}
		}
		return nil, nil
	}
	if f.dataGiven {
		return nil, exit.Usagef("--data: cannot be used with --aws")
	}
	o := &AWSOptions{Table: f.table, Bucket: f.bucket, Region: f.region}
	for _, one := range []struct {
		flag, variable string
		value          *string
	}{{"--table", envTable, &o.Table}, {"--bucket", envBucket, &o.Bucket}} {
		if *one.value == "" {
			*one.value, _ = lookup(one.variable)
		}
		if *one.value == "" {
			return nil, exit.Usagef("%s: required with --aws; or set %s", one.flag, one.variable)
		}
	}
	return o, nil
}

func closeServer(ctx context.Context, s Server, drainDelay time.Duration) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), drainDelay+drainTimeout)
	defer cancel()
	return s.Close(ctx)
}

// announce says where the server is and what to do with it.
func (a *app) announce(f serveFlags, o ServerOptions, s Server) error {
	self := a.self()
	flags := ""
	if s.URL() != defaultEndpoint {
		flags += " --endpoint " + shellQuote(s.URL())
	}
	if a.globals.tokenFile != "" {
		flags += " --token-file " + shellQuote(a.globals.tokenFile)
	} else if o.Token == "" && len(o.Tokens) > 0 {
		flags += " --token-file FILE"
	}
	try := fmt.Sprintf(`Try, in another terminal:
  %[1]s topic create orders%[2]s
  echo 'hello' | %[1]s produce orders%[2]s
  %[1]s consume orders billing --create%[2]s`, self, flags)
	if o.Token == "" && len(o.Tokens) == 0 && len(o.Keys) > 0 && !o.Insecure {
		try = "It has no token, so only SQS clients may call. Try, with one of its keys:\n  aws sqs list-queues --endpoint-url " + shellQuote(s.URL())
	}
	_, err := fmt.Fprintf(a.Stdout, "Spillway %s listens on %s\nData is in %s\n\n%s\n\n", a.version, s.URL(), o.where(), try)
	if err != nil || f.addressFile == "" {
		return err
	}
	// Last: a script that waits for the file may then read the output, too.
	return writeFile("--address-file", f.addressFile, func(w io.Writer) error { _, err := fmt.Fprintln(w, s.URL()); return err })
}

// where says where the data is.
func (o *ServerOptions) where() string {
	if o.AWS != nil {
		return "table " + o.AWS.Table + " and bucket " + o.AWS.Bucket
	}
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return o.Dir
	}
	return dir
}

// self is how to call this program again from the same folder.
func (a *app) self() string {
	path, err := os.Executable()
	if err != nil {
		return shellQuote(a.Name)
	}
	if found, err := exec.LookPath("spillway"); err == nil {
		if same(found, path) {
			return "spillway"
		}
	}
	// `go run` builds into a folder that is gone when it ends.
	if strings.Contains(filepath.ToSlash(path), "/go-build") {
		return "go run ./cmd/spillway"
	}
	return shellQuote(a.Name)
}

func same(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// shellQuote makes a word that a POSIX shell reads as s.
func shellQuote(s string) string {
	plain := s != "" && strings.IndexFunc(s, func(r rune) bool {
		return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:@%+=,", r)
	}) < 0
	if plain {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
