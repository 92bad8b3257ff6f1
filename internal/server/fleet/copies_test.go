//go:build postgres

package fleet_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	open    = bucketowner.StateOpen
	waiting = bucketowner.StateWaiting
	closed  = bucketowner.StateClosed
	// settled is long enough for every gate to reach its final state.
	settled = 45 * time.Minute
)

// copies is a deployment on PostgreSQL with a bucket, of which a test makes copies. The test takes the place of each store's
// leader, with a clock that runs ahead of real time.
type copies struct {
	t       *testing.T
	primary *servers.PostgresServer
	// original has the topic "orders", and is the chosen store.
	original fleet.Storage
	// spare is an empty bucket.
	spare cloud.BucketConfig

	ahead time.Duration
	// bucketDown makes the original's bucket fail.
	bucketDown atomic.Bool
}

func newCopies(t *testing.T) *copies {
	c := &copies{t: t}
	bucket, spare := minioBuckets(t)
	target, err := url.Parse(bucket.Endpoint)
	c.must(err)
	forward := httputil.NewSingleHostReverseProxy(target)
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c.bucketDown.Load() {
			r.Header.Del("Authorization") // fails without the retries that would take real time
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)
	bucket.Endpoint = front.URL
	c.primary, c.spare = servers.Postgres(t), spare
	c.original = fleet.Storage{Postgres: c.primary.URL(), Bucket: bucket}

	stores, err := fleet.Open(t.Context(), c.original, fleet.OpenOptions{Mode: fleet.ModeServe})
	c.must(err)
	defer stores.Close()
	_, _, err = system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob}).Topics.Create(t.Context(), "orders", topics.Config{})
	c.must(err)
	c.want(c.original, waiting)
	c.run(time.Minute, c.original)
	c.want(c.original, open)
	return c
}

func (c *copies) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *copies) now() time.Time { return time.Now().Add(c.ahead) }

func (c *copies) open(storage fleet.Storage) *fleet.Stores {
	c.t.Helper()
	stores, err := fleet.Open(c.t.Context(), storage, fleet.OpenOptions{Mode: fleet.ModeRead})
	c.must(err)
	stores.Owner.Clock = c.now
	return stores
}

// run lets time pass while the storages are in use. It fails the test if two of them may delete at once.
func (c *copies) run(d time.Duration, storages ...fleet.Storage) {
	c.t.Helper()
	c.runWithOutage(0, d, storages...)
}

// runWithOutage is run with a bucket that fails at first.
func (c *copies) runWithOutage(outage, d time.Duration, storages ...fleet.Storage) {
	c.t.Helper()
	var gates []*bucketowner.Gate
	for _, storage := range storages {
		stores := c.open(storage)
		defer stores.Close() //nolint:gocritic // all are in use until the end
		gates = append(gates, stores.Owner.Gate())
	}
	for passed := time.Duration(0); passed < d; passed += bucketowner.MaintainInterval {
		c.bucketDown.Store(passed < outage)
		c.ahead += bucketowner.MaintainInterval
		deleting := 0
		for _, gate := range gates {
			_, maintainErr := gate.Maintain(c.t.Context())
			deletes, err := gate.IsOpen(c.t.Context())
			if passed >= outage {
				c.must(errors.Join(maintainErr, err))
			} else if deletes {
				c.t.Fatalf("after %v, a store deletes although it cannot read the bucket", passed)
			}
			if deletes {
				deleting++
			}
		}
		if deleting > 1 {
			c.t.Fatalf("after %v, %d stores delete", passed, deleting)
		}
	}
}

func (c *copies) want(storage fleet.Storage, state bucketowner.State) {
	c.t.Helper()
	stores := c.open(storage)
	defer stores.Close()
	got, err := stores.Owner.Gate().Check(c.t.Context())
	c.must(err)
	if got.State != state {
		c.t.Fatalf("the gate of %s is %+v, want it %s", storage, got, state)
	}
}

func (c *copies) dump() {
	c.primary.Run("pg_dump", "--schema", "spillway", "--format", "custom", "--file", "spillway.dump", c.original.Postgres)
}

// load loads the last dump into a new database, which has the original's bucket.
func (c *copies) load(database string) fleet.Storage {
	c.primary.Exec("CREATE DATABASE " + database)
	storage := c.original
	storage.Postgres = inDatabase(storage.Postgres, database)
	c.primary.Run("pg_restore", "--dbname", storage.Postgres, "--single-transaction", "spillway.dump")
	return storage
}

func inDatabase(address, database string) string {
	return regexp.MustCompile(`/\w+\?`).ReplaceAllString(address, "/"+database+"?")
}

