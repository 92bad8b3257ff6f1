package outbox

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

const (
	// retiredPrefix begins the token of a checkpoint that no database may use any more. The rest is the token of the database
	// that has continued under a new ID.
	retiredPrefix = "retired:"
	// rivalTime is how long another process must keep the lease to show that it drains, and has not just died.
	rivalTime = 3 * leaseTTL

	twoDatabasesText = "another database with the same outbox has been drained into this storage, so this one is a copy, " +
		"or both took writes after a failover"
)

var errRival = errors.New("another process drains another database with the same outbox")

// rival records since when another process has held the lease, while this one's database was behind and had this token.
type rival struct {
	token string
	since time.Time
}

// continueWithRepeats resumes an outbox whose database has lost writes. The new ID has no checkpoint, so every waiting row is
// sent and none is skipped. It returns outboxdb.ErrStale after it has succeeded, because the position has changed, and errRival
// if the database that is ahead is still being drained.
func (d *Drain) continueWithRepeats(ctx context.Context, p *position) error {
	if d.rival.token != p.state.Token {
		d.rival = rival{token: p.state.Token, since: d.deps.Clock()}
	}
	err := d.acquire(ctx, p)
	if errors.Is(err, errNoLease) {
		if d.deps.Clock().Sub(d.rival.since) > rivalTime {
			return errRival
		}
		return err
	}
	d.rival = rival{}
	if err != nil {
		return err
	}
	// The former primary may come back with rows that are sent from here. It must find that its checkpoint no longer matches.
	retired := p.checkpoint
	retired.Token, retired.Sent, retired.Closed = retiredPrefix+p.state.Token, nil, true
	if err := meta.Commit(ctx, d.deps.Meta, meta.Put{Record: &retired, If: p.unchanged, Version: meta.NewVersion(d.deps.IDs)}); err != nil {
		return err
	}
	_, stats, err := d.source.Inspect(ctx)
	if err != nil {
		return err
	}
	rows := stats.Backlog + stats.Rejected
	d.warn("the application's database has lost writes, as in a failover; the outbox continues, and may repeat messages",
		"rows", rows, "outbox_batch", p.state.Batch, "checkpoint_batch", p.checkpoint.Batch)
	if err := d.source.Continue(ctx, p.state.Token, rows); err != nil {
		return err
	}
	return outboxdb.ErrStale
}

// hasRival reports whether another database has retired the checkpoint, or was found to be drained beside this one. Only an
// operator ends such a stop, even if the other database's server is gone.
func (p *position) hasRival() bool {
	successor, retired := strings.CutPrefix(p.checkpoint.Token, retiredPrefix)
	return retired && successor != p.state.Token || strings.Contains(p.state.Stopped, twoDatabasesText)
}
