package bucketbackup

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Bucket is the place of one backup. Its errors are *queue.Error, and its methods are safe for concurrent use.
// If it is also a fmt.Stringer, the folder of a drill recognizes the place by that name, even after it was emptied.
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
//	generations/GENERATION.LINK.OTHER.NUMBER  a marker, which says what the generation descends from (lineage.go)
//	data/GENERATION/log/NUMBER-TIME-SNAPSHOT  the log; SNAPSHOT is 0 unless the file ends at a restore point
//	data/GENERATION/snapshot/SNAPSHOT-PART    a snapshot, which is named by the first log file that is applied to it
//	data/GENERATION/objects/NUMBER-PART       a bundle of objects
//
// Times are Unix milliseconds. The numbers of a log continue those of the generation's parent. Everything that a Shipper needs
// to know is in the names, because a server need not have the permission to read files.
const (
	markerPrefix = "generations/"
	dataPrefix   = "data/"
)

// generationID identifies a generation. It consists of a time and a random ID. The time is raised if necessary, so that a
// generation sorts after all that it descends from, whatever the clocks say.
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

func (g generationID) logPrefix() string { return dataPrefix + string(g) + "/log/" }

// logFile is one file of a log.
type logFile struct {
	generation generationID
	number     uint64
	// time is that of the file's cut. It selects a restore point, but does not order files.
	time queue.Millis
	// snapshot is 0 unless the file ends at a restore point.
	snapshot uint64
}

func (f logFile) name() string {
	return fmt.Sprintf("%s%012d-%015d-%d", f.generation.logPrefix(), f.number, f.time, f.snapshot)
}

func (f logFile) isPoint() bool { return f.snapshot != 0 }

func (f logFile) position() position { return position{f.generation, f.number} }

// snapshotFile is one part of a snapshot.
type snapshotFile struct {
	generation     generationID
	snapshot, part uint64
}

func (f snapshotFile) name() string {
	return fmt.Sprintf("%s%s/snapshot/%012d-%06d", dataPrefix, f.generation, f.snapshot, f.part)
}

// bundleID identifies a bundle: the objects that were uploaded together. Later generations keep using it.
type bundleID struct {
	generation generationID
	number     uint64
}

func (id bundleID) partName(part uint64) string {
	return fmt.Sprintf("%s%s/objects/%012d-%06d", dataPrefix, id.generation, id.number, part)
}

func (id bundleID) compare(other bundleID) int {
	return cmp.Or(cmp.Compare(id.generation, other.generation), cmp.Compare(id.number, other.number))
}

// placeOf returns the name of a bucket's place, or "" if it has none.
func placeOf(bucket Bucket) string {
	if named, ok := bucket.(fmt.Stringer); ok {
		return named.String()
	}
	return ""
}
