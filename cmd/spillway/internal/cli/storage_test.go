package cli

import (
	"bytes"
	"context"
	"errors"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/fleet"
)

const (
	// secret is part of every password in these tests.
	secret      = "s3cr3t"
	databaseURL = "postgres://app:" + secret + "@127.0.0.1:1/db"
)

// selectStorage runs a command line up to the point where it would open its storage. It returns the options of that
// storage, or nil if the command failed earlier. Words of the form SPILLWAY_NAME=value or PGNAME=value are
// environment variables.
func selectStorage(t *testing.T, words ...string) (selected *servercmd.ServerOptions, code int, output string) {
	t.Helper()
	env := map[string]string{}
	args := slices.DeleteFunc(words, func(word string) bool {
		name, value, _ := strings.Cut(word, "=")
		isVariable := strings.HasPrefix(name, "SPILLWAY_") || strings.HasPrefix(name, "PG")
		if isVariable {
			env[name] = value
		}
		return isVariable
	})
	var out bytes.Buffer
	stop := errors.New("stopped by the test")
	code = Main(Program{
		Args: args, Stdout: &out, Stderr: &out,
		LookupEnv: func(name string) (string, bool) { value, ok := env[name]; return value, ok },
		Start: func(_ context.Context, o servercmd.ServerOptions) (*server.Server, error) {
			selected = &o
			return nil, stop
		},
		Check: func(_ context.Context, o servercmd.ServerOptions, _ fsck.Options, _ func(string), _ fsck.Sink) (*fsck.Summary, error) {
			selected = &o
			return nil, stop
		},
	})
	if strings.Contains(out.String(), secret) {
		t.Errorf("the output contains the password: %s", &out)
	}
	return selected, code, out.String()
}

// commandLine splits a line into words, and replaces DB by a URL with a password.
func commandLine(line string) []string {
	return strings.Fields(strings.ReplaceAll(line, "DB", databaseURL))
}

