package local

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
)

type (
	// BackupBucket holds the files of a continuous backup.
	BackupBucket = bucketbackup.Bucket
	// RestoreSelection chooses the time to which a continuous backup is restored. The zero value chooses the newest.
	RestoreSelection = bucketbackup.Selection
	// RestoreOptions configure Restorer.RestoreFromBucket.
	RestoreOptions = bucketbackup.RestoreOptions
	// Restored describes the state that RestoreFromBucket has restored.
	Restored = bucketbackup.Restored
)

// ErrNoBackup is the cause of a restore's error if the bucket could be listed, and has nothing to restore.
var ErrNoBackup = bucketbackup.ErrNoBackup

// RestoreFromBucket is Restore for a continuous backup. It only reads the bucket. A server on the new folder may continue
// the backup. After a drill, it holds back its triggers, SNS deliveries and outboxes instead, until spillway resume-copy.
//
// Errors are Exists if dir is not empty; NotFound if the backup lacks the selected time; Conflict if the backup had
// forked at that time; Corrupt if a file or a body is missing or damaged; and those of the bucket and of the disk.
func (rs Restorer) RestoreFromBucket(ctx context.Context, bucket BackupBucket, o RestoreOptions, dir string) (restored Restored, err error) {
	err = rs.create(ctx, dir, func(stage string) (err error) {
		restored, err = bucketbackup.Restore(ctx, bucket, o, stage)
		if err == nil && o.Drill {
			err = copyhold.MarkFolder(stage)
		}
		return err
	})
	if err != nil {
		return Restored{}, err
	}
	return restored, nil
}
