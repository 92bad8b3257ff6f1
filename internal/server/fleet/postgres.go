package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/pgblob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The settings that all processes on a database share.
const (
	// settingURLKey is the key that signs upload and download URLs if the bodies are in the database.
	settingURLKey = "url_key"
	// settingBodies is where the bodies are: bodiesInDatabase, or bucketPrefix and a name.
	settingBodies    = "bodies"
	bodiesInDatabase = "postgres"
	bucketPrefix     = "bucket "
	// settingRestore exists while a restore is unfinished.
	settingRestore = "restore"
)

// ErrNoData is the cause of the error for a database that no server has used yet.
var ErrNoData = errors.New("the database has no Spillway data")

// postgresTargets returns the load at which a segment splits, which is about what one head accepts in large batches.
// Commits do not count: a process coalesces its appends, so it commits as fast as the database responds, and more
// segments would only divide each commit into more updates.
func postgresTargets() catalog.Targets {
	return catalog.Targets{Messages: 25_000, Bytes: 25 << 20, IgnoreCommits: true}
}

// awaitPostgres opens a database and its bucket, and tries again for up to o.Wait while either is unavailable. Every
// step of the opening can be repeated.
func awaitPostgres(ctx context.Context, storage Storage, o OpenOptions) (*Stores, error) {
	s := new(Stores)
	err := await(ctx, storage, o, func() error {
		s = &Stores{bucket: s.bucket, options: server.Options{Profile: system.PostgreSQL(), Targets: postgresTargets()}}
		err := s.openPostgres(ctx, storage, o)
		if err != nil {
			s.Close()
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// openPostgres makes one attempt to open the storage. The caller closes s if it fails.
func (s *Stores) openPostgres(ctx context.Context, storage Storage, o OpenOptions) (err error) {
	options := storage.PostgresOptions()
	options.Logger, options.NoCreate, options.Serving = o.Logger, !o.Mode.setsUp(), o.Mode == ModeServe
	if options.NoCreate {
		if err := requireData(ctx, storage.Postgres, options); err != nil {
			return err
		}
	}
	if s.DB, err = postgres.Open(ctx, storage.Postgres, options); err != nil {
		return err
	}
	s.closers = append(s.closers, s.DB.Close)
	if err := s.refuseUnfinishedRestore(ctx, o.Mode); err != nil {
		return err
	}
	s.bound = s.DB.Bind()
	records := pgmeta.New(s.bound, pgmeta.Options{Logger: o.Logger, SweepEvery: o.sweepInterval()})
	s.Meta, s.closers = records, append(s.closers, records.Close)
	if err := s.checkFormat(ctx, o.Mode); err != nil {
		return err
	}
	if storage.Bucket.Name != "" {
		s.options.Profile.LocalBodies = false
		err = s.useBucket(ctx, storage, o)
	} else {
		err = s.useDatabaseForBodies(ctx, o)
	}
	if err == nil {
		// A restore may have begun before the place of the bodies was recorded. None can begin after that.
		err = s.refuseUnfinishedRestore(ctx, o.Mode)
	}
	if err == nil {
		// A restore can bring data from a version that deleted expired payload records.
		s.options.PayloadsSweptUntil, err = record.FindSweptUntil(ctx, records, queue.MillisOf(time.Now()))
	}
	if err == nil && o.Mode == ModeServe {
		err = s.prepareServer(ctx, storage.Bucket.Name, o.Logger)
	}
	return err
}

// sweepInterval returns pgmeta.Options.SweepEvery.
func (o OpenOptions) sweepInterval() time.Duration {
	if o.noSweeps {
		return -1
	}
	return 0
}

func (m Mode) setsUp() bool { return m == ModeRestore || m == ModeServe }

// requireData returns an error with the cause ErrNoData if the database has no schema.
func requireData(ctx context.Context, url string, o postgres.Options) error {
	db, err := postgres.Connect(ctx, url, o)
	if err != nil {
		return err
	}
	defer db.Close()
	version, err := db.StoredVersion(ctx)
	if err == nil && version == 0 {
		err = &queue.Error{Op: "open PostgreSQL", Subject: db.String(), Kind: queue.KindNotFound, Err: ErrNoData}
	}
	return err
}

// Restoring reports whether a restore into the database has begun and not finished.
func Restoring(ctx context.Context, db *postgres.DB) (bool, error) {
	value, err := db.Setting(ctx, settingRestore, nil)
	return value != nil, err
}

func (s *Stores) refuseUnfinishedRestore(ctx context.Context, mode Mode) error {
	if mode == ModeRestore {
		return nil
	}
	if unfinished, err := Restoring(ctx, s.DB); err != nil || !unfinished {
		return err
	}
	return s.conflict(`a restore into this database is unfinished: wait for it, or run "spillway restore" again if it has failed`)
}

// useDatabaseForBodies opens the object store in the database. Servers sign its URLs with a key that they all share, so
// a URL works at any of them.
func (s *Stores) useDatabaseForBodies(ctx context.Context, o OpenOptions) error {
	if err := s.verifyBodies(ctx, bodiesInDatabase, o.Mode.setsUp()); err != nil {
		return err
	}
	objects := pgblob.New(s.bound, pgblob.Options{Logger: o.Logger, NoSweeper: o.noSweeps})
	s.Blob, s.closers = objects, append(s.closers, objects.Close)
	if o.Mode != ModeServe {
		return nil
	}
	initial := make([]byte, signedurl.KeyBytes)
	_, _ = rand.Read(initial) // it never fails
	key, err := s.DB.Setting(ctx, settingURLKey, initial)
	if err != nil {
		return err
	}
	if len(key) != signedurl.KeyBytes {
		return &queue.Error{
			Op: "open PostgreSQL", Subject: s.DB.String(), Kind: queue.KindCorrupt,
			Message: "the setting " + settingURLKey + " is damaged: delete its row from " + s.DB.Schema() + ".settings, and restart all servers",
		}
	}
	signer := signedurl.NewSigner([signedurl.KeyBytes]byte(key))
	s.options.Presigner = signer
	s.options.Objects = func(metered blob.Store) http.Handler { return signedurl.Handler(metered, signer, time.Now) }
	return nil
}

// useBucket opens a bucket for the bodies. The database records the bucket only once it has passed all checks, so that a
// first start with a wrong one can be corrected.
func (s *Stores) useBucket(ctx context.Context, storage Storage, o OpenOptions) error {
	config, mode := storage.Bucket, o.Mode
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	place := bucketPrefix + config.Name
	recorded, err := s.DB.Setting(ctx, settingBodies, nil)
	if err != nil {
		return err
	}
	if name, inBucket := strings.CutPrefix(string(recorded), bucketPrefix); inBucket && name != config.Name && o.acceptBucketCopy {
		s.previousBucket = name
	} else if err := s.compareBodies(recorded, place); err != nil {
		return err
	}
	if s.bucket == nil {
		if s.bucket, err = cloud.OpenBucket(ctx, config); err != nil {
			return err
		}
	}
	bucket := s.bucket
	s.Blob, s.options.Presigner = bucket, bucket
	if err := cloud.CheckBucket(ctx, bucket, config.Name); err != nil {
		return err
	}
	owner := &bucketowner.Stores{Meta: s.Meta, Blob: bucket, Clock: time.Now, Database: s.DB.String(), Bucket: config.Name, Flags: storage.Flags()}
	owner.Identity.Name, owner.Identity.Run = s.bound.Identity()
	s.Owner = owner
	if mode.setsUp() {
		if err := s3blob.Probe(ctx, bucket); err != nil {
			return err
		}
		if err := owner.Check(ctx); err != nil {
			return err
		}
		if err := s.verifyBodies(ctx, place, true); err != nil {
			return err
		}
	}
	err = verifyOwner(ctx, owner, mode)
	if s.previousBucket != "" && queue.Is(err, queue.KindConflict) {
		return s.conflict("bucket %[1]s is not a copy of bucket %[2]s, which has its message bodies: "+
			"copy all objects of %[2]s, including %[3]s, into an empty bucket", config.Name, s.previousBucket, blob.OwnerMarkerKey)
	}
	return err
}

// verifyBodies returns Conflict if the database has recorded another place for its bodies. A process that looked in the
// wrong place would miss bodies, and write some that no other process finds. With record, the first place wins.
func (s *Stores) verifyBodies(ctx context.Context, place string, record bool) error {
	var initial []byte
	if record {
		initial = []byte(place)
	}
	stored, err := s.DB.Setting(ctx, settingBodies, initial)
	if err != nil {
		return err
	}
	return s.compareBodies(stored, place)
}

func (s *Stores) compareBodies(stored []byte, place string) error {
	switch {
	case stored == nil || string(stored) == place:
		return nil
	case string(stored) == bodiesInDatabase:
		return &bodiesElsewhereError{"the database", s.conflict("it holds its message bodies itself, so it cannot be used with %s: omit --bucket", place)}
	}
	// The advice never names place, which may be the bucket of another deployment.
	return &bodiesElsewhereError{string(stored), s.conflict(`its message bodies are in %[1]s: specify --%[1]s; only if this database is a copy that needs `+
		`a bucket of its own, copy the objects of %[1]s into a new, empty bucket, and run "spillway takeover" with that one as --bucket`, stored)}
}

// bodiesElsewhereError is the Conflict of a database that has recorded another place for its bodies.
type bodiesElsewhereError struct {
	place string
	err   error
}

func (e *bodiesElsewhereError) Error() string { return e.err.Error() }
func (e *bodiesElsewhereError) Unwrap() error { return e.err }

func (s *Stores) conflict(format string, args ...any) error {
	return &queue.Error{Op: "use database", Subject: s.DB.String(), Kind: queue.KindConflict, Message: fmt.Sprintf(format, args...)}
}

// prepareServer adds what only a server needs: the deployment ID, readiness, metrics, waking across processes and warnings
// about replication.
func (s *Stores) prepareServer(ctx context.Context, bucketName string, logger *slog.Logger) error {
	deployment, err := s.DB.Deployment(ctx)
	if err != nil {
		return err
	}
	s.options.Deployment = server.DeploymentID(deployment)
	monitor := startMonitor(ctx, s.DB, logger)
	s.closers = append(s.closers, monitor.close)
	s.options.Ready, s.options.StoreMetrics = s.DB.Ready, monitor
	s.options.Bind = func() server.Binding { return s.bind(logger) }
	if bucketName != "" {
		bucket := startBucketMonitor(ctx, func(ctx context.Context) error { return cloud.CheckBucket(ctx, s.Blob, bucketName) }, logger)
		s.closers = append(s.closers, bucket.close)
		s.options.Ready = func() error { return cmp.Or(s.DB.Ready(), bucket.ready()) }
		s.options.StoreMetrics = withBucket{monitor, bucket}
	}
	return nil
}
