package storageflags

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/postgres"
)

// Flags select storage that several processes share: PostgreSQL with or without a bucket, or DynamoDB and S3.
type Flags struct {
	postgres, passwordFile string
	schema                 string
	allowFsyncOff          bool
	Bucket                 cloud.BucketConfig
	pathStyle              bool
	AWS                    bool
	Table, kmsKey          string
	// UsesBackup is set if the command uses a backup in a bucket, to which BackupOptions then apply as well.
	UsesBackup bool
}

// PostgresOptions are the flags that only apply to --postgres.
var PostgresOptions = []string{"postgres-password-file", "postgres-schema", "postgres-allow-fsync-off"}

// BucketOptions are the flags that only apply to --postgres with --bucket.
var BucketOptions = []string{"bucket-endpoint", "bucket-path-style", "bucket-public-endpoint"}

// BackupOptions are the flags that also locate the store of a backup in a bucket.
var BackupOptions = []string{"bucket-endpoint", "bucket-path-style", "region"}

// RegisterPostgres defines the flags that name a database and its bucket.
func (f *Flags) RegisterPostgres(fs *pflag.FlagSet) {
	fs.StringVar(&f.postgres, "postgres", "",
		"`URL` of the PostgreSQL database that holds the data, as in postgres://user@host/database (or "+app.EnvPostgres+")")
	fs.StringVar(&f.passwordFile, "postgres-password-file", "", "`file` with the database password, instead of a password in the URL")
	fs.StringVar(&f.schema, "postgres-schema", "",
		"`name` of the database schema that holds the data (default: the URL's search_path, or else "+postgres.DefaultSchema+")")
	fs.BoolVar(&f.allowFsyncOff, "postgres-allow-fsync-off", false,
		"accept a database with fsync = off; only for a service that makes commits durable in another way")
	fs.StringVar(&f.Bucket.Name, "bucket", "", "`name` of the S3 bucket for message bodies (or "+app.EnvBucket+")")
	fs.StringVar(&f.Bucket.Region, "region", "", "AWS `region` (default: from the AWS configuration)")
	fs.StringVar(&f.Bucket.Endpoint, "bucket-endpoint", "", "`URL` of an S3-compatible store, for --bucket with --postgres and for a backup (default: Amazon S3)")
	fs.BoolVar(&f.pathStyle, "bucket-path-style", false,
		"with an S3-compatible store, put the bucket's name in the path of URLs instead of the host name (default: depends on the endpoint)")
	fs.StringVar(&f.Bucket.PublicEndpoint, "bucket-public-endpoint", "",
		"with --postgres, the `URL` at which clients reach the bucket's store, for presigned URLs (default: --bucket-endpoint)")
}

// RegisterAWS defines the flags that, with --bucket and --region, name a deployment on AWS.
func (f *Flags) RegisterAWS(fs *pflag.FlagSet, usage string) {
	fs.BoolVar(&f.AWS, "aws", false, usage)
	fs.StringVar(&f.Table, "table", "", "`name` of the DynamoDB table (or "+app.EnvTable+")")
	fs.StringVar(&f.kmsKey, "kms-key", "",
		"with --aws, `ARN` of the KMS key that writes to the bucket name, such as a stack's kmsKey (or "+app.EnvKMSKey+"; default: the bucket's own encryption)")
}

// Shared returns the storage that the flags of c and their variables name, or nil if they name none. It is for
// commands other than serve, where a flag that selects other storage overrides SPILLWAY_POSTGRES.
func Shared(env *app.Env, c *cobra.Command, f *Flags) (*fleet.Storage, error) {
	fs, sources := c.Flags(), setting.Sources{}
	overridden := slices.ContainsFunc([]string{"data", "aws", "table", "stack", "backup"}, fs.Changed) || c.Name() == "fsck" && fs.Changed("endpoint")
	var names []string
	if fs.Changed("postgres") || !overridden && app.Getenv(env.LookupEnv, app.EnvPostgres) != "" {
		names = slices.Concat([]string{"postgres", "bucket", "region"}, PostgresOptions, BucketOptions)
	} else if f.UsesBackup {
		names = BackupOptions
	}
	variables := pflag.NewFlagSet(c.Name(), pflag.ContinueOnError)
	for _, name := range names {
		variables.AddFlag(fs.Lookup(name))
	}
	if err := sources.FromEnvironment(variables, env.LookupEnv); err != nil {
		return nil, err
	}
	storage, err := f.Select(fs, sources, env.LookupEnv).Resolve()
	return storage, sources.Locate(err)
}

