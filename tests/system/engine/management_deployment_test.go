package engine

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	"pgregory.net/rapid"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// deployment is the system under test. An embedded one has the real stores in a data folder. The other kind has memory
// stores and the settings used on AWS, and removes records as early as DynamoDB's TTL could.
type deployment struct {
	*system.System
	t       *rapid.T
	deps    system.Deps
	scanner meta.Scanner
	// dir and closeStores are set if the deployment is embedded, and table if it is not.
	dir         string
	closeStores func() error
	table       *memmeta.Store
}

// newDeployment returns an embedded deployment in dir, or one on memory stores if dir is empty.
func newDeployment(t *rapid.T, dir string) *deployment {
	// With small objects and few sealed segments, even short histories cause merges and archiving.
	d := &deployment{t: t, dir: dir, deps: system.Deps{
		IDs: queue.NewIDs(seed.Stream(t, 0)), KeepSealed: 2, Compact: compact.Tuning{TargetBytes: 20_000},
		Profile: testsys.ProfileAmong(t, system.Embedded(), system.PostgreSQL()),
	}}
	if dir == "" {
		d.table = memmeta.New(t)
		d.deps.Meta, d.scanner = d.table, d.table
		d.deps.Profile = testsys.ProfileAmong(t, system.Lambda(), system.AWSProcess())
		d.deps.Blob = memblob.New(t, time.Now, memblob.Options{IDs: d.deps.IDs})
	}
	d.start()
	return d
}

// must fails the test if the last result of a call is an error.
func (d *deployment) must(results ...any) {
	d.t.Helper()
	if err := teststore.LastError(results...); err != nil {
		d.t.Fatalf("unexpected error: %v", err)
	}
}

// start starts a new process, with empty caches.
func (d *deployment) start() {
	if d.dir != "" {
		objects, err := fileblob.Open(filepath.Join(d.dir, "objects"), time.Now, fileblob.Options{})
		d.must(err)
		records, err := boltmeta.Open(filepath.Join(d.dir, "meta.db"), boltmeta.Options{SweepEvery: time.Hour})
		d.must(err)
		d.deps.Meta, d.scanner, d.deps.Blob = records, records, objects
		d.closeStores = func() error { return errors.Join(records.Close(), objects.Close()) }
	}
	d.System = system.New(d.deps)
}

func (d *deployment) stop() {
	if closeStores := d.closeStores; closeStores != nil {
		d.closeStores = nil
		d.must(closeStores())
	}
}

// backup writes a backup file next to the data folder, replacing the previous one.
func (d *deployment) backup() {
	d.stop()
	file, err := os.Create(d.dir + ".tar")
	d.must(err)
	_, err = local.Backup(d.t.Context(), d.dir, file)
	d.must(errors.Join(err, file.Close()))
	d.start()
}

func (d *deployment) restore() {
	d.stop()
	d.must(os.RemoveAll(d.dir))
	file, err := os.Open(d.dir + ".tar")
	d.must(err)
	_, err = new(local.Restorer).Restore(d.t.Context(), file, d.dir)
	d.must(errors.Join(err, file.Close()))
	d.start()
}

// passHours advances the clock to the nth full hour from now. The compactor runs before each hour and after the last.
func (d *deployment) passHours(n int) {
	for range n {
		d.must(d.Compact.Run(d.t.Context()))
		time.Sleep(time.Until(time.Now().Truncate(time.Hour).Add(time.Hour)))
		if d.table != nil {
			d.table.Sweep(queue.MillisOf(time.Now()))
		}
	}
	d.must(d.Compact.Run(d.t.Context()))
	d.must(d.Compact.Sweep(d.t.Context()))
}

// Found implements fsck.Sink.
func (d *deployment) Found(f *fsck.Finding) error { return errors.New("fsck: " + f.Text) }

// Progress implements fsck.Sink.
func (*deployment) Progress(*fsck.Summary) error { return nil }

func (d *deployment) fsck() {
	d.must(d.Check(d.t.Context(), d.scanner, nil, fsck.Options{Data: true}, d))
}
