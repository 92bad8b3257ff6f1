package bucketbackup

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A snapshot is due when it would halve what a restore reads, and save it at least minSavedBytes. So snapshots at most double
	// the traffic, a restore takes time in proportion to the data, and objects are not uploaded again while none is deleted. A cut counts as
	// at least cutBytes, because fetching a file takes time too.
	minSavedBytes = 64 << 20
	cutBytes      = 16 << 10
	// maxSnapshotAge also makes one due, if anything has changed. Deleted messages leave the bucket only with an older snapshot.
	maxSnapshotAge = 24 * time.Hour
)

// snapshots decides when a generation takes a snapshot.
type snapshots struct {
	// stored is the newest complete snapshot, or 0, and size is its size.
	stored uint64
	size   int64
	// running receives the result of the snapshot that is being written. It is nil if there is none.
	running chan snapshotResult
	// began is when the newest snapshot began, and logBytes is the weighted size of the log since.
	began    queue.Millis
	logBytes int64
	// growth is by how much the objects have grown since began. It is negative if more were deleted than created.
	growth int64
}

type snapshotResult struct {
	snapshot uint64
	size     int64
	err      error
}

func (s *snapshots) noteCut(bytes, growth int64) {
	s.growth += growth
	if bytes > 0 {
		s.logBytes += max(bytes, cutBytes)
	}
}

func (s *snapshots) due(now queue.Millis) bool {
	nextSize, saved := s.size+s.growth, s.logBytes-s.growth
	aged := s.logBytes > 0 && now.Sub(s.began) >= maxSnapshotAge
	return s.running == nil && (s.stored == 0 || saved >= max(nextSize, minSavedBytes) || aged)
}

// dueByAge returns a channel that receives when a snapshot becomes due without any further change, or nil.
func (s *snapshots) dueByAge(now queue.Millis) <-chan time.Time {
	if s.running != nil || s.logBytes == 0 {
		return nil
	}
	return time.After(s.began.Add(maxSnapshotAge).Sub(now))
}

func (s *snapshots) finish(result snapshotResult) error {
	s.running, s.stored, s.size = nil, result.snapshot, result.size
	return result.err
}

// startSnapshot begins a snapshot beside the log. It must be called between two cuts.
func (g *generation) startSnapshot(ctx context.Context, background *sync.WaitGroup) {
	result, file := make(chan snapshotResult, 1), snapshotFile{generation: g.id, snapshot: g.next.number}
	g.snapshots.running, g.snapshots.began, g.snapshots.logBytes, g.snapshots.growth = result, g.clock.Millis(), 0, 0
	w := &entryWriter{stream: streamWriter{store: func(seal func(string) []byte, _ bool) error {
		file.part++
		return g.put(ctx, file.name(), seal(file.name()))
	}}}
	background.Go(func() {
		err := g.writeSnapshot(ctx, w)
		if err == nil {
			g.lastPart.Store(&file)
		}
		result <- snapshotResult{file.snapshot, w.bytes, err}
	})
}

// writeSnapshot reads the folder page by page, so it needs no disk space and holds up nothing. The log has whatever changes
// meanwhile, including the removal of the refs to an object that has vanished.
func (s *Shipper) writeSnapshot(ctx context.Context, w *entryWriter) error {
	for after, more := "", true; more; {
		page, err := s.Objects.List(ctx, "", after, queue.MaxPageSize)
		if err != nil {
			return err
		}
		for _, info := range page.Objects {
			if _, err := s.shipObject(ctx, w, info.Key); err != nil {
				return err
			}
		}
		after, more = page.Next(), page.More
	}
	for after := ""; w.err == nil; {
		page, err := s.Records.Entries(ctx, after)
		if err != nil {
			return err
		}
		if len(page) == 0 {
			break
		}
		for _, entry := range page {
			w.record(entry.Key, entry.Value)
		}
		after = page[len(page)-1].Key
	}
	w.begin(endSnapshot, "")
	return w.flush()
}