// BackupStore returns the store of a backup in a bucket. The flags must have received their variables.
func (f *Flags) BackupStore(fs *pflag.FlagSet) cloud.BucketConfig {
	store := cloud.BucketConfig{Region: f.Bucket.Region, Endpoint: f.Bucket.Endpoint}
	if fs.Changed("bucket-path-style") {
		store.PathStyle = &f.pathStyle
	}
	return store
}

// forBackup reports whether a flag applies to the command's backup, and so needs no other storage.
func (f *Flags) forBackup(flag string) bool {
	return f.UsesBackup && slices.Contains(BackupOptions, flag)
}

// Selection is the storage flags of a command, with the origin of their values.
type Selection struct {
	*Flags
	FlagSet   *pflag.FlagSet
	sources   setting.Sources
	LookupEnv func(string) (string, bool)
}

// Select returns the flags together with the origin of their values. fs is the set in which they are registered.
func (f *Flags) Select(fs *pflag.FlagSet, sources setting.Sources, lookup func(string) (string, bool)) Selection {
	return Selection{f, fs, sources, lookup}
}

// Has reports whether a flag was set in any way.
func (s Selection) Has(flag string) bool {
	f := s.FlagSet.Lookup(flag)
	return f != nil && f.Changed
}

// Explicit reports whether a flag was set on the command line or in the configuration file. Only such flags conflict
// with the kind of storage, because a variable may be set for other commands.
func (s Selection) Explicit(flag string) bool {
	return s.Has(flag) && s.sources[flag] != setting.Variable(flag)
}

// orBackup completes the error about a flag that the command also accepts for a continuous backup.
func (s Selection) orBackup(flag string) string {
	switch {
	case !slices.Contains(BackupOptions, flag):
	case s.FlagSet.Lookup("backup-to") != nil:
		return " or --backup-to"
	case s.FlagSet.Lookup("time") != nil: // the commands that read a continuous backup
		return " or a backup at s3://BUCKET/PREFIX"
	}
	return ""
}

// Resolve returns the storage that the flags name, or nil if they name neither a database nor a table.
func (s Selection) Resolve() (*fleet.Storage, error) {
	if s.Has("postgres") {
		return s.onPostgres()
	}
	// An unset shell variable in a Compose file or a unit must not start a server on a local folder.
	if url, set := s.LookupEnv(app.EnvPostgres); set && url == "" && !s.AWS && !s.Explicit("data") && !s.Explicit("backup") {
		return nil, exit.Usagef("%s is empty: set it to the URL of the database, or unset it", app.EnvPostgres)
	}
	for _, flag := range slices.Concat(PostgresOptions, BucketOptions) {
		if s.Explicit(flag) && !s.forBackup(flag) {
			return nil, exit.Usagef("--%s: only with --postgres%s", flag, s.orBackup(flag))
		}
	}
	switch {
	case s.AWS:
		return s.onAWS()
	case s.Explicit("kms-key") && s.kmsKey != "":
		return nil, exit.Usagef("--kms-key: only with --aws")
	case s.FlagSet.Name() == "doctor": // doctor takes the names of AWS resources without --aws
	case s.Explicit("table") && s.Table != "":
		return nil, exit.Usagef("--table: only with --aws")
	case s.Explicit("bucket") && s.Bucket.Name != "":
		return nil, exit.Usagef("--bucket: only with --aws or --postgres")
	case s.Explicit("region") && s.Bucket.Region != "" && !s.UsesBackup:
		hint := ""
		if s.FlagSet.Lookup("aws-region") != nil {
			hint = "; for the region of SQS and SNS clients, use --aws-region"
		}
		return nil, exit.Usagef("--region: only with --aws or --postgres%s%s", s.orBackup("region"), hint)
	}
	return nil, nil
}