func writeStorageFiles(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"password": " " + secret + "\r\n", "empty": "\n", "data.yaml": "data: folder", "blank.yaml": `postgres: ""`,
		"postgres.yaml": "postgres: " + databaseURL + "\npostgres-password-file: password\nbucket: b\nbucket-path-style: false",
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestStorageSelection(t *testing.T) {
	writeStorageFiles(t)
	alone := &fleet.Storage{Postgres: databaseURL}
	onAWS := &fleet.Storage{Table: "t", Bucket: cloud.BucketConfig{Name: "b"}}
	const key = "arn:aws:kms:eu-west-1:111122223333:key/k"
	withKey := &fleet.Storage{Table: "t", Bucket: onAWS.Bucket, KMSKey: key}
	withBucket := &fleet.Storage{Postgres: databaseURL, PostgresPassword: " " + secret, PostgresPasswordFile: "password", Bucket: cloud.BucketConfig{
		Name: "b", Region: "r", Endpoint: "http://in", PublicEndpoint: "http://out", PathStyle: new(true),
	}}
	check := func(line string, want *fleet.Storage) {
		t.Helper()
		if got, _, output := selectStorage(t, commandLine(line)...); got == nil || !reflect.DeepEqual(got.Shared, want) {
			t.Errorf("%s: got %+v, want %+v: %s", line, got, want, output)
		}
	}
	for line, want := range map[string]*fleet.Storage{
		"--postgres DB": alone,
		"--postgres DB --postgres-schema s SPILLWAY_POSTGRES_ALLOW_FSYNC_OFF=true": {Postgres: databaseURL, PostgresSchema: "s", PostgresAllowFsyncOff: true},
		"--postgres DB SPILLWAY_POSTGRES=postgres://other":                         alone,
		"SPILLWAY_POSTGRES=DB SPILLWAY_DATA=folder SPILLWAY_TABLE=t":               alone,
		"--aws SPILLWAY_TABLE=t SPILLWAY_BUCKET=b SPILLWAY_DATA=folder":            onAWS,
		"--aws --table t --bucket b --kms-key " + key:                              withKey,
		"--aws --table t --bucket b SPILLWAY_KMS_KEY=" + key:                       withKey,
		"--data folder SPILLWAY_POSTGRES=":                                         nil,
		"SPILLWAY_TABLE=t SPILLWAY_BUCKET=b SPILLWAY_BUCKET_PATH_STYLE=true":       nil,

		"--postgres DB --postgres-password-file password --bucket b --region r --bucket-endpoint http://in " +
			"--bucket-public-endpoint http://out --bucket-path-style SPILLWAY_BUCKET=other": withBucket,
		"SPILLWAY_POSTGRES=DB SPILLWAY_POSTGRES_PASSWORD_FILE=password SPILLWAY_BUCKET=b SPILLWAY_REGION=r " +
			"SPILLWAY_BUCKET_ENDPOINT=http://in SPILLWAY_BUCKET_PUBLIC_ENDPOINT=http://out SPILLWAY_BUCKET_PATH_STYLE=true": withBucket,
	} {
		check("serve "+line, want)
		check("fsck "+line, want)
	}
	check("serve --config postgres.yaml", &fleet.Storage{
		Postgres: databaseURL, PostgresPassword: " " + secret, PostgresPasswordFile: "password",
		Bucket: cloud.BucketConfig{Name: "b", PathStyle: new(false)},
	})
	check("fsck --data folder SPILLWAY_POSTGRES=DB", nil)
	check("fsck --aws --table t --bucket b SPILLWAY_POSTGRES=DB", onAWS)
}

func TestStorageUsageErrors(t *testing.T) {
	writeStorageFiles(t)
	check := func(want string, words ...string) {
		t.Helper()
		line := strings.Join(words, " ")
		if got, code, output := selectStorage(t, words...); got != nil || code != 2 || !strings.Contains(output, want) {
			t.Errorf("%s: got exit code %d and %q, want 2 and %q", line, code, output, want)
		}
	}
	for line, want := range map[string]string{
		"--postgres=":                    "--postgres: is empty",
		"SPILLWAY_POSTGRES=":             "SPILLWAY_POSTGRES is empty",
		"--postgres DB --data folder":    "--data: cannot be used with --postgres",
		"--postgres DB --aws":            "--aws: cannot be used with --postgres",
		"--postgres DB --table t":        "--table: cannot be used with --postgres",
		"--postgres DB PGSSLCRL=list":    "sslcrl (or PGSSLCRL) is not supported",
		"--postgres-schema s":            "--postgres-schema: only with --postgres",
		"--postgres DB --bucket=":        "--bucket: is empty",
		"--bucket b":                     "--bucket: only with --aws or --postgres",
		"--postgres-password-file empty": "--postgres-password-file: only with --postgres",

		"--postgres DB SPILLWAY_BUCKET=b":                         "confirm it with --bucket b",
		"SPILLWAY_POSTGRES=DB SPILLWAY_BUCKET=b SPILLWAY_TABLE=t": "confirm it with --bucket b",
		"--postgres DB SPILLWAY_BUCKET_ENDPOINT=http://in":        "SPILLWAY_BUCKET_ENDPOINT: bucket-endpoint: only with --bucket",
		"--aws --table t --bucket b --bucket-endpoint http://in":  "--bucket-endpoint: only with --postgres",
		"--aws --table t --bucket b --kms-key alias/k":            "--kms-key: must be the ARN of a KMS key",
		"--postgres DB --bucket b --kms-key k":                    "--kms-key: cannot be used with --postgres",
		"--kms-key k":                                             "--kms-key: only with --aws",
		"--postgres DB --postgres-password-file empty":            "empty is empty",
		"--postgres DB --postgres-password-file missing":          "--postgres-password-file: open missing",

		// None of these may repeat the password.
		"DB":                                    "unexpected argument",
		"--postgres host=db password=" + secret: "unexpected argument",
		"--postgres postgres://app:" + secret + "%zz@db/x":          "--postgres: ",
		"--postgres postgres://app:" + secret + "/x@db/x":           "--postgres: ",
		"SPILLWAY_POSTGRES=postgres://app:x@" + secret + "@db:port": "SPILLWAY_POSTGRES: postgres: ",
	} {
		check(want, commandLine("serve "+line)...)
		check(want, commandLine("fsck "+line)...)
	}
	check("pass a database as --postgres", "doctor", "--endpoint", "postgres://app:"+secret+"@db/queue")
	check("--postgres: ", "serve", "--postgres", "host=db password='"+secret)
	check("--postgres: ", "serve", "--postgres", "host=db port=x password = "+secret)
	for line, want := range map[string]string{
		"serve --data folder SPILLWAY_POSTGRES=DB":                 "--data: cannot be used with SPILLWAY_POSTGRES",
		"serve --config data.yaml SPILLWAY_POSTGRES=DB":            "data.yaml:1: data: cannot be used with SPILLWAY_POSTGRES",
		"serve --postgres DB SPILLWAY_AWS=true":                    "SPILLWAY_AWS: aws: cannot be used with --postgres",
		"serve --bucket-endpoint http://in":                        "--bucket-endpoint: only with --postgres or --backup-to",
		"restore x.tar --bucket-endpoint http://in":                "--bucket-endpoint: only with --postgres or a backup at s3://",
		"serve --config blank.yaml":                                "blank.yaml:1: postgres: is empty",
		"backup x.tar --postgres DB --data folder":                 "--data: cannot be used with --postgres",
		"backup x.tar --postgres DB --endpoint http://127.0.0.1:1": "--endpoint: cannot be used with --postgres",
		"backup x.tar --temp-dir folder":                           "--temp-dir: only with --postgres",
	} {
		check(want, commandLine(line)...)
	}
}

func TestDefaultDrainDelay(t *testing.T) {
	for line, want := range map[string]time.Duration{
		"--listen :8080":                                0,
		"--aws --table t --bucket b":                    servercmd.SharedDrainDelay,
		"--postgres DB":                                 0,
		"--postgres DB --listen :8080":                  servercmd.SharedDrainDelay,
		"--postgres DB --listen :8080 --drain-delay 0s": 0,
	} {
		if got, _, output := selectStorage(t, commandLine("serve "+line)...); got == nil || got.DrainDelay != want {
			t.Errorf("%s: got %+v, want a drain delay of %s: %s", line, got, want, output)
		}
	}
}