// snapshot starts a base backup of the original as a primary. It has the original's name, OIDs and system identifier.
func (c *copies) snapshot() fleet.Storage {
	server := c.primary.Standby(c.t, false)
	server.Promote()
	return c.at(server)
}

func (c *copies) at(server *servers.PostgresServer) fleet.Storage {
	return fleet.Storage{Postgres: server.URL(), Bucket: c.original.Bucket}
}

// send sends a message whose body is in the bucket.
func (c *copies) send(storage fleet.Storage) {
	c.t.Helper()
	stores := c.open(storage)
	defer stores.Close()
	request := produce.Request{Topic: "orders", Messages: []produce.Message{{Body: make([]byte, 50_000)}}}
	_, err := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob}).Produce.Produce(c.t.Context(), request)
	c.must(err)
}

// collect does what the compactor of a store would do with today's leftovers in three days.
func (c *copies) collect(storage fleet.Storage) {
	c.t.Helper()
	stores := c.open(storage)
	defer stores.Close()
	later := func() time.Time { return c.now().Add(72 * time.Hour) }
	sys := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob, Gate: stores.Owner.Gate(), Clock: later})
	if err := sys.Compact.CollectAll(c.t.Context()); !errors.Is(err, bucketowner.ErrGateClosed) {
		c.must(err)
	}
}

// wantMessages verifies how many messages of a store can be read, and how many have lost their bodies.
func (c *copies) wantMessages(storage fleet.Storage, readable, lost uint64) {
	c.t.Helper()
	var found findings
	summary, err := fleet.Check(c.t.Context(), storage, fsck.Options{Data: true}, nil, &found)
	c.must(err)
	var missing uint64
	for _, f := range found {
		if !f.Harmless {
			missing += max(f.Messages, 1)
		}
	}
	if summary.Messages != readable+lost || missing != lost {
		c.t.Fatalf("%s has %d messages and has lost %d of them, want %d and %d", storage, summary.Messages, missing, readable+lost, lost)
	}
}

func (c *copies) tryTakeOver(storage fleet.Storage, o fleet.TakeoverOptions) (*fleet.Takeover, error) {
	o.Clock = c.now
	if o.Sleep == nil {
		o.Sleep = func(_ context.Context, d time.Duration) error { c.ahead += d; return nil }
	}
	return fleet.TakeOver(c.t.Context(), storage, o)
}

func (c *copies) takeOver(storage fleet.Storage) *fleet.Takeover {
	c.t.Helper()
	t, err := c.tryTakeOver(storage, fleet.TakeoverOptions{})
	c.must(err)
	c.want(storage, open)
	return t
}

func (c *copies) bucket(config cloud.BucketConfig) blob.Store {
	c.t.Helper()
	bucket, err := cloud.OpenBucket(c.t.Context(), config)
	c.must(err)
	return bucket
}

func (c *copies) keys(config cloud.BucketConfig) (keys []string) {
	c.t.Helper()
	for page, err := range blob.Pages(c.t.Context(), c.bucket(config), blob.PrefixBatches, blob.PrefixFiles, blob.PrefixSegments, blob.PrefixUploads) {
		c.must(err)
		keys = append(keys, page.Keys()...)
	}
	return keys
}

// awaitStoredState waits until a running server has stored the state of its gate.
func (c *copies) awaitStoredState(storage fleet.Storage, state bucketowner.State) {
	c.t.Helper()
	stores := c.open(storage)
	defer stores.Close()
	wait.For(c.t, "the server to report its gate as "+string(state), func() bool {
		status, err := bucketowner.ReadStatus(c.t.Context(), stores.Meta)
		return err == nil && status.State == state
	})
}

func TestDumpDeletesNothingUntilItTakesOver(t *testing.T) {
	for name, age := range map[string]time.Duration{"a second old": 0, "old": settled} {
		t.Run(name, func(t *testing.T) {
			c := newCopies(t)
			c.send(c.original)
			c.dump()
			c.run(age, c.original)
			c.send(c.original)
			staging := c.load("staging")
			c.want(staging, closed)
			c.run(settled, staging, c.original)
			c.want(staging, closed)
			c.want(c.original, open)
			c.collect(staging)
			c.wantMessages(c.original, 2, 0)

			before := c.takeOver(staging)
			if before.Gate.State != closed || !strings.HasSuffix(before.Gate.Chosen, "/postgres") || before.Renewed.Topics != 1 {
				t.Errorf("got %+v with the gate %+v, want a closed gate, the original as the chosen store, and one renewed topic", before, before.Gate)
			}
			c.want(c.original, closed)
			c.send(staging)
			c.run(settled, c.original, staging)
			c.collect(c.original)
			c.collect(staging)
			c.wantMessages(staging, 2, 0)
			c.wantMessages(c.original, 1, 1)
		})
	}
}

