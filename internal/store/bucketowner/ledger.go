package bucketowner

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxCommitted bounds the committed tokens that a ledger remembers.
const maxCommitted = 8

// ledger is the gate's record in the metadata store. It has the tokens that the store knows.
type ledger struct {
	// New is the name of the store if its first claim has found it new. It is removed once the store is chosen.
	New string `json:"new,omitempty"`
	// Current is the last token of this store that it has seen in the bucket, and Choice is that token's.
	Current string `json:"current,omitempty"`
	Choice  string `json:"choice,omitempty"`
	// Committed has the last tokens that were committed. The newest is published next. A process that has read an earlier one
	// may still publish that.
	Committed []string `json:"committed,omitempty"`
	// CommittedAt and CommittedBy are the time and the store's identity when the newest was committed.
	CommittedAt queue.Millis `json:"committed_at,omitempty"`
	CommittedBy Identity     `json:"committed_by,omitzero"`
	// Resumed is the name of the store if an operator has let it deliver although it is a copy. It is removed once the store is chosen.
	Resumed string `json:"resumed,omitempty"`
	// Status is what the store had at CheckedAt, under the identity CheckedBy.
	Status    Status       `json:"status,omitzero"`
	CheckedAt queue.Millis `json:"checked_at,omitempty"`
	CheckedBy Identity     `json:"checked_by,omitzero"`

	// cond holds while the record is as it was read.
	cond meta.Condition
}

// readLedger returns an empty ledger if there is none, or if it is damaged. Such a store knows no token.
func readLedger(ctx context.Context, store meta.Store) (*ledger, error) {
	stored, version, err := meta.Fetch[*record.Progress](ctx, store, record.DeletionGateKey())
	if _, damaged := meta.AsDamaged(err); damaged {
		return &ledger{}, nil
	}
	if queue.Is(err, queue.KindNotFound) {
		return &ledger{cond: meta.Absent()}, nil
	}
	if err != nil {
		return nil, err
	}
	l := &ledger{}
	if json.Unmarshal([]byte(stored.DeletionGate()), l) != nil {
		l = &ledger{}
	}
	if l.Status.State == "unprotected" { // stored by versions that deleted without a token
		l.Status = Status{}
	}
	l.cond = meta.At(version)
	return l, nil
}

func (l *ledger) knows(id string) bool {
	return id != "" && (id == l.Current || slices.Contains(l.Committed, id))
}

// next returns the token to publish next, or "" if there is none.
func (l *ledger) next() string {
	if len(l.Committed) == 0 {
		return ""
	}
	return l.Committed[len(l.Committed)-1]
}

// addToken adds a new token to the ledger and returns it. It must be saved before the token is published.
func (g *Gate) addToken(l *ledger) string {
	l.Committed = appendBounded(l.Committed, g.stores.IDs.ID(), maxCommitted)
	l.CommittedAt, l.CommittedBy = g.stores.Clock.Millis(), g.stores.Identity
	return l.next()
}

// save stores the ledger unless another process has changed it.
func (g *Gate) save(ctx context.Context, l *ledger) error {
	data, err := json.Marshal(l)
	if err != nil {
		return err
	}
	put := meta.Put{Record: record.DeletionGateRecord(string(data)), If: l.cond, Version: meta.NewVersion(g.stores.IDs)}
	if _, err := g.stores.Meta.Apply(ctx, put); err != nil {
		return err
	}
	l.cond = meta.At(put.Version)
	return nil
}

// appendBounded returns a new list with at most limit IDs, without the oldest.
func appendBounded(ids []string, id string, limit int) []string {
	return slices.Concat(ids[max(len(ids)+1-limit, 0):], []string{id})
}
