package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Cause says how an outbox and its checkpoint disagree.
type Cause string

// The causes of a stop.
const (
	OutboxBehind  Cause = "outbox_behind"
	StorageBehind Cause = "storage_behind"
	Copied        Cause = "copied"
	// TwoDatabases means that another database with the same outbox is or was drained into the same storage.
	TwoDatabases Cause = "two_databases"
)

// Stopped means that nothing is sent until an operator resumes the outbox, or restores the matching database.
type Stopped struct {
	Cause                        Cause
	OutboxBatch, CheckpointBatch int64
}

// Error says what has happened, and what resuming would lose or repeat.
func (s *Stopped) Error() string {
	const repeats = "; the rows that wait in it may have been sent already, and would be sent again"
	text := "the application's database is a copy of one that Spillway has drained, was renamed, or lost writes in a failover" + repeats
	switch s.Cause {
	case OutboxBehind:
		text = fmt.Sprintf("the application's database is at batch %d, behind Spillway's storage, so it lost writes in a failover "+
			"to an asynchronous standby, was restored or is a copy", s.OutboxBatch) + repeats
	case TwoDatabases:
		text = twoDatabasesText + repeats
	case StorageBehind:
		text = fmt.Sprintf("Spillway's storage is at batch %d, behind the application's database at batch %d, so it was restored, lost "+
			"writes in a failover or belongs to another deployment; the messages sent in between are lost to it, because the outbox has deleted them",
			s.CheckpointBatch, s.OutboxBatch)
	}
	return "the outbox is stopped: " + text
}

// whileActive returns the error for a mismatch that cannot stop the outbox yet, because it has a recent heartbeat.
func (s *Stopped) whileActive() error {
	// The heartbeat may be that of a running deployment or of one that has just ended. Only its expiry shows which.
	const unlessActive = "the last heartbeat expires within %s; if this error lasts longer, another deployment drains this outbox: " +
		"remove --outbox or SPILLWAY_OUTBOX from this server, or give it that deployment's storage"
	switch s.Cause {
	case OutboxBehind:
		return fmt.Errorf("the application's database is behind Spillway's storage, as after a failover or a restore; "+
			"unless another deployment drains this outbox, its last heartbeat expires within %s", outboxdb.HeartbeatTTL)
	case StorageBehind:
		return fmt.Errorf("this server's storage is behind the application's database; if the storage was just restored or has failed over, "+
			unlessActive, outboxdb.HeartbeatTTL)
	default:
		return fmt.Errorf("this server's storage does not match the application's database; if the database was just copied, restored or "+
			"has failed over, "+unlessActive, outboxdb.HeartbeatTTL)
	}
}

// position is the state of an outbox as it was read, and its checkpoint as it was last read or written.
type position struct {
	state      outboxdb.State
	checkpoint record.OutboxCheckpoint
	// unchanged is the condition for replacing the checkpoint.
	unchanged meta.Condition
}

// readPosition reads the checkpoint of a state. It returns the position with outboxdb.ErrStale if a mismatch may be due only to
// another process advancing between the reads.
func (d *Drain) readPosition(ctx context.Context, state outboxdb.State) (*position, error) {
	initial := record.OutboxCheckpoint{Outbox: state.ID, Database: state.Database, Token: state.ID, Closed: true}
	p := &position{state: state, checkpoint: initial, unchanged: meta.Absent()}
	stored, version, err := meta.Fetch[*record.OutboxCheckpoint](ctx, d.deps.Meta, initial.Key())
	if err == nil {
		p.checkpoint, p.unchanged = *stored, meta.At(version)
	} else if !queue.Is(err, queue.KindNotFound) {
		return p, err
	}
	if p.mismatch() == nil {
		return p, nil
	}
	again, err := d.source.State(ctx)
	if err == nil && (again.Token != state.Token || again.Pending != state.Pending) {
		err = outboxdb.ErrStale
	}
	return p, err
}

// recordMatch sends a heartbeat if the storage matches the outbox. Otherwise it returns an error, and stops the outbox unless
// the storage of another running server matches or the drain may continue.
func (d *Drain) recordMatch(ctx context.Context, p *position, standingBy bool) error {
	stopped, now := p.mismatch(), d.deps.Clock()
	switch {
	case stopped == nil && p.state.Active && (standingBy || now.Sub(d.heartbeatAt) < verifyInterval):
		return nil // a process that stands by leaves the heartbeats to the one that drains
	case stopped == nil:
		d.heartbeatAt = now
		return d.source.Heartbeat(ctx, p.state.Token)
	case p.state.Active:
		return stopped.whileActive()
	case stopped.Cause == OutboxBehind && d.deps.AllowRepeats:
		if err := d.continueWithRepeats(ctx, p); !errors.Is(err, errRival) {
			return err
		}
		stopped.Cause = TwoDatabases
	}
	if !strings.HasPrefix(p.state.Stopped, stopped.Error()) { // hosts with the same reason do not overwrite each other
		host, _ := os.Hostname()
		reason := fmt.Sprintf("%v (reported by host %s)", stopped, cmp.Or(host, "unknown"))
		if err := d.source.SetStopped(ctx, p.state.Token, reason); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w; to accept that, run spillway outbox resume", stopped)
}

// mismatch returns nil if the steps of a batch can lead to this pair of state and checkpoint.
func (p *position) mismatch() *Stopped {
	s, c := p.state, p.checkpoint
	stopped := &Stopped{Cause: Copied, OutboxBatch: s.Batch, CheckpointBatch: c.Batch}
	switch {
	case c.Token == s.Token && (c.Closed || s.Pending), c.Token == s.PreviousToken && c.Closed && s.Pending:
		if c.Database == s.Database {
			return nil
		}
	case p.hasRival():
		stopped.Cause = TwoDatabases
	case c.Batch < s.Batch, c.Token == s.Token:
		stopped.Cause = StorageBehind
	case c.Batch > s.Batch && c.Database == s.Database:
		stopped.Cause = OutboxBehind
	}
	return stopped
}
