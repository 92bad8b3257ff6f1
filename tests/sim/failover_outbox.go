package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

const ruleOutbox = "outbox"

// outboxTable is an outbox in an application's database, which does not fail over. The queue model checks that no row is
// appended twice, and outboxNet that none is deleted before its message is durable.
type outboxTable struct {
	state       outboxdb.State
	rows, batch []outboxdb.Row
	activeUntil time.Time
	// lastID numbers both rows and tokens.
	lastID int64
}

func (t *outboxTable) newToken() string {
	t.lastID++
	return fmt.Sprintf("%016d", t.lastID)
}

// resume gives the outbox a new identity, as an operator does after it has stopped.
func (t *outboxTable) resume() {
	id := t.newToken()
	t.state = outboxdb.State{ID: id, Token: id}
}

func (f *failovers) enqueueAndDrain() bool {
	t := &f.outbox
	for range 1 + f.w.rng.IntN(3) {
		t.lastID++
		uid := fmt.Sprintf("row%d.0", t.lastID)
		t.rows = append(t.rows, outboxdb.Row{ID: t.lastID, Topic: f.source.name, Key: string(f.drawKey()), Body: []byte(uid + "|")})
		f.w.model.sent[uid] = &sentMessage{uid: uid, states: make(map[queue.TopicID]*messageState)}
	}
	f.drainOutbox()
	return true
}

// drainOutbox runs the drain of an instance, unless it is running. The op ends when the outbox is empty or after a few calls.
func (f *failovers) drainOutbox() {
	inst := f.instance()
	n := f.drains[inst]
	if n == nil { // a drain must last, to see that the lease of a dead process does not change
		s := inst.system
		store, ids, clock, _ := s.Shared()
		n = &outboxNet{outboxTable: &f.outbox, w: f.w, inst: inst}
		n.drain = outbox.New(outbox.Deps{Meta: store, Catalog: s.Catalog, Produce: s.Produce, Named: s.Named, IDs: ids, Clock: clock}, n, "")
		f.drains[inst] = n
	}
	if n.stop != nil {
		return
	}
	n.callsLeft = 8
	f.w.begin(inst, "drain-outbox", func(ctx context.Context) error {
		ctx, n.stop = context.WithCancel(ctx)
		n.drain.Run(ctx)
		return nil
	}, func(*op) { n.stop = nil })
}

func (f *failovers) emptyOutbox() {
	for range 10 {
		if len(f.outbox.rows) == 0 || f.w.result.Finding != nil {
			return
		}
		f.drainOutbox()
		f.w.runUntilIdle()
		time.Sleep(outboxdb.HeartbeatTTL)
	}
	f.w.violation(ruleOutbox, "%d rows are not sent after faults have stopped", len(f.outbox.rows))
}

// outboxNet is the connection of one drain to the outbox.
type outboxNet struct {
	*outboxTable
	w         *world
	inst      *instance
	drain     *outbox.Drain
	callsLeft int
	// stop is nil unless the drain is running.
	stop func()
}

// callOutbox sends a request to the application's database. do runs in the scheduler.
func callOutbox[T any](ctx context.Context, n *outboxNet, name string, do func() (T, error)) (T, error) {
	n.callsLeft--
	if n.callsLeft < 0 {
		n.stop()
	}
	r := &request{inst: n.inst, name: name, key: "outbox", write: true, external: true, kinds: singleKind(storetimes.Read)}
	return send(ctx, n.w.net, r, func(bool) (T, error) { return do() })
}

// update sends a change that applies only if token is that of the newest batch.
func (n *outboxNet) update(ctx context.Context, name, token string, change func()) error {
	_, err := callOutbox(ctx, n, name, func() (struct{}, error) {
		if token == n.state.Token {
			change()
		}
		return struct{}{}, nil
	})
	return err
}

// State implements outboxdb.Source.
func (n *outboxNet) State(ctx context.Context) (outboxdb.State, error) {
	return callOutbox(ctx, n, "read state", func() (outboxdb.State, error) {
		state := n.state
		state.Active = time.Now().Before(n.activeUntil)
		return state, nil
	})
}

// Inspect implements outboxdb.Source.
func (n *outboxNet) Inspect(ctx context.Context) (outboxdb.State, outboxdb.Stats, error) {
	state, err := n.State(ctx)
	return state, outboxdb.Stats{}, err
}

// Poll implements outboxdb.Source. It leaves the decision to Take, which ends the op when the outbox is empty.
func (n *outboxNet) Poll(context.Context, string, []string) (outboxdb.Activity, error) {
	return outboxdb.Activity{Ready: true}, nil
}

