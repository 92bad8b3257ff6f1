package servercmd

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
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/postgres"
)

// storageFlags select storage that several processes share: PostgreSQL with or without a bucket, or DynamoDB and S3.
type storageFlags struct {
	postgres, passwordFile string
	schema                 string
	allowFsyncOff          bool
	bucket                 cloud.BucketConfig
	pathStyle              bool
	aws                    bool
	table                  string
	// usesBackup is set if the command uses a backup in a bucket, to which backupOptions then apply as well.
	usesBackup bool
}

// postgresOptions are the flags that only apply to --postgres.
var postgresOptions = []string{"postgres-password-file", "postgres-schema", "postgres-allow-fsync-off"}

// bucketOptions are the flags that only apply to --postgres with --bucket.
var bucketOptions = []string{"bucket-endpoint", "bucket-path-style", "bucket-public-endpoint"}

// backupOptions are the flags that also locate the store of a backup in a bucket.
var backupOptions = []string{"bucket-endpoint", "bucket-path-style", "region"}

// registerPostgres defines the flags that name a database and its bucket.
func (f *storageFlags) registerPostgres(fs *pflag.FlagSet) {
	fs.StringVar(&f.postgres, "postgres", "",
		"`URL` of the PostgreSQL database that holds the data, as in postgres://user@host/database (or "+app.EnvPostgres+")")
	fs.StringVar(&f.passwordFile, "postgres-password-file", "", "`file` with the database password, instead of a password in the URL")
	fs.StringVar(&f.schema, "postgres-schema", "",
		"`name` of the database schema that holds the data (default: the URL's search_path, or else "+postgres.DefaultSchema+")")
	fs.BoolVar(&f.allowFsyncOff, "postgres-allow-fsync-off", false,
		"accept a database with fsync = off; only for a service that makes commits durable in another way")
	fs.StringVar(&f.bucket.Name, "bucket", "", "`name` of the S3 bucket for message bodies (or "+app.EnvBucket+")")
	fs.StringVar(&f.bucket.Region, "region", "", "AWS `region` (default: from the AWS configuration)")
	fs.StringVar(&f.bucket.Endpoint, "bucket-endpoint", "", "`URL` of an S3-compatible store, for --bucket with --postgres and for a backup (default: Amazon S3)")
	fs.BoolVar(&f.pathStyle, "bucket-path-style", false,
		"with an S3-compatible store, put the bucket's name in the path of URLs instead of the host name (default: depends on the endpoint)")
	fs.StringVar(&f.bucket.PublicEndpoint, "bucket-public-endpoint", "",
		"with --postgres, the `URL` at which clients reach the bucket's store, for presigned URLs (default: --bucket-endpoint)")
}

// registerAWS defines the flags that, with --bucket and --region, name a deployment on AWS.
func (f *storageFlags) registerAWS(fs *pflag.FlagSet, usage string) {
	fs.BoolVar(&f.aws, "aws", false, usage)
	fs.StringVar(&f.table, "table", "", "`name` of the DynamoDB table (or "+app.EnvTable+")")
}

// sharedStorage returns the storage that the flags of c and their variables name, or nil if they name none. It is for
// commands other than serve, where a flag that selects other storage overrides SPILLWAY_POSTGRES.
func sharedStorage(env *app.Env, c *cobra.Command, f *storageFlags) (*fleet.Storage, error) {
	fs, sources := c.Flags(), setting.Sources{}
	overridden := slices.ContainsFunc([]string{"data", "aws", "table", "stack", "backup"}, fs.Changed) || c.Name() == "fsck" && fs.Changed("endpoint")
	var names []string
	if fs.Changed("postgres") || !overridden && app.Getenv(env.LookupEnv, app.EnvPostgres) != "" {
		names = slices.Concat([]string{"postgres", "bucket", "region"}, postgresOptions, bucketOptions)
	} else if f.usesBackup {
		names = backupOptions
	}
	variables := pflag.NewFlagSet(c.Name(), pflag.ContinueOnError)
	for _, name := range names {
		variables.AddFlag(fs.Lookup(name))
	}
	if err := sources.FromEnvironment(variables, env.LookupEnv); err != nil {
		return nil, err
	}
	storage, err := storageSelection{f, fs, sources, env.LookupEnv}.resolve()
	return storage, sources.Locate(err)
}

// backupStore returns the store of a backup in a bucket. The flags must have received their variables.
func (f *storageFlags) backupStore(fs *pflag.FlagSet) cloud.BucketConfig {
	store := cloud.BucketConfig{Region: f.bucket.Region, Endpoint: f.bucket.Endpoint}
	if fs.Changed("bucket-path-style") {
		store.PathStyle = &f.pathStyle
	}
	return store
}

// forBackup reports whether a flag applies to the command's backup, and so needs no other storage.
func (f *storageFlags) forBackup(flag string) bool {
	return f.usesBackup && slices.Contains(backupOptions, flag)
}

// storageSelection is the storage flags of a command, with the origin of their values.
type storageSelection struct {
	*storageFlags
	fs      *pflag.FlagSet
	sources setting.Sources
	lookup  func(string) (string, bool)
}

// has reports whether a flag was set in any way.
func (s storageSelection) has(flag string) bool {
	f := s.fs.Lookup(flag)
	return f != nil && f.Changed
}

// explicit reports whether a flag was set on the command line or in the configuration file. Only such flags conflict
// with the kind of storage, because a variable may be set for other commands.
func (s storageSelection) explicit(flag string) bool {
	return s.has(flag) && s.sources[flag] != setting.Variable(flag)
}

