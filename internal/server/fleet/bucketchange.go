package fleet

import (
	"context"

	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// bucketChange gives a database a copy of the bucket that it has recorded.
//
// Nothing distinguishes a forgotten original from a copy of it, so the change is made harmless for any database: no server
// may be running, and the copy must have every body. The same change leads back.
type bucketChange struct {
	// stores has the database and the new bucket.
	stores  *Stores
	storage Storage

	missingMessages uint64
	// leaderVersion is the version of the leader's lease when no server was running.
	leaderVersion meta.Version
}

// validate returns Conflict if the change could lose messages. It writes nothing.
func (c *bucketChange) validate(ctx context.Context, o TakeoverOptions) error {
	s := c.stores
	o.Progress("checking that no server is running on the database")
	leader, err := background.WatchLeader(ctx, s.Meta)
	if err != nil {
		return err
	}
	if leader.Alive {
		return c.serversRunning()
	}
	c.leaderVersion = leader.Version

	o.Progress("checking that bucket " + c.storage.Bucket.Name + " has the bodies of all messages")
	if _, err := s.check(ctx, fsck.Options{}, c); err != nil {
		return err
	}
	if c.missingMessages > 0 && !o.AllowMissing {
		return s.conflict("bucket %s lacks the bodies of %d of its messages: complete the copy of bucket %s, or accept their loss with --allow-missing",
			c.storage.Bucket.Name, c.missingMessages, s.previousBucket)
	}
	return nil
}

// Found implements fsck.Sink.
func (c *bucketChange) Found(f *fsck.Finding) error {
	if f.Kind == fsck.Missing && !f.Harmless {
		c.missingMessages += max(f.Messages, 1)
	}
	return nil
}

// Progress implements fsck.Sink.
func (*bucketChange) Progress(*fsck.Summary) error { return nil }

// commit records the new bucket. The database also becomes another deployment, so a server that validate could not see, such
// as one that was cut off, refuses it instead of writing bodies to the previous bucket. So does c.stores.
func (c *bucketChange) commit(ctx context.Context) error {
	s := c.stores
	if err := s3blob.Probe(ctx, s.bucket); err != nil {
		return err
	}
	// The approval can take any time.
	_, version, err := meta.Fetch[*record.Lease](ctx, s.Meta, record.LeaseKey(background.LeaseName))
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return err
	}
	if version != c.leaderVersion {
		return c.serversRunning()
	}
	db, err := postgres.Connect(ctx, c.storage.Postgres, c.storage.PostgresOptions())
	if err != nil {
		return err
	}
	defer db.Close()
	if err := db.RenewDeployment(ctx, settingBodies, []byte(bucketPrefix+c.storage.Bucket.Name)); err != nil {
		return unfinishedTakeover(err)
	}
	return nil
}

func (c *bucketChange) serversRunning() error {
	return c.stores.conflict("its servers are running and write message bodies to bucket %s: check that this is the copy of the database, "+
		"and stop them before you give it bucket %s", c.stores.previousBucket, c.storage.Bucket.Name)
}
