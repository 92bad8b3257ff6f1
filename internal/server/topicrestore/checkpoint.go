package topicrestore

import (
	"context"
	"encoding/json"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// abandonAfter is how long after its beginning an unfinished restore is removed.
const abandonAfter = 7 * 24 * time.Hour

// checkpoint is the progress of a restore. It is stored as JSON in a record.Progress, which older programs ignore.
type checkpoint struct {
	// Topic is the ID of the restored topic, from which its other IDs follow.
	Topic queue.TopicID `json:"topic"`
	// RemovalDue and RemovalVersion identify the pending record.Removal.
	RemovalDue     queue.Millis `json:"removal_due"`
	RemovalVersion meta.Version `json:"removal_version"`
	// Records counts the copied records that own no bodies.
	Records int `json:"records,omitempty"`
	// Segment is an index in source.segments. The messages before it, and those below Offset, are copied.
	Segment int          `json:"segment,omitempty"`
	Offset  queue.Offset `json:"offset,omitempty"`
	// Delayed is the key of the last delayed entry that was copied, and Shard is its shard.
	Shard   int    `json:"shard,omitempty"`
	Delayed string `json:"delayed,omitempty"`
	// Bytes is the size of the bodies that were copied or lost.
	Bytes int64 `json:"bytes,omitempty"`
	// Lost counts the messages that could not be read.
	Lost loss `json:"loss,omitzero"`
	// Name and Lifted are set when the topic is published. Complete means that it also has all its schedules.
	Name     string           `json:"name,omitempty"`
	Lifted   record.Retention `json:"lifted,omitzero"`
	Complete bool             `json:"complete,omitempty"`
}

func (c *checkpoint) published() bool { return c.Name != "" }

func (c *checkpoint) removal() *record.Removal {
	return &record.Removal{Due: c.RemovalDue, Topic: c.Topic, Pending: true}
}

func (r *restore) checkpointKey() meta.Key { return record.TopicRestoreKey(r.from.fingerprint) }

// loadCheckpoint reads the progress of an earlier restore from the same source. It leaves the state empty if there is none to continue.
func (r *restore) loadCheckpoint(ctx context.Context) error {
	barrier := r.meta.Barrier()
	stored, version, err := meta.Fetch[*record.Progress](ctx, r.meta, r.checkpointKey())
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	r.version = version
	var earlier checkpoint
	if err := json.Unmarshal([]byte(stored.After), &earlier); err != nil {
		return &queue.Error{Op: op, Subject: stored.Key().String(), Kind: queue.KindCorrupt, Err: err}
	}
	found, err := r.meta.GetAll(ctx, []meta.Key{earlier.removal().Key(), record.NameKey(r.As)})
	if err != nil {
		return err
	}
	// Otherwise the compactor has begun to remove the unfinished topic, or the request is for another copy of a finished one.
	name, _ := found[1].Record.(*record.Name)
	if found[0].Version == earlier.RemovalVersion || name != nil && name.Topic == earlier.Topic {
		r.state = earlier
	}
	return barrier.Wait(ctx) // a finished restore is reported without another write
}

// begin stores the first checkpoint.
func (r *restore) begin(ctx context.Context) error {
	first := checkpoint{Topic: r.ids.Topic(), RemovalDue: r.clock.Millis().Add(abandonAfter)}
	removal := r.putNew(first.removal())
	first.RemovalVersion = removal.Version
	return r.commit(ctx, first, removal)
}

// commit writes ops and the next checkpoint in one transaction. Of several ops with the same target, it keeps the first.
func (r *restore) commit(ctx context.Context, next checkpoint, ops ...meta.Op) error {
	encoded, err := json.Marshal(next)
	if err != nil {
		return err
	}
	put := r.put(&record.Progress{Name: r.checkpointKey().SK, After: string(encoded)})
	put.If = meta.AtOrAbsent(r.version)
	if !next.published() {
		ops = append(ops, meta.Check{Key: next.removal().Key(), If: meta.At(next.RemovalVersion), Kind: meta.KindRemoval})
	}
	all, seen := []meta.Op{put}, make(map[meta.Key]bool)
	for _, o := range ops {
		if !seen[o.Target()] {
			all = append(all, o)
		}
		seen[o.Target()] = true
	}
	err = meta.Commit(ctx, r.meta, all...)
	if failed, ok := meta.AsConditionFailed(err); ok {
		return r.conflict(all[failed.Index].Target())
	}
	if err != nil {
		return err
	}
	r.state, r.version = next, put.Version
	if r.Progress != nil {
		r.Progress(min(next.Bytes, r.totals.Bytes), r.totals.Bytes)
	}
	return nil
}

// conflict returns the error of a transaction whose condition on a record has failed.
func (r *restore) conflict(key meta.Key) error {
	switch key {
	case record.NameKey(r.As):
		return nameTaken(r.As)
	case r.checkpointKey():
		return &queue.Error{Op: op, Subject: r.Topic, Kind: queue.KindConflict, Message: "another process is restoring the topic from the same copy"}
	}
	return r.stalled()
}

func (r *restore) stalled() error {
	return &queue.Error{
		Op: op, Subject: r.Topic, Kind: queue.KindUnavailable, Message: "the restore stalled for so long that the compactor may have removed a part of it",
	}
}
