//go:build postgres

package pgmeta

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/metatest"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// pair is a primary with a synchronous standby. It implements metatest.Standby.
type pair struct {
	t                *testing.T
	db               *postgres.DB
	store            *Store
	primary, standby *servers.PostgresServer
}

func newReplicated(t *testing.T) (meta.Store, metatest.Standby) {
	t.Helper()
	p := &pair{t: t, primary: servers.Postgres(t)}
	p.standby = p.primary.Standby(t, true)
	p.db = openDB(t, servers.FailoverURL(p.primary, p.standby))
	p.store = newStore(t, p.db)
	return p.store, p
}

func (p *pair) Disconnect(write func()) {
	p.standby.Stop()
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		write()
	}()
	wait.For(p.t, "the commit to wait for the standby", p.primary.TerminateWaitingCommits)
	<-returned
}

func (p *pair) Reconnect() {
	p.standby.Start()
	p.awaitWrites()
}

func (p *pair) FailOver() meta.Store {
	p.primary.Crash()
	p.standby.Start()
	p.standby.Promote()
	p.awaitWrites()
	p.store = newStore(p.t, p.db)
	return p.store
}

func (p *pair) awaitWrites() {
	wait.For(p.t, "the store to accept writes", func() bool { return p.db.Bind().AwaitReplication(p.t.Context()) == nil })
}