// RejectedTopics implements outboxdb.Source. All rows are valid.
func (n *outboxNet) RejectedTopics(context.Context) ([]string, error) { return nil, nil }

// RetryTopic implements outboxdb.Source.
func (n *outboxNet) RetryTopic(context.Context, string, int64) (lastID int64, more bool, _ error) {
	return 0, false, nil
}

// RetryDeliveries implements outboxdb.Source.
func (n *outboxNet) RetryDeliveries(context.Context, string, time.Time, time.Time) (next time.Time, _ error) {
	return time.Time{}, nil
}

// Cancels implements outboxdb.Source. All rows are enqueued messages.
func (n *outboxNet) Cancels(context.Context, []string, string) (_ []outboxdb.Row, more bool, _ error) {
	return nil, false, nil
}

// PendingChanges implements outboxdb.Source.
func (n *outboxNet) PendingChanges(context.Context, int64) (map[string]int64, error) {
	return map[string]int64{}, nil
}

// Number implements outboxdb.Source.
func (n *outboxNet) Number(ctx context.Context, token string, _ []int64) (string, error) {
	return token, n.update(ctx, "number batch", token, func() { n.w.violation(ruleOutbox, "rows pass others, although none is a cancel") })
}

// Continue implements outboxdb.Source.
func (n *outboxNet) Continue(ctx context.Context, token string, _ int64) error {
	return n.update(ctx, "continue", token, func() { n.w.violation(ruleOutbox, "the outbox continues, although repeats are not allowed") })
}

// Heartbeat implements outboxdb.Source.
func (n *outboxNet) Heartbeat(ctx context.Context, token string) error {
	return n.update(ctx, "heartbeat", token, func() { n.activeUntil = time.Now().Add(outboxdb.HeartbeatTTL) })
}

// Take implements outboxdb.Source.
func (n *outboxNet) Take(ctx context.Context, token string, skip []string, _ int) (*outboxdb.Batch, error) {
	batch, err := callOutbox(ctx, n, "take batch", func() (batch *outboxdb.Batch, _ error) {
		s := &n.state
		if token != s.Token {
			return nil, outboxdb.ErrStale
		}
		if !s.Pending && len(n.rows) > 0 && len(skip) == 0 { // all rows have the same topic
			n.batch = slices.Clone(n.rows)
			for i := range n.batch {
				n.batch[i].Position = i
			}
			*s = outboxdb.State{ID: s.ID, Batch: s.Batch + 1, PreviousToken: s.Token, Token: n.newToken(), Pending: true}
		}
		if s.Pending {
			batch = &outboxdb.Batch{Number: s.Batch, Token: s.Token, Rows: n.batch}
		}
		return batch, nil
	})
	if batch == nil && err == nil {
		n.stop()
	}
	return batch, err
}

// Finish implements outboxdb.Source.
func (n *outboxNet) Finish(ctx context.Context, token string, sent []int64, rejected []outboxdb.Rejection, scopes map[int64]outboxdb.NameScope) error {
	return n.update(ctx, "finish batch", token, func() {
		if !n.state.Pending {
			return
		}
		if len(rejected) > 0 {
			n.w.violation(ruleOutbox, "a valid row is rejected: %+v", rejected[0])
		}
		isSent := func(row outboxdb.Row) bool { return slices.Contains(sent, row.ID) }
		n.w.withReplica(n.w.database.promisedTo(n.inst), func() {
			for _, row := range n.batch {
				if uid, _ := uidOf(row.Body); isSent(row) && !n.w.model.everStored(uid) {
					n.w.violation(ruleOutbox, "%s is deleted, but its message is not durable", uid)
				}
			}
		})
		n.state.Pending = false
		n.rows = slices.DeleteFunc(n.rows, isSent)
		if !n.w.healed.Load() {
			n.w.count("outbox batches")
		}
	})
}

// SetStopped implements outboxdb.Source. An operator resumes the outbox at once, unless the report comes from an old
// primary. The next heartbeat withdraws such a report.
func (n *outboxNet) SetStopped(ctx context.Context, token, _ string) error {
	return n.update(ctx, "stop", token, func() {
		switch d := n.w.database; {
		case n.inst.server != d.primary || time.Now().Before(n.activeUntil):
		case d.synchronous:
			n.w.violation(ruleOutbox, "the outbox stops, although the standby is synchronous")
		default:
			n.w.count("outboxes stopped by a loss")
			d.stopFormerPrimaries() // they may have the waiting rows, which a resumed outbox sends again
			n.resume()
		}
	})
}
