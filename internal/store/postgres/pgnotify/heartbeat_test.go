//go:build postgres

package pgnotify_test

import (
	"testing"

	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func (p *peer) expectReliable(when string, want bool) {
	p.t.Helper()
	if got := wait.Receive(p.t, "a gap "+when, p.reliability); got != want {
		p.t.Fatalf("reliable is %v %s, want %v", got, when, want)
	}
}

// A process behind a pooler holds no listener's lock, so only its heartbeats show that it exists.
func TestListenerNoticesASenderThatStops(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	listener := listening(t, database)
	listener.expectReliable("at the start", true)
	sender := newPeer(t, servers.PgBouncer(t, database))
	sender.run()
	listener.expectReliable("after the sender has appeared", true)
	sender.Publish(messages("t"))
	listener.expect(messages("t"))
	sender.stop()
	listener.expectReliable("after the sender has stopped", true)
}

func TestRelayIsUnreliableBesideAListenerWithoutHeartbeats(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	p, earlier := listening(t, database), connect(t, database)
	p.expectReliable("at the start", true)
	exec(t, earlier, `SELECT pg_advisory_lock_shared(1936746860, 1818850164)`) // as a listener of an earlier version does
	p.expectReliable("beside an earlier version", false)
	p.expectLog("sends no heartbeats")
	exec(t, earlier, `SELECT pg_advisory_unlock_all()`)
	p.expectReliable("after the upgrade", true)
	p.expectLog("heartbeats again")
	exec(t, earlier, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()`)
	p.expectReliable("without a connection", false)
	p.expectReliable("after reconnecting", true)
}

// The listening connection still responds to queries, so only the missing heartbeats show the fault.
func TestRelayIsUnreliableWhileItsOwnHeartbeatsAreLost(t *testing.T) {
	t.Parallel()
	link := newBalancer(t, servers.Database(t))
	p := listening(t, link.url)
	p.expectReliable("at the start", true)
	link.dropsNotifications.Store(true)
	p.expectReliable("without notifications", false)
	p.expectReliable("when it gives up the connection", false)
	p.expect(gap)
	link.dropsNotifications.Store(false)
	p.expectReliable("with notifications", true)
}

func TestLoneRelayStaysReliable(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	p, raw := listening(t, database), connect(t, database)
	p.expectReliable("at the start", true)
	exec(t, raw, `LISTEN spillway`)
	for range 3 { // these heartbeats take longer than the silence that a relay tolerates
		nextPayload(t, raw)
	}
	if len(p.reliability)+len(p.received) > 0 {
		t.Error("an idle relay has woken the polls")
	}
}
