//go:build postgres

package pgoutbox

import (
	"context"
	"net/url"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func newSystem(t *testing.T) *testsys.System {
	s := testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{})
	s.CreateTopic("t", topics.Config{})
	return s
}

func (f *fixture) newDrain(s *testsys.System) *outbox.Drain {
	return outbox.New(outbox.Deps{Meta: s.Records, Catalog: s.Catalog, Produce: s.Produce, Named: s.Named, IDs: s.IDs, Clock: s.Now}, f.DB, "")
}

// runUntil drains the outbox until its status satisfies done.
func (f *fixture) runUntil(s *testsys.System, done func(outbox.Status) bool) (status outbox.Status) {
	d := f.newDrain(s)
	ctx, cancel := context.WithCancel(f.ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { d.Run(ctx) })
	wait.For(f.t, "the status", func() bool { return done(must(d.Status(ctx))) })
	return must(d.Status(ctx))
}

func empty(s outbox.Status) bool { return s.Backlog == 0 }

func TestOutboxDrainsThroughPgBouncer(t *testing.T) {
	s, f := newSystem(t), connect(t, servers.PgBouncer(t, servers.Database(t)))
	must(f.Install(f.ctx, Grants{}))
	f.exec(`SELECT spillway.enqueue(topic, 'body', (n % 7)::text) FROM generate_series(1, 5000) n, unnest(ARRAY['t', 'later']) topic`)
	status := f.runUntil(s, empty)
	f.want("sent and rejected", []int64{status.Sent, status.Rejected}, "[5000 5000]")
	s.CreateTopic("later", topics.Config{})
	f.runUntil(s, func(s outbox.Status) bool { return s.Sent == 5000 && s.Backlog+s.Rejected == 0 })
}

func TestCopiedOutboxStopsUntilItIsResumed(t *testing.T) {
	s, f := newSystem(t), installed(t)
	f.exec(`SELECT spillway.enqueue('t', 'a')`)
	f.runUntil(s, empty)
	f.exec(`SELECT spillway.enqueue('t', 'b')`)
	f.Close()
	address := must(url.Parse(f.url))
	f.exec(`CREATE DATABASE "` + address.Path[1:] + `_copy" TEMPLATE "` + address.Path[1:] + `"`)
	address.Path += "_copy"
	copied := connect(t, address.String())
	copied.exec(`UPDATE spillway.outbox_state SET active_until = now()`) // the copied heartbeat expires
	status := copied.runUntil(s, func(s outbox.Status) bool { return s.LastError != "" })
	f.want("cause and backlog", []any{status.Stopped.Cause, status.Backlog}, "[copied 1]")
	f.want("resumed", must(copied.Resume(f.ctx)), true)
	f.want("sent by the copy", copied.runUntil(s, empty).Sent, 1)
	f.want("sent by the original", connect(t, f.url).runUntil(s, empty).Sent, 1)
}

func TestPlansForSmallTablesStayLinearWithABacklog(t *testing.T) {
	s, f := newSystem(t), installed(t)
	for _, rows := range []int{2, 2, 5000} {
		f.exec(`VACUUM ANALYZE spillway.outbox, spillway.outbox_rejected`)
		f.exec(`SELECT spillway.enqueue('missing', '', (n / 3)::text) FROM generate_series(1, $1) n`, rows)
		ctx, cancel := context.WithCancel(f.ctx)
		var running sync.WaitGroup
		running.Go(func() { f.newDrain(s).Run(ctx) })
		drained := wait.Until(func() bool { return f.value(`SELECT EXISTS (SELECT FROM spillway.outbox)`) == false }) // Stats would read rows
		cancel()
		running.Wait()
		f.want("drained", drained, true)
	}
	f.Close() // a session reports its statistics when it ends
	const ofTables = ` FROM pg_stat_user_tables WHERE schemaname = 'spillway'`
	wait.For(t, "the statistics", func() bool { return f.value(`SELECT sum(n_tup_del) = 5004`+ofTables) == true })
	if read := f.value(`SELECT sum(seq_tup_read + idx_tup_fetch)::bigint` + ofTables).(int64); read > 20*5000 {
		t.Errorf("PostgreSQL read %d rows to reject 5,000", read)
	}
}