func TestDumpLoadedInPlaceNeedsATakeover(t *testing.T) {
	for name, age := range map[string]time.Duration{"a second old": 0, "old": settled} {
		t.Run(name, func(t *testing.T) {
			c := newCopies(t)
			c.dump()
			c.run(age, c.original)
			c.primary.Run("pg_restore", "--dbname", c.original.Postgres, "--clean", "--single-transaction", "spillway.dump")
			c.run(settled, c.original)
			c.want(c.original, closed)
			c.takeOver(c.original)
			c.run(settled, c.original)
			c.want(c.original, open)
		})
	}
}

func TestOldSnapshotDoesNotDisturbTheOriginal(t *testing.T) {
	c := newCopies(t)
	snapshot := c.snapshot()
	c.run(settled, c.original)
	c.send(c.original)
	c.run(settled, snapshot, c.original)
	c.want(snapshot, closed)
	c.want(c.original, open)
	c.collect(snapshot)
	c.wantMessages(c.original, 1, 0)
}

// The snapshot knows the bucket's latest token when its servers start, so nothing shows which of the two is the copy.
func TestFreshSnapshotBesideTheOriginalClosesBothGates(t *testing.T) {
	for name, age := range map[string]time.Duration{
		"the snapshot publishes first":                  0,
		"the original publishes a token that both know": 12 * time.Minute,
		"the original publishes a later token":          27 * time.Minute,
	} {
		t.Run(name, func(t *testing.T) {
			c := newCopies(t)
			snapshot := c.snapshot()
			c.run(age, c.original)
			c.want(snapshot, waiting)
			c.send(c.original)
			for range 9 {
				c.run(5*time.Minute, snapshot, c.original)
				c.collect(snapshot)
			}
			c.wantMessages(c.original, 1, 0)
			c.want(snapshot, closed)
			c.want(c.original, closed)

			c.takeOver(c.original)
			c.run(settled, snapshot, c.original)
			c.want(snapshot, closed)
			c.want(c.original, open)
		})
	}
}

func TestGateReopensWithoutAnOperator(t *testing.T) {
	for name, event := range map[string]func(*copies) fleet.Storage{
		"restart": func(c *copies) fleet.Storage {
			c.primary.Crash()
			c.primary.Start()
			return c.original
		},
		"pg_upgrade": func(c *copies) fleet.Storage {
			c.primary.Stop()
			c.primary.Upgrade()
			c.primary.Start()
			return c.original
		},
		"failover": func(c *copies) fleet.Storage {
			standby := c.primary.Standby(c.t, true)
			c.run(settled, c.original)
			c.primary.Crash()
			standby.Promote()
			return c.at(standby)
		},
		// The lost commits include the record of a token's publication, and the next token.
		"failover that loses ten minutes": func(c *copies) fleet.Storage {
			c.run(10*time.Minute, c.original)
			standby := c.primary.Standby(c.t, false)
			standby.Stop()
			before := c.keys(c.original.Bucket)
			c.run(10*time.Minute, c.original)
			if slices.Equal(before, c.keys(c.original.Bucket)) {
				c.t.Fatal("no token was published meanwhile")
			}
			c.primary.Crash()
			standby.Start()
			standby.Promote()
			return c.at(standby)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCopies(t)
			successor := event(c)
			c.want(successor, waiting)
			c.run(30*time.Minute, successor)
			c.want(successor, open)
		})
	}
}

func TestGateOutlastsAnOutageOfTheBucket(t *testing.T) {
	c := newCopies(t)
	c.runWithOutage(settled, settled+time.Minute, c.original)
	c.want(c.original, open)

	c.primary.Stop()
	c.primary.Start()
	c.runWithOutage(settled, settled+30*time.Minute, c.original)
	c.want(c.original, open)
}

func TestRunningServerGivesItsGateTheIdentityOfEachDatabase(t *testing.T) {
	c := newCopies(t)
	c.dump()
	standby := c.primary.Standby(t, true)
	startAtOnce(t, 1, fleet.Storage{Postgres: servers.FailoverURL(c.primary, standby), Bucket: c.original.Bucket})
	c.primary.Crash()
	standby.Promote()
	c.awaitStoredState(c.at(standby), waiting)

	c.primary.Run("pg_restore", "--dbname", standby.URL(), "--clean", "--single-transaction", "spillway.dump")
	c.awaitStoredState(c.at(standby), closed)
	if !standby.Holds(`EXISTS (SELECT FROM spillway.settings WHERE name = 'segment_renewal' AND value <> 'due')`) {
		t.Error("the server uses the dump without new segments")
	}
}
