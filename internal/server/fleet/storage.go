package fleet

import (
	"cmp"
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/lib/shell"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// cacheBytes is the size of the cache for pages and batches. Each hit saves a remote read.
	cacheBytes = 64 << 20
	// checkTimeout bounds the initial checks of a table and a bucket.
	checkTimeout = 30 * time.Second
)

// Storage names a pair of shared stores. Exactly one of Postgres and Table is set.
type Storage struct {
	// Postgres is the URL of a database. PostgresPassword, if not empty, replaces the password in it.
	Postgres, PostgresPassword string
	// PostgresPasswordFile, if not empty, is the source of PostgresPassword. It is read again for each new connection.
	PostgresPasswordFile string
	// PostgresSchema, if not empty, is the schema that holds the tables. It overrides the URL's search_path.
	PostgresSchema string
	// PostgresAllowFsyncOff accepts a database with fsync = off.
	PostgresAllowFsyncOff bool
	// Table is a DynamoDB table. It requires a bucket, of which only Name and Region are used.
	Table string
	// KMSKey, with Table, is cloud.Config.KMSKey.
	KMSKey string
	// Bucket holds the message bodies. If it has no name, they are in the database.
	Bucket cloud.BucketConfig
}

// String describes the storage, without its password.
func (s Storage) String() string {
	text := "table " + s.Table
	if s.Postgres != "" {
		text = "PostgreSQL database " + postgres.Describe(s.Postgres)
	}
	if s.PostgresSchema != "" {
		text += " (schema " + s.PostgresSchema + ")"
	}
	if s.Bucket.Name != "" {
		text += " and bucket " + s.Bucket.Name
	}
	return text
}

// Flags returns the flags with which a command opens the storage, quoted for a shell. They have no password.
func (s Storage) Flags() string {
	var flags []string
	add := func(name, value string) {
		if value != "" {
			flags = append(flags, name, shell.Quote(value))
		}
	}
	if s.Postgres == "" {
		add("--aws --table", s.Table)
	} else {
		add("--postgres", postgres.PublicURL(s.Postgres))
	}
	if file := s.PostgresPasswordFile; file != "" {
		absolute, _ := filepath.Abs(file) // the command may be run in another folder
		add("--postgres-password-file", cmp.Or(absolute, file))
	}
	add("--postgres-schema", s.PostgresSchema)
	if s.PostgresAllowFsyncOff {
		flags = append(flags, "--postgres-allow-fsync-off")
	}
	add("--bucket", s.Bucket.Name)
	add("--region", s.Bucket.Region)
	add("--kms-key", s.KMSKey)
	add("--bucket-endpoint", s.Bucket.Endpoint)
	if s.Bucket.PathStyle != nil {
		flags = append(flags, "--bucket-path-style="+strconv.FormatBool(*s.Bucket.PathStyle))
	}
	return strings.Join(flags, " ")
}

// PostgresOptions returns the options with which every command must open the database.
func (s Storage) PostgresOptions() postgres.Options {
	return postgres.Options{
		Password: s.PostgresPassword, PasswordFile: s.PostgresPasswordFile, Schema: s.PostgresSchema, AllowFsyncOff: s.PostgresAllowFsyncOff,
	}
}

// Mode is the purpose for which storage is opened.
type Mode int

// The modes of Open.
const (
	// ModeRead sets up nothing: it creates no schema and claims no bucket.
	ModeRead Mode = iota
	// ModeRepair also claims the bucket, so that objects may be deleted.
	ModeRepair
	// ModeRestore also sets up an empty database, and accepts one with an unfinished restore.
	ModeRestore
	// ModeServe sets up an empty database, and everything else that a server needs.
	ModeServe
)

// OpenOptions configure Open.
type OpenOptions struct {
	Mode Mode
	// Wait is how long to keep trying while the storage is unavailable or throttled.
	Wait time.Duration
	// Logger may be nil.
	Logger *slog.Logger

	// acceptBucketCopy lets ModeRead open a database with a copy of the bucket that it has recorded.
	acceptBucketCopy bool
	// noSweeps keeps the stores of a database from removing its expired rows, so that ModeRead changes nothing.
	noSweeps bool
}

// Records is a metadata store that can be scanned.
type Records interface {
	meta.Store
	meta.Scanner
}

// Stores is an open pair of stores.
type Stores struct {
	// Meta is a *pgmeta.Store if DB is not nil.
	Meta Records
	Blob blob.Store
	// Owner has both stores with their names, and provides their deletion gate. It is nil without a bucket.
	Owner *bucketowner.Stores
	// DB is nil on AWS.
	DB *postgres.DB
	// bound is the primary that Meta and Blob use. They stop working when it is replaced.
	bound *postgres.Bound
	// bucket is the bucket of a database, if it has one. All attempts to open the database share it, because its client
	// knows whether the credentials have worked.
	bucket *s3blob.Store
	// previousBucket is the bucket that the database has recorded, if Blob is a copy of it.
	previousBucket string

	// options holds the properties of the stores, and with ModeServe what a server needs besides Meta and Blob.
	options server.Options
	// estimateCost describes the cost of a check. It is nil if requests are free.
	estimateCost func(context.Context, fsck.Options) string
	closers      []func()
}

// Open opens the stores and verifies that they are usable and belong together. ctx bounds only the opening.
//
// Errors are *queue.Error: those of postgres.Open, cloud.Stores.Check and s3blob.Store.Probe; Invalid for a newer format; Conflict if
// the bodies are elsewhere, the bucket belongs to another deployment, a restore is unfinished, or a server would start beside an older one;
// and NotFound with ErrNoData if the
// mode does not set up an empty database.
func Open(ctx context.Context, storage Storage, o OpenOptions) (*Stores, error) {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	switch {
	case storage.Postgres == "":
		return awaitAWS(ctx, storage, o)
	case storage.Table != "":
		return nil, queue.Invalid("table", nil, "cannot be used with a PostgreSQL database")
	}
	return awaitPostgres(ctx, storage, o)
}

// Close stops the background work of the stores and closes their connections.
func (s *Stores) Close() {
	for _, closeOne := range slices.Backward(s.closers) {
		closeOne()
	}
	s.closers = nil
}

// gate returns a new deletion gate of the stores, or nil if they have no bucket.
func (s *Stores) gate() *bucketowner.Gate {
	if s.Owner == nil {
		return nil
	}
	return s.Owner.Gate()
}

// startGate protects a new deployment before its first request, and lets every server of a copy say that it is one. A failure
// does not keep a server from starting, because the leader repeats this.
func (s *Stores) startGate(ctx context.Context, logger *slog.Logger) {
	if s.Owner == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	status, err := s.gate().Maintain(ctx)
	if err != nil {
		logger.Warn("maintain the deletion gate", "error", err)
	} else if !status.Deletes() {
		status.Log(ctx, logger)
	}
}

// verifyOwner verifies that a bucket belongs to the records, and claims it if the mode can delete objects.
func verifyOwner(ctx context.Context, owner *bucketowner.Stores, mode Mode) error {
	if mode == ModeRead {
		return owner.Check(ctx)
	}
	return owner.Claim(ctx)
}
