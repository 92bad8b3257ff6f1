package compat

import (
	"bytes"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/pkg/local"
)

// backUpSnapshot returns the data folder in a snapshot, and a backup of it.
func backUpSnapshot(t *testing.T, snapshot []byte) (dir string, archive *bytes.Buffer) {
	t.Helper()
	dir, _ = restore(t, snapshot)
	// A snapshot has no empty folders. Opening the store creates them.
	files, err := fileblob.Open(filepath.Join(dir, "objects"), time.Now, fileblob.Options{})
	must(t, err)
	must(t, files.Close())
	archive = new(bytes.Buffer)
	_, err = local.Backup(t.Context(), dir, archive)
	must(t, err)
	return dir, archive
}

func TestRestoreRenewsTheSegmentsOfEarlierVersions_Slow(t *testing.T) {
	folders, err := filepath.Glob("testdata/stored/*/folder.txt")
	must(t, err)
	for _, folder := range folders {
		t.Run(filepath.Base(filepath.Dir(folder)), func(t *testing.T) {
			_, archive := backUpSnapshot(t, read(t, folder))
			var report local.RenewReport
			dir := t.TempDir()
			_, err := local.Restorer{OnRenewed: func(r local.RenewReport) { report = r }}.Restore(t.Context(), archive, dir)
			must(t, err)
			if report.Topics == 0 || report.Damaged != nil {
				t.Errorf("got %+v", report)
			}
			_, err = local.Check(t.Context(), dir, fsck.Options{Data: true}, harmReporter{fsckReporter{t}})
			must(t, err)
		})
	}
}

// harmReporter ignores wasted space. On the real clock, a snapshot's garbage is overdue.
type harmReporter struct{ fsckReporter }

func (r harmReporter) Found(finding *fsck.Finding) error {
	if finding.Kind == fsck.Unreferenced {
		return nil
	}
	return r.fsckReporter.Found(finding)
}

func TestRestoredJobsCountTowardsTheConcurrency(t *testing.T) {
	original := openNode(t, t.TempDir(), nil, time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))
	receipts := (&scenario{node: original, t: t}).runningJobs()
	original.close()
	_, archive := backUpSnapshot(t, original.snapshot(t))
	dir := t.TempDir()
	_, err := local.Restorer{}.Restore(t.Context(), archive, dir)
	must(t, err)

	n := openNode(t, dir, nil, original.now())
	defer n.close()
	n.dispatch(t, "jobs/encode")
	if got := len(n.jobs.take()); got != 0 {
		t.Errorf("got %d further jobs while two are running, want none", got)
	}
	n.mustDo(t, nil, "POST "+jobsTopic+"/subscriptions/encode/ack", fmt.Sprintf(`{"receipts":[%q]}`, receipts[0]))
	n.dispatch(t, "jobs/encode")
	if got := len(n.jobs.take()); got != 1 {
		t.Errorf("got %d further jobs after an ack, want 1", got)
	}
}
