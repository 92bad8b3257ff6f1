package bucketbackup

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// S3 has checksums of its own, so the bucket can report damage instead of returning the file.
func TestDamageThatTheBucketReportsNamesTheLastRestorableTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "1")
		settle()
		intact := len(bucket.names("/log/"))
		s.set("a", "2")
		must(0, s.stop(time.Minute))
		damaged := bucket.names("/log/")[intact]
		var attempts atomic.Int32
		bucket.setFault(func(_ context.Context, request, name string) error {
			if request != "get" || name != damaged {
				return nil
			}
			attempts.Add(1)
			return &queue.Error{Op: "get", Subject: name, Kind: queue.KindCorrupt, Message: "the checksum does not match"}
		})
		_, _, err := restore(t, bucket, Selection{})
		found, ok := errors.AsType[*DamageError](err)
		if !ok || !strings.HasSuffix(found.Problem, damaged+" is damaged") || attempts.Load() != 1 {
			t.Fatalf("got %v after %d attempts, want the damage of %s after one", err, attempts.Load(), damaged)
		}
		wantRestored(t, bucket, found.LastRestorable, "map[a:1]")
	})
}