// orBackup completes the error about a flag that the command also accepts for a continuous backup.
func (s storageSelection) orBackup(flag string) string {
	switch {
	case !slices.Contains(backupOptions, flag):
	case s.fs.Lookup("backup-to") != nil:
		return " or --backup-to"
	case s.fs.Lookup("time") != nil: // the commands that read a continuous backup
		return " or a backup at s3://BUCKET/PREFIX"
	}
	return ""
}

// resolve returns the storage that the flags name, or nil if they name neither a database nor a table.
func (s storageSelection) resolve() (*fleet.Storage, error) {
	if s.has("postgres") {
		return s.onPostgres()
	}
	// An unset shell variable in a Compose file or a unit must not start a server on a local folder.
	if url, set := s.lookup(app.EnvPostgres); set && url == "" && !s.aws && !s.explicit("data") && !s.explicit("backup") {
		return nil, exit.Usagef("%s is empty: set it to the URL of the database, or unset it", app.EnvPostgres)
	}
	for _, flag := range slices.Concat(postgresOptions, bucketOptions) {
		if s.explicit(flag) && !s.forBackup(flag) {
			return nil, exit.Usagef("--%s: only with --postgres%s", flag, s.orBackup(flag))
		}
	}
	switch {
	case s.aws:
		return s.onAWS()
	case s.fs.Name() == "doctor": // doctor takes the names of AWS resources without --aws
	case s.explicit("table") && s.table != "":
		return nil, exit.Usagef("--table: only with --aws")
	case s.explicit("bucket") && s.bucket.Name != "":
		return nil, exit.Usagef("--bucket: only with --aws or --postgres")
	case s.explicit("region") && s.bucket.Region != "" && !s.usesBackup:
		hint := ""
		if s.fs.Lookup("aws-region") != nil {
			hint = "; for the region of SQS and SNS clients, use --aws-region"
		}
		return nil, exit.Usagef("--region: only with --aws or --postgres%s%s", s.orBackup("region"), hint)
	}
	return nil, nil
}

func (s storageSelection) onAWS() (*fleet.Storage, error) {
	storage := &fleet.Storage{
		Table:  cmp.Or(s.table, app.Getenv(s.lookup, app.EnvTable)),
		Bucket: cloud.BucketConfig{Name: cmp.Or(s.bucket.Name, app.Getenv(s.lookup, app.EnvBucket)), Region: s.bucket.Region},
	}
	switch {
	case s.explicit("data"):
		return nil, exit.Usagef("--data: cannot be used with --aws")
	case storage.Table == "":
		return nil, exit.Usagef("--table: required with --aws; or set %s", app.EnvTable)
	case storage.Bucket.Name == "":
		return nil, exit.Usagef("--bucket: required with --aws; or set %s", app.EnvBucket)
	}
	return storage, nil
}

func (s storageSelection) onPostgres() (_ *fleet.Storage, err error) {
	selector := "--postgres"
	if !s.explicit("postgres") {
		selector = app.EnvPostgres
	}
	for _, flag := range []string{"data", "aws", "table", "stack"} {
		if flag == "aws" && s.aws || flag != "aws" && s.explicit(flag) {
			return nil, exit.Usagef("--%s: cannot be used with %s", flag, selector)
		}
	}
	if strings.TrimSpace(s.postgres) == "" {
		return nil, exit.Usagef("--postgres: is empty")
	}
	url := postgres.WithEnvironment(s.postgres, s.lookup)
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
	if s.has("postgres-password-file") {
		storage.PostgresPasswordFile = s.passwordFile
		if storage.PostgresPassword, err = postgres.ReadPasswordFile(s.passwordFile); err != nil {
			return nil, exit.Usagef("--postgres-password-file: %v", err)
		}
	}
	return storage, nil
}

// validateSchema also rejects an empty name: an unset shell variable must not select the data of the default schema.
func (s storageSelection) validateSchema() error {
	const flag = "postgres-schema"
	if s.has(flag) {
		if err := postgres.ValidateSchema(s.schema); err != nil {
			return exit.Usagef("--%s: %v", flag, err)
		}
	} else if _, set := s.lookup(setting.Variable(flag)); set {
		return exit.Usagef("%s is empty: set it to the name of the schema, or unset it", setting.Variable(flag))
	}
	return nil
}

// postgresBucket returns the bucket for the bodies, which has no name if they are in the database. A database keeps
// this choice from its first start, so anything doubtful is an error.
func (s storageSelection) postgresBucket() (cloud.BucketConfig, error) {
	bucket := s.bucket
	switch {
	case !s.has("bucket"):
		if i := slices.IndexFunc(bucketOptions, func(flag string) bool { return s.has(flag) && !s.forBackup(flag) }); i >= 0 {
			return bucket, exit.Usagef("--%s: only with --bucket", bucketOptions[i])
		}
	case bucket.Name == "":
		return bucket, exit.Usagef("--bucket: is empty; omit it to keep message bodies in PostgreSQL")
	case !s.explicit("bucket") && (s.explicit("postgres") || app.Getenv(s.lookup, app.EnvTable) != ""):
		return bucket, exit.Usagef("%s may be meant for another deployment: confirm it with --bucket %s, "+
			"or unset it to keep message bodies in PostgreSQL", app.EnvBucket, render.ShellQuote(bucket.Name))
	case s.has("bucket-path-style"):
		bucket.PathStyle = &s.pathStyle
	}
	return bucket, nil
}

// withoutDatabaseSecrets removes the variables that may hold the database's password from an environment.
func withoutDatabaseSecrets(environ []string, usesPostgres bool) []string {
	return slices.DeleteFunc(environ, func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		// If the server uses no database, the variables of libpq can only be meant for the command.
		return name == app.EnvPostgres || name == app.EnvOutbox || usesPostgres && (name == "PGPASSWORD" || name == "PGSSLPASSWORD")
	})
}
