//go:build postgres

package pgoutbox

import (
	"context"
	"math"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// eachVersion runs a test on an empty outbox of the current version, and on one of version 1.
func eachVersion(t *testing.T, test func(*fixture)) {
	t.Run("current", func(t *testing.T) { test(installed(t)) })
	t.Run("version 1", func(t *testing.T) {
		f := connect(t, servers.Database(t))
		f.exec(string(must(os.ReadFile("testdata/77cf7a7.sql"))))
		f.exec(`TRUNCATE spillway.outbox, spillway.outbox_rejected, spillway.outbox_state; ALTER SEQUENCE spillway.outbox_id RESTART`)
		test(f)
	})
}

// rejectAll rejects the rows of the next batch.
func (f *fixture) rejectAll() {
	f.t.Helper()
	batch := f.take()
	var rejected []outboxdb.Rejection
	for _, row := range batch.Rows {
		rejected = append(rejected, outboxdb.Rejection{ID: row.ID, Code: "invalid"})
	}
	f.want("finish", f.Finish(f.ctx, batch.Token, nil, rejected, nil), nil)
}

func TestPollSeesEverythingThatTakeWould(t *testing.T) {
	eachVersion(t, func(f *fixture) {
		poll := func(skip ...string) outboxdb.Activity { return must(f.Poll(f.ctx, must(f.State(f.ctx)).Token, skip)) }
		f.want("empty", poll().Ready, false)
		f.want("outdated token", must(f.Poll(f.ctx, "outdated", nil)).Ready, true)
		open := connect(f.t, f.url)
		open.exec(`BEGIN; SELECT spillway.enqueue('t', '') FROM generate_series(1, 9)`)
		f.want("uncommitted rows", poll(), outboxdb.Activity{LastID: 9})
		open.exec(`COMMIT`)
		f.want("waiting rows", []bool{poll().Ready, poll("t").Ready}, "[true false]")
		f.take()
		f.want("pending batch", poll("t").Ready, true)
		f.rejectAll()
		f.want("rejected rows", poll().Ready, false)
		must(f.Retry(f.ctx, Filter{}))
		f.want("retried rows", []bool{poll().Ready, poll("t").Ready}, "[true false]")
		f.drain()
		f.drain()
		f.exec(`ALTER SEQUENCE spillway.outbox_id RESTART; SELECT spillway.enqueue('t', '')`)
		wait.For(f.t, "a poll to find a row below its start", func() bool { return poll().Ready })
	})
}

// statementCounter counts single statements and those of pipelines.
type statementCounter struct{ atomic.Int64 }

func (c *statementCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	c.Add(1)
	return ctx
}

func (c *statementCounter) TraceBatchStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	c.Add(int64(data.Batch.Len()))
	return ctx
}

func (*statementCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData)     {}
func (*statementCounter) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
func (*statementCounter) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData)     {}

func TestEachCallOfAnIdleServerIsOneStatement(t *testing.T) {
	f, counter := installed(t), new(statementCounter)
	config := f.pool.Config()
	config.ConnConfig.Tracer = counter
	f.Close()
	f.pool = must(pgxpool.NewWithConfig(f.ctx, config))
	token := must(f.State(f.ctx)).Token
	must(f.Poll(f.ctx, token, nil))
	must(f.Stats(f.ctx))
	must(f.RejectedTopics(f.ctx))
	f.want("heartbeat", f.Heartbeat(f.ctx, token), nil)
	f.want("statements", counter.Load(), 5)

	idle := pgxpool.ShouldPingParams{Conn: connect(t, f.url).conn, IdleDuration: time.Minute}
	f.want("ping of an open connection", config.ShouldPing(f.ctx, idle), false)
	f.exec(`SELECT pg_terminate_backend($1)`, idle.Conn.PgConn().PID())
	wait.For(t, "a ping of a closed connection", func() bool { return config.ShouldPing(f.ctx, idle) })
}

