package bucketbackup

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Bucket is the place of one backup. Its errors are *queue.Error, and its methods are safe for concurrent use.
type Bucket interface {
	// Put stores a file atomically. It may be called again with the same name and data. It must not keep data.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns a file, or an error of KindNotFound. It may detect damage, as KindCorrupt.
	Get(ctx context.Context, name string) ([]byte, error)
	// List returns the names that begin with prefix, in any order.
	List(ctx context.Context, prefix string) ([]string, error)
	// Delete removes files. A missing one is not an error.
	Delete(ctx context.Context, names ...string) error
}

// A backup has these files:
//
//	generations/GENERATION                    an origin; lets a Shipper find the generations without listing their files
//	data/GENERATION/log/NUMBER-TIME-SNAPSHOT  the log; SNAPSHOT is 0 unless the file ends at a restore point
//	data/GENERATION/snapshot/SNAPSHOT-PART    a snapshot, which is named by the first log file that is applied to it
//
// GENERATION is the time of its beginning and a random ID. Times are Unix milliseconds, and numbers count from 1.
const (
	markerPrefix = "generations/"
	dataPrefix   = "data/"
)

// generationID identifies a generation. IDs sort by the time at which they began.
type generationID string

func newGenerationID(began queue.Millis, ids *queue.IDs) generationID {
	return generationID(fmt.Sprintf("%015d-%s", began, ids.ID()))
}

// began returns 0 if g is not a valid ID.
func (g generationID) began() queue.Millis {
	at, _, _ := strings.Cut(string(g), "-")
	ms, _ := strconv.ParseInt(at, 10, 64)
	return queue.Millis(ms)
}

func (g generationID) marker() string { return markerPrefix + string(g) }

// logFile is one file of a log.
type logFile struct {
	generation generationID
	number     uint64
	// time is that of the file's cut.
	time queue.Millis
	// snapshot is 0 unless the file ends at a restore point.
	snapshot uint64
}

func (f logFile) name() string {
	return fmt.Sprintf("%s%s/log/%012d-%015d-%d", dataPrefix, f.generation, f.number, f.time, f.snapshot)
}

// firstPart returns the first file of a restore point's snapshot.
func (f logFile) firstPart() snapshotFile { return snapshotFile{f.generation, f.snapshot, 1} }

// snapshotFile is one part of a snapshot.
type snapshotFile struct {
	generation     generationID
	snapshot, part uint64
}

func (f snapshotFile) name() string {
	return fmt.Sprintf("%s%s/snapshot/%012d-%06d", dataPrefix, f.generation, f.snapshot, f.part)
}

// listGenerations returns the generations that have a marker.
func listGenerations(ctx context.Context, bucket Bucket) (found []generationID, _ error) {
	names, err := bucket.List(ctx, markerPrefix)
	for _, name := range names {
		if id := generationID(strings.TrimPrefix(name, markerPrefix)); id.began() != 0 {
			found = append(found, id)
		}
	}
	return found, err
}
