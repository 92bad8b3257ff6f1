//go:build postgres

package pgnotify_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/store/postgres/pgnotify"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestMain(m *testing.M) { servers.Main(m) }

var gap = notify.Hint{Kind: notify.KindGap}

func messages(topic string) notify.Hint {
	return notify.Hint{Kind: notify.KindMessages, Subject: topic}
}

// peer is the relay of one process.
type peer struct {
	*pgnotify.Relay
	t        *testing.T
	db       *postgres.DB
	received chan notify.Hint
	// reliability receives KindReliable as true and KindUnreliable as false.
	reliability chan bool
	stop        context.CancelFunc
	log         logLines
	ended       chan struct{}
}

type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func (p *peer) expectLog(want string) {
	p.t.Helper()
	if line := wait.Receive(p.t, "a log line", p.log); !strings.Contains(line, want) {
		p.t.Fatalf("logged %q, want %q", line, want)
	}
}

func newPeer(t *testing.T, databaseURL string) *peer {
	t.Helper()
	db, err := postgres.Connect(t.Context(), databaseURL, postgres.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	p := &peer{t: t, db: db, received: make(chan notify.Hint, 100_000), log: make(logLines, 100), ended: make(chan struct{})}
	p.reliability = make(chan bool, 1000)
	p.Relay = pgnotify.New(db, slog.New(slog.NewTextHandler(p.log, nil)))
	return p
}

func (p *peer) run() {
	ctx, stop := context.WithCancel(p.t.Context())
	p.stop = stop
	go func() {
		defer close(p.ended)
		p.Run(ctx, func(h notify.Hint) {
			if h.Kind == notify.KindReliable || h.Kind == notify.KindUnreliable {
				p.reliability <- h.Kind == notify.KindReliable
			} else {
				p.received <- h
			}
		})
	}()
	p.t.Cleanup(func() { <-p.ended })
}

// listening returns a peer that has subscribed.
func listening(t *testing.T, databaseURL string) *peer {
	t.Helper()
	p := newPeer(t, databaseURL)
	p.run()
	p.expect(gap)
	return p
}

func (p *peer) expect(want notify.Hint) {
	p.t.Helper()
	if got := wait.Receive(p.t, "a hint", p.received); got != want {
		p.t.Fatalf("received %c%s, want %c%s", got.Kind, got.Subject, want.Kind, want.Subject)
	}
}

func (p *peer) send(h notify.Hint) {
	p.t.Helper()
	p.Publish(h)
	wait.Receive(p.t, "the confirmation", p.Delivered())
}

func connect(t *testing.T, databaseURL string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), databaseURL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

func exec(t *testing.T, conn *pgx.Conn, sql string) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatal(err)
	}
}

func TestHintsReachAllProcessesButTheSender(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	a, b, c := listening(t, database), listening(t, database), listening(t, database)
	name := notify.Hint{Kind: notify.KindName, Subject: "orders.eu"}
	a.send(name)
	b.send(messages("t1"))
	a.expect(messages("t1")) // notifications arrive in order, so its own would have come first
	b.expect(name)
	c.expect(name)
	c.expect(messages("t1"))
}

func TestListenerLeavesAnOldPrimaryThatStillRuns(t *testing.T) {
	t.Parallel()
	primary := servers.Postgres(t)
	standby := primary.Standby(t, false)
	p := listening(t, servers.FailoverURL(primary, standby))
	standby.Promote()
	primary.Exec(`ALTER SYSTEM SET default_transaction_read_only = on`) // new connections skip it
	primary.Exec(`SELECT pg_reload_conf()`)
	wait.For(t, "a connection to the new primary", func() bool {
		if conn, err := p.db.Dial(t.Context()); err == nil {
			_ = conn.Close(t.Context())
		}
		return p.db.Timeline() == 2
	})
	p.expect(gap)
	listening(t, standby.URL()).send(messages("t"))
	p.expect(messages("t"))
}

func TestDeliveryIsConfirmedByEveryListener(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	sender, quick, slow := listening(t, database), listening(t, database), newPeer(t, database)
	slow.received = make(chan notify.Hint) // its listener stands still until the test takes the hint
	slow.run()
	slow.expect(gap)
	sender.Publish(messages("t"))
	delivered := sender.Delivered()
	quick.expect(messages("t"))
	for _, topic := range []string{"first", "second"} { // the second exchange comes after the reply of quick
		sender.Publish(messages(topic))
		quick.expect(messages(topic))
		quick.Publish(messages(topic))
		sender.expect(messages(topic))
	}
	select {
	case <-delivered:
		t.Error("confirmed before one of the listeners had the hint")
	default:
	}
	for range 5 {
		wait.Receive(t, "a hint", slow.received)
	}
	wait.Receive(t, "the confirmation", delivered)
}

