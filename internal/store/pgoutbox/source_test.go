//go:build postgres

package pgoutbox

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestLateOutboxCallsChangeNothing(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.enqueue('t', 'a')`)
	first := f.take()
	f.exec(`SELECT spillway.enqueue('t', 'b')`)
	f.want("pending batch", f.take(), first)
	f.want("finish", f.Finish(f.ctx, first.Token, nil, nil, nil), nil)
	f.finish(first)
	f.take()
	f.finish(first)
	_, err := f.Take(f.ctx, first.Token, nil, 1)
	f.want("error", err, outboxdb.ErrStale)
	f.want("stop", f.SetStopped(f.ctx, first.Token, "late"), nil)
	f.want("resumed", must(f.Resume(f.ctx)), false)
	f.want("bodies", f.drain(), "[a b]")
}

func TestHeartbeatClearsAndPreventsAStop(t *testing.T) {
	f := installed(t)
	token := must(f.State(f.ctx)).Token
	f.want("late heartbeat", f.Heartbeat(f.ctx, "outdated"), nil)
	f.want("active", must(f.State(f.ctx)).Active, false)
	f.want("stop", f.SetStopped(f.ctx, token, "before"), nil)
	f.want("heartbeat", f.Heartbeat(f.ctx, token), nil)
	f.want("stop", f.SetStopped(f.ctx, token, "after"), nil)
	f.want("resumed", must(f.Resume(f.ctx)), false)
}

func TestNumberingIsDurableAndIdlePollsWriteNothing(t *testing.T) {
	server := servers.Postgres(t, "synchronous_commit=off", "wal_writer_delay=10s", "autovacuum=off", "default_transaction_isolation=serializable")
	f := connect(t, server.URL())
	must(f.Install(f.ctx, Grants{}))
	const snapshot = `SELECT pg_current_snapshot()::text`
	before := f.value(snapshot)
	f.drain()
	must(f.Stats(f.ctx))
	f.want("transaction IDs", f.value(snapshot), before)

	f.exec(`SELECT spillway.enqueue('t', 'a')`)
	batch := f.take()
	server.Crash()
	server.Start()
	f.want("batch after the crash", connect(t, f.url).take(), batch)
}

func TestScanStartPassesDeadRowsButNoOpenTransaction(t *testing.T) {
	f := installed(t)
	connect(t, f.url).exec(`BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_current_xact_id()`)
	f.exec(`SELECT spillway.enqueue('skipped', 'first'); SELECT spillway.enqueue('t', '') FROM generate_series(2, 100)`)
	f.want("rows", len(f.drain("skipped")), 99)
	f.drain("skipped")
	f.want("start", f.start.bounds["skipped"].minID, 100)
	withoutRefresh := func() []string { return f.finish(must(f.Take(f.ctx, f.start.token, nil, 100))) }
	f.want("bodies", withoutRefresh(), "[first]")

	slow := connect(t, f.url)
	slow.exec(`BEGIN; SELECT spillway.enqueue('t', 'slow')`)
	for range 4 {
		f.exec(`SELECT spillway.enqueue('t', 'fast')`)
		f.want("bodies", f.drain(), "[fast]")
	}
	slow.exec(`COMMIT; SELECT spillway.enqueue('t', 'next')`)
	f.want("bodies", withoutRefresh(), "[slow next]")
}

func TestBatchesAndCountsAreBounded(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.enqueue('t', repeat('x', mib << 20)) FROM unnest(ARRAY[8, 3, 3]) mib`)
	f.exec(`SELECT count(spillway.enqueue('t', '')) FROM generate_series(1, $1)`, maxCounted)
	f.want("estimated", must(f.Stats(f.ctx)).Estimated, true)
	f.want("rows", []int{len(f.drain()), len(f.drain()), len(f.drain())}, []int{1, 2, outboxdb.MaxBatchRows})
	stats := must(f.Stats(f.ctx))
	f.want("stats", []any{stats.Backlog, stats.Estimated, stats.OldestAge > 0}, []any{maxCounted - outboxdb.MaxBatchRows, false, true})
}

func TestRejectedRowHoldsItsKey(t *testing.T) {
	first := Filter{IDs: []int64{1}}
	for name, c := range map[string]struct {
		resolve func(*fixture)
		want    string
	}{
		"retry":            {func(f *fixture) { f.want("count", must(f.Retry(f.ctx, first)), 1) }, "[1 2 3]"},
		"retry all":        {func(f *fixture) { f.want("count", must(f.Retry(f.ctx, Filter{})), 2) }, "[1 2 3]"},
		"retry a held row": {func(f *fixture) { must(f.Retry(f.ctx, Filter{IDs: []int64{2}})) }, "[]"},
		"discard":          {func(f *fixture) { must(f.Discard(f.ctx, first)) }, "[2 3]"},
		"discard topic":    {func(f *fixture) { must(f.Discard(f.ctx, Filter{Topic: "t"})) }, "[3]"},
		"another topic":    {func(f *fixture) { must(f.Discard(f.ctx, Filter{Topic: "u"})) }, "[]"},
		"delete by hand":   {func(f *fixture) { f.exec(`DELETE FROM spillway.outbox_rejected WHERE id = 1`) }, "[2 3]"},
	} {
		t.Run(name, func(t *testing.T) {
			f := installed(t)
			f.exec(`SELECT spillway.enqueue('t', '1', 'k')`)
			f.want("finish", f.Finish(f.ctx, f.take().Token, nil, []outboxdb.Rejection{{ID: 1, Code: "invalid", Reason: "why"}}, nil), nil)
			f.exec(`SELECT spillway.enqueue('t', '2', 'k'), spillway.enqueue('t', 'key', 'l'), spillway.enqueue('u', 'topic', 'k')`)
			f.want("bodies", f.drain(), "[key topic]")
			f.want("stats", must(f.Stats(f.ctx)), outboxdb.Stats{Rejected: 2, RejectedTopic: "t", RejectedReason: "why"})
			f.want("second row", must(f.ListRejected(f.ctx, Filter{}, 1, 10))[0].Code, outboxdb.CodeHeld)

			f.exec(`SELECT spillway.enqueue('t', '3', 'k')`)
			pending := f.take()
			c.resolve(f)
			f.want("pending batch", f.finish(pending), "[]")
			f.want("bodies", f.drain(), c.want)
			f.want("idle", f.take() == nil, true)
		})
	}
}