func (s Selection) onAWS() (*fleet.Storage, error) {
	storage := &fleet.Storage{
		Table:  cmp.Or(s.Table, app.Getenv(s.LookupEnv, app.EnvTable)),
		Bucket: cloud.BucketConfig{Name: cmp.Or(s.Bucket.Name, app.Getenv(s.LookupEnv, app.EnvBucket)), Region: s.Bucket.Region},
		KMSKey: cmp.Or(s.kmsKey, app.Getenv(s.LookupEnv, app.EnvKMSKey)),
	}
	switch {
	case s.Explicit("data"):
		return nil, exit.Usagef("--data: cannot be used with --aws")
	case storage.Table == "":
		return nil, exit.Usagef("--table: required with --aws; or set %s", app.EnvTable)
	case storage.Bucket.Name == "":
		return nil, exit.Usagef("--bucket: required with --aws; or set %s", app.EnvBucket)
	case storage.KMSKey != "" && !awsarn.IsKMSKey(storage.KMSKey):
		return nil, exit.Usagef("--kms-key: %s", awsarn.KMSKeyRule)
	}
	return storage, nil
}

func (s Selection) onPostgres() (_ *fleet.Storage, err error) {
	selector := "--postgres"
	if !s.Explicit("postgres") {
		selector = app.EnvPostgres
	}
	for _, flag := range []string{"data", "aws", "table", "kms-key", "stack"} {
		if flag == "aws" && s.AWS || flag != "aws" && s.Explicit(flag) {
			return nil, exit.Usagef("--%s: cannot be used with %s", flag, selector)
		}
	}
	if strings.TrimSpace(s.postgres) == "" {
		return nil, exit.Usagef("--postgres: is empty")
	}
	url := postgres.WithEnvironment(s.postgres, s.LookupEnv)
	if err := postgres.Validate(url); err != nil {
		return nil, exit.Usagef("--postgres: %v", err)
	}
	if err := s.validateSchema(); err != nil {
		return nil, err
	}
	storage := &fleet.Storage{Postgres: url, PostgresSchema: s.schema, PostgresAllowFsyncOff: s.allowFsyncOff}
	if storage.Bucket, err = s.postgresBucket(); err != nil {
		return nil, err
	}
	if s.Has("postgres-password-file") {
		storage.PostgresPasswordFile = s.passwordFile
		if storage.PostgresPassword, err = postgres.ReadPasswordFile(s.passwordFile); err != nil {
			return nil, exit.Usagef("--postgres-password-file: %v", err)
		}
	}
	return storage, nil
}

// validateSchema also rejects an empty name: an unset shell variable must not select the data of the default schema.
func (s Selection) validateSchema() error {
	const flag = "postgres-schema"
	if s.Has(flag) {
		if err := postgres.ValidateSchema(s.schema); err != nil {
			return exit.Usagef("--%s: %v", flag, err)
		}
	} else if _, set := s.LookupEnv(setting.Variable(flag)); set {
		return exit.Usagef("%s is empty: set it to the name of the schema, or unset it", setting.Variable(flag))
	}
	return nil
}

// postgresBucket returns the bucket for the bodies, which has no name if they are in the database. A database keeps
// this choice from its first start, so anything doubtful is an error.
func (s Selection) postgresBucket() (cloud.BucketConfig, error) {
	bucket := s.Bucket
	switch {
	case !s.Has("bucket"):
		if i := slices.IndexFunc(BucketOptions, func(flag string) bool { return s.Has(flag) && !s.forBackup(flag) }); i >= 0 {
			return bucket, exit.Usagef("--%s: only with --bucket", BucketOptions[i])
		}
	case bucket.Name == "":
		return bucket, exit.Usagef("--bucket: is empty; omit it to keep message bodies in PostgreSQL")
	case !s.Explicit("bucket") && (s.Explicit("postgres") || app.Getenv(s.LookupEnv, app.EnvTable) != ""):
		return bucket, exit.Usagef("%s may be meant for another deployment: confirm it with --bucket %s, "+
			"or unset it to keep message bodies in PostgreSQL", app.EnvBucket, render.ShellQuote(bucket.Name))
	case s.Has("bucket-path-style"):
		bucket.PathStyle = &s.pathStyle
	}
	return bucket, nil
}
