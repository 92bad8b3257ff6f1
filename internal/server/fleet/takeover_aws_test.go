package fleet_test

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestTakeoverChoosesAnOldTableAndHandsItsBucketToACopy(t *testing.T) {
	original := onAWS(fakeAWS(t))
	restored := original
	restored.Table = "restored"
	createTable(t, restored.Table)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	from, err := fleet.Open(t.Context(), original, fleet.OpenOptions{Mode: fleet.ModeRepair})
	must(err)
	defer from.Close()
	_, err = from.Meta.Apply(t.Context(), meta.Delete{Key: record.DeletionGateKey()})
	must(err)

	var waited time.Duration
	o := fleet.TakeoverOptions{
		Clock: func() time.Time { return time.Now().Add(waited) },
		Sleep: func(_ context.Context, d time.Duration) error { waited += d; return nil },
	}
	got, err := fleet.TakeOver(t.Context(), original, o)
	must(err)
	if got.Gate.State != bucketowner.StateClosed || !got.Gate.NeverChosen || waited != 0 {
		t.Errorf("got %+v with the gate %+v after %v, want a closed gate without a chosen store, and no wait", got, got.Gate, waited)
	}

	to, err := cloud.Open(t.Context(), cloud.Config{Table: restored.Table, Bucket: restored.Bucket.Name, Region: restored.Bucket.Region})
	must(err)
	for r, err := range meta.ScanAll(t.Context(), from.Meta) {
		must(err)
		_, err = to.Meta.Apply(t.Context(), meta.Put{Record: r.Record, Version: r.Version})
		must(err)
	}
	got, err = fleet.TakeOver(t.Context(), restored, o)
	must(err)
	if got.Store != "table restored" || got.Gate.State != bucketowner.StateClosed || got.Gate.Chosen != "table table" || waited == 0 {
		t.Errorf("got %+v with the gate %+v after %v, want a closed gate that names the original, and a wait", got, got.Gate, waited)
	}
	stored, err := bucketowner.ReadStatus(t.Context(), to.Meta)
	must(err)
	old, err := from.Owner.Gate().Check(t.Context())
	must(err)
	if stored.State != bucketowner.StateOpen || old.State != bucketowner.StateClosed {
		t.Errorf("the copy has %+v and the original %+v, want only the copy's gate open", stored, old)
	}

	// To the old table, the file of a topic that only the new one has looks like a leftover.
	_, err = to.Blob.Put(t.Context(), "files/0000000000000000/day=2027-01-01/a.parquet", strings.NewReader("x"), blob.Expected{Size: 1})
	must(err)
	var notices string
	var found findings
	_, err = fleet.Check(t.Context(), original, fsck.Options{Repair: true}, func(text string) { notices += text }, &found)
	must(err)
	if len(found) != 1 || found[0].Repaired || !strings.Contains(notices, "the deletion gate is closed") {
		t.Errorf("the repair of the old table finds %+v, and says: %s", found, notices)
	}
}

func TestOnlyTheTakeoverAfterAnUpgradeKeepsTheSegments(t *testing.T) {
	for name, c := range map[string]struct {
		// checkedBy is the table for which the gate was last maintained, or empty.
		checkedBy string
		upgrade   bool
		renewed   int
	}{
		"in use":                   {checkedBy: "table", upgrade: true},
		"restored":                 {checkedBy: "original", renewed: 1},
		"restored from older data": {renewed: 1},
	} {
		t.Run(name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			ctx, storage := t.Context(), onAWS(fakeAWS(t))
			stores, err := fleet.Open(ctx, storage, fleet.OpenOptions{Mode: fleet.ModeRepair})
			must(err)
			defer stores.Close()
			must(meta.Commit(ctx, stores.Meta, meta.Delete{Key: record.DeletionGateKey()}))
			sys := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob})
			_, _, err = sys.Topics.Create(ctx, "jobs", topics.Defaults())
			must(err)
			if c.checkedBy != "" {
				owner := *stores.Owner
				owner.Identity.Name = "table " + c.checkedBy + " in " + storage.Bucket.Region
				_, err = owner.Gate().Maintain(ctx)
				must(err)
			}

			got, err := fleet.TakeOver(ctx, storage, fleet.TakeoverOptions{})
			must(err)
			gate := stores.Owner.Gate()
			takenOverAt, err := gate.TakenOverAt(ctx)
			must(err)
			isOpen, err := gate.IsOpen(ctx)
			must(err)
			if !isOpen || got.CompletesUpgrade() != c.upgrade || (takenOverAt == 0) != c.upgrade || got.Renewed.Topics != c.renewed {
				t.Errorf("got %+v, taken over at %d, open: %t; want an open gate after %+v", got, takenOverAt, isOpen, c)
			}
			if again, err := fleet.TakeOver(ctx, storage, fleet.TakeoverOptions{}); err != nil || again.Renewed.Topics != 1 {
				t.Errorf("a second takeover returns %+v, %v; want new segments for the topic", again, err)
			}
		})
	}
}

func TestTakeoverRefusesDuringARestore(t *testing.T) {
	const resume = "spillway restore --stack S"
	storage := onAWS(fakeAWS(t))
	stores, err := fleet.Open(t.Context(), storage, fleet.OpenOptions{Mode: fleet.ModeRepair})
	if err != nil {
		t.Fatal(err)
	}
	defer stores.Close()
	var waited time.Duration
	approvals := 0
	o := fleet.TakeoverOptions{
		Clock: func() time.Time { return time.Now().Add(waited) },
		Sleep: func(_ context.Context, d time.Duration) error { waited += d; return nil },
		Approve: func(*fleet.Takeover) (bool, error) {
			approvals++
			return true, stores.Owner.Gate().Suspend(t.Context(), "a restore is unfinished", resume)
		},
	}
	for _, when := range []string{"during the approval", "earlier"} {
		if _, err := fleet.TakeOver(t.Context(), storage, o); !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), resume) || approvals != 1 {
			t.Errorf("the restore began %s: got %v after %d approvals, want a Conflict with its command after one", when, err, approvals)
		}
	}
	o.IgnoreRestore = true
	if _, err := fleet.TakeOver(t.Context(), storage, o); err != nil {
		t.Error(err)
	}
}

func TestFlagsCanBePasted(t *testing.T) {
	storage := fleet.Storage{
		Postgres: "postgres://app:s3cr3t@db/prod?sslmode=require", PostgresPassword: "s3cr3t", PostgresPasswordFile: "my pw", PostgresAllowFsyncOff: true,
		Bucket: cloud.BucketConfig{Name: "bodies", Endpoint: "http://minio:9000", PathStyle: new(false)},
	}
	file, _ := filepath.Abs("my pw")
	want := "--postgres 'postgres://app@db:5432/prod?sslmode=require' --postgres-password-file '" + file + "' --postgres-allow-fsync-off " +
		"--bucket bodies --bucket-endpoint http://minio:9000 --bucket-path-style=false"
	if got := storage.Flags(); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