func TestRetryTopicMarksItsRowsInPages(t *testing.T) {
	eachVersion(t, func(f *fixture) {
		f.exec(`SELECT spillway.enqueue('other', '')`)
		f.exec(`SELECT spillway.enqueue('t', '') FROM generate_series(0, $1)`, outboxdb.MaxBatchRows)
		f.rejectAll()
		f.rejectAll()
		f.want("topics", len(must(f.RejectedTopics(f.ctx))), 2)
		lastID, more, err := f.RetryTopic(f.ctx, "t", math.MinInt64)
		f.want("first page", []any{more, err, len(f.drain())}, []any{true, nil, outboxdb.MaxBatchRows})
		_, more, err = f.RetryTopic(f.ctx, "t", lastID)
		f.want("second page", []any{more, err, len(f.drain())}, []any{false, nil, 1})
		f.want("topics", must(f.RejectedTopics(f.ctx)), "[other]")
	})
}

func TestRetryDeliveriesMarksARangeAndTheRowsThatItHolds(t *testing.T) {
	day := func(n int) time.Time { return time.Date(2020, 1, n, 0, 0, 0, 0, time.UTC) }
	eachVersion(t, func(f *fixture) {
		f.exec(`SELECT spillway.enqueue('other', '', deliver_at => $1)`, day(2))
		for n := 1; n <= 5; n++ {
			f.exec(`SELECT spillway.enqueue('t', $1::text, key => $1::text, deliver_at => $2)`, day(n).Format("2"), day(n))
		}
		f.rejectAll()
		f.exec(`SELECT spillway.enqueue('t', 'held', key => '2')`)
		f.want("bodies", f.drain(), "[]")
		f.want("next", must(f.RetryDeliveries(f.ctx, "t", day(2), day(3))).UTC(), day(4))
		f.want("bodies", f.drain(), "[2 3 held]")
		f.want("next of an empty range", must(f.RetryDeliveries(f.ctx, "t", day(6), day(7))).IsZero(), true)
		f.want("bodies", f.drain(), "[]")
	})
}

func TestContinueNeedsTheTokenAndNoHeartbeat(t *testing.T) {
	eachVersion(t, func(f *fixture) {
		f.exec(`SELECT spillway.enqueue('t', 'a')`)
		token := f.take().Token
		f.want("outdated token", f.Continue(f.ctx, "outdated", 1), nil)
		f.want("heartbeat", f.Heartbeat(f.ctx, token), nil)
		f.want("active outbox", f.Continue(f.ctx, token, 2), nil)
		f.want("repeats", must(f.State(f.ctx)).Repeats, outboxdb.Repeats{})
		f.exec(`UPDATE spillway.outbox_state SET active_until = now()`)
		f.want("continue", f.Continue(f.ctx, token, 3), nil)
		s := must(f.State(f.ctx))
		f.want("state", []any{s.Batch, s.Token == s.ID, s.Pending, s.Repeats.Rows, time.Since(s.Repeats.At).Abs() < time.Minute}, "[0 true false 3 true]")
		f.want("bodies", f.drain(), "[a]")
	})
}

func TestRejectedRowsSurviveARestartOfTheSequence(t *testing.T) {
	for name, rows := range map[string]string{
		"the sequence is behind":     `SELECT spillway.enqueue('t', 'new', 'k')`,
		"the sequence has caught up": `SELECT spillway.enqueue('t', 'new', 'k'), nextval('spillway.outbox_id')`,
		"a retried row collides": `SELECT spillway.enqueue('t', 'new', 'k'), nextval('spillway.outbox_id');
			UPDATE spillway.outbox_rejected SET retry = true`,
	} {
		t.Run(name, func(t *testing.T) {
			f := installed(t)
			f.exec(`SELECT spillway.enqueue('t', 'first', 'k'), spillway.enqueue('t', 'second', 'k')`)
			f.rejectAll()
			f.exec(`ALTER SEQUENCE spillway.outbox_id RESTART`)
			f.exec(rows)
			bodies := f.drain()
			must(f.Retry(f.ctx, Filter{}))
			f.want("bodies", append(bodies, f.drain()...), "[first second new]")
			f.want("stats", must(f.Stats(f.ctx)), outboxdb.Stats{})
		})
	}
}

func TestRowsWithTheSameIDCanBothBeRejected(t *testing.T) {
	eachVersion(t, func(f *fixture) {
		for range 3 {
			f.exec(`ALTER SEQUENCE spillway.outbox_id RESTART; SELECT spillway.enqueue('t', 'a')`)
			f.rejectAll()
		}
		f.want("listed", len(must(f.ListRejected(f.ctx, Filter{}, math.MinInt64, 10))), 3)
		must(f.Retry(f.ctx, Filter{}))
		f.want("bodies", append(f.drain(), f.drain()...), "[a a a]")
	})
}