func TestHintsAreCoalescedWithinThePayloadLimit(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	sender, receiver, raw := newPeer(t, database), listening(t, database), connect(t, database)
	exec(t, raw, `LISTEN spillway`)
	const topics = 1000 // of 20 bytes each in a payload, so they need three
	missing := make(map[notify.Hint]bool)
	for i := range 10 * topics {
		h := messages(fmt.Sprintf("%018d", i%topics))
		missing[h] = true
		sender.Publish(h)
	}
	sender.run()
	for range topics {
		delete(missing, wait.Receive(t, "a hint", receiver.received))
	}
	if len(missing) > 0 {
		t.Errorf("%d hints are missing", len(missing))
	}
	exec(t, raw, `NOTIFY spillway, 'end'`)
	count := 0
	for payload := ""; payload != "end"; {
		payload = nextPayload(t, raw)
		if strings.Contains(payload, " m") {
			count++
		}
	}
	if count != 3 {
		t.Errorf("%d notifications, want 3", count)
	}
}

func nextPayload(t *testing.T, listener *pgx.Conn) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Limit)
	defer cancel()
	n, err := listener.WaitForNotification(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return n.Payload
}

func TestALoneProcessHoldsItsHintsUntilAnotherJoins(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	sender, raw := newPeer(t, database), connect(t, database)
	exec(t, raw, `LISTEN spillway`) // takes no lock, so it does not count as a process
	sender.SetAloneInterval(time.Hour)
	sender.run()
	sender.expect(gap)
	nextPayload(t, raw) // the sender has joined
	time.Sleep(100 * time.Millisecond)
	sender.Publish(messages("held"))
	time.Sleep(100 * time.Millisecond)
	exec(t, raw, `NOTIFY spillway, 'end'`)
	for payload := ""; payload != "end"; {
		payload = nextPayload(t, raw)
		if strings.Contains(payload, "held") {
			t.Fatal("a hint was sent although no other process listens")
		}
	}
	listening(t, database).expect(messages("held"))
}

func TestTooManyHintsBecomeAGap(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	sender, receiver := newPeer(t, database), listening(t, database)
	for i := range 4097 {
		sender.Publish(messages(fmt.Sprint(i)))
	}
	sender.run()
	receiver.expect(gap)
	sender.Publish(messages("next"))
	receiver.expect(messages("next"))
}

func TestListenerReconnectsAndReportsTheGap(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	u, err := url.Parse(database)
	if err != nil {
		t.Fatal(err)
	}
	link := proxy.New(t, u.Host)
	u.Host = link.Addr
	sender, receiver, admin := listening(t, database), listening(t, u.String()), connect(t, database)

	exec(t, admin, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()`)
	recovers := func(heal func()) {
		t.Helper()
		receiver.expectLog("not listening")
		heal()
		receiver.expectLog("listening for notifications again")
		receiver.expect(gap)
		sender.Publish(messages("t"))
		receiver.expect(messages("t"))
	}
	recovers(func() {})

	link.Stall(proxy.ToServer, proxy.ToClient) // the server falls silent, without closing the connection
	recovers(link.Heal)
}

// While the synchronous standby is stopped, an ordinary commit would hang.
func TestHintsNeedNoStandbyAndSurviveAFailover(t *testing.T) {
	t.Parallel()
	primary := servers.Postgres(t)
	standby := primary.Standby(t, true)
	both := servers.FailoverURL(primary, standby)
	sender, receiver := listening(t, both), listening(t, both)
	standby.Stop()
	sender.send(messages("alone"))
	receiver.expect(messages("alone"))

	standby.Start()
	primary.Crash()
	sender.Publish(messages("during"))
	sender.expectLog("not listening")
	receiver.expectLog("not listening")
	standby.Promote()
	sender.expect(gap)
	receiver.expect(gap)
	sender.send(messages("after"))
	for wait.Receive(t, "the hint after the failover", receiver.received) != messages("after") {
		t.Log("the listener was back in time for the hint that had waited")
	}
}

func TestNothingListensBehindTransactionPoolers(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	pooled := newBalancer(t, servers.PgBouncer(t, database), servers.PgBouncer(t, database)).url
	p := newPeer(t, pooled)
	p.run()
	p.expectLog("pooler in transaction mode")
	p.Publish(messages("t"))
	if len(p.log)+len(p.received) > 0 {
		t.Errorf("%d more log lines and %d hints, want none", len(p.log), len(p.received))
	}
	if len(p.reliability) > 0 {
		t.Error("the relay has subscribed")
	}
	select {
	case <-p.Delivered():
		t.Error("delivered, although nothing is sent")
	default:
	}
	// Open transactions keep their server connections, so these clients get all that the relay has used.
	for range 8 {
		conn, channels := connect(t, pooled), -1
		exec(t, conn, `BEGIN`)
		err := conn.QueryRow(t.Context(), `SELECT count(*) FROM pg_listening_channels() c WHERE c = 'spillway'`, pgx.QueryExecModeExec).Scan(&channels)
		if err != nil || channels != 0 {
			t.Errorf("a pooled connection listens on %d channels, error %v", channels, err)
		}
	}
}

func TestHintsPassASessionPooler(t *testing.T) {
	t.Parallel()
	pooled := servers.PgBouncer(t, servers.Database(t), "pool_mode = session")
	sender, receiver := listening(t, pooled), listening(t, pooled)
	if !receiver.db.Pooled() {
		t.Fatal("the pooler was not detected")
	}
	sender.send(messages("t"))
	receiver.expect(messages("t"))
}
