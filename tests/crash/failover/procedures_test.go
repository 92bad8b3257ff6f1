//go:build postgres

package failover

import (
	"crypto/rand"
	"crypto/tls"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/certs"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// longPause outlasts a store call and an immediate attempt to undo it.
const longPause = 2*queue.StoreTimeout + time.Second

// TestMinorUpgrade_Smoke is the most common of the procedures that TestProcedures runs.
func TestMinorUpgrade_Smoke(t *testing.T) {
	targets.ParallelUnlessExact(t)
	runProcedure(t, process.Build(t), (*deployment).minorUpgrade)
}

// TestProcedures runs the procedures of the PostgreSQL guides under quietTraffic. Messages must keep moving, each must be delivered
// once, no call may be cut off, and nothing may be dead-lettered. Killing a server is left to the kill loop, because its claims
// must expire.
func TestProcedures(t *testing.T) {
	binary := process.Build(t)
	for name, procedure := range map[string]func(*deployment){
		"Failover":          (*deployment).failover,
		"NetworkPause":      (*deployment).networkPause,
		"RollingRestart":    (*deployment).rollingRestart,
		"PgUpgrade":         (*deployment).pgUpgrade,
		"LogicalSwitchover": (*deployment).logicalSwitchover,
		"BackupAndRestore":  (*deployment).backupAndRestore,
		"DumpRestore":       (*deployment).dumpRestore,
		"Credentials":       (*deployment).changeCredentials,
		"TwoPoolers":        (*deployment).twoPoolers,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runProcedure(t, binary, procedure)
		})
	}
}

func (d *deployment) minorUpgrade() {
	standby := d.primary.Standby(d.t, true)
	d.start()
	standby.Stop()
	time.Sleep(longPause)
	standby.Start()
	d.traffic.awaitProgress("the standby's restart")
	d.restartDatabase()
}

func (d *deployment) restartDatabase() {
	d.primary.Stop()
	d.primary.Start()
	d.traffic.awaitProgress("the primary's restart")
}

// failover also brings the old primary back as a standby, and then fails over to it.
func (d *deployment) failover() {
	standby := d.primary.Standby(d.t, true)
	d.hosts = d.primary.Addr() + "," + standby.Addr()
	d.start()
	for range 2 {
		d.primary.Crash()
		standby.Promote()
		d.primary, standby = standby, d.primary
		d.traffic.awaitProgress("the failover")
		standby.Follow(d.primary, true)
		d.traffic.awaitProgress("the old primary's return")
	}
}

// networkPause lets statements arrive long after their callers have given up.
func (d *deployment) networkPause() {
	d.start()
	d.address.Stall(proxy.ToServer, proxy.ToClient)
	time.Sleep(longPause)
	d.address.Heal()
	d.traffic.awaitProgress("the pause")
}

func (d *deployment) rollingRestart() {
	d.start()
	for _, s := range d.processes {
		must(d.t, s.Stop(wait.Limit))
		d.traffic.awaitProgress("a server's stop")
		s.Start()
	}
}

// pgUpgrade begins with a failover, so that the upgrade lowers the timeline.
func (d *deployment) pgUpgrade() {
	standby := d.primary.Standby(d.t, true)
	d.primary.Crash()
	standby.Promote()
	d.switchTo(standby)
	d.start()
	d.primary.Stop()
	d.primary.Upgrade()
	d.primary.Start()
	d.traffic.awaitProgress("pg_upgrade")
}

// logicalSwitchover leaves the old database running.
func (d *deployment) logicalSwitchover() {
	d.start()
	old, next := d.primary, d.newDatabase()
	old.Run("pg_dump", "--schema-only", "--schema", "spillway", "--format", "custom", "--file", "schema.dump", administratorURL(old))
	old.Run("pg_restore", "--dbname", administratorURL(next), "schema.dump")
	guide, err := os.ReadFile("../../../docs/guides/upgrading.md")
	must(d.t, err)
	administer(old, string(regexp.MustCompile("CREATE PUBLICATION [^`]*").Find(guide)))
	if old.Holds(`EXISTS (SELECT table_name FROM information_schema.columns WHERE table_schema = 'spillway'
		EXCEPT SELECT tablename FROM pg_publication_tables)`) {
		d.t.Fatal("the guide's publication lacks a table")
	}
	administer(next, "CREATE SUBSCRIPTION spillway CONNECTION '"+administratorURL(old)+"' PUBLICATION spillway")
	wait.For(d.t, "the initial copy", func() bool { return next.Holds("(SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel)") })
	d.traffic.awaitProgress("the initial copy")

	administer(old, "ALTER ROLE "+role+" SET default_transaction_read_only = on")
	d.endSessions()
	wait.For(d.t, "the new database to catch up", func() bool {
		return old.Holds("(SELECT confirmed_flush_lsn >= pg_current_wal_lsn() FROM pg_replication_slots WHERE slot_name = 'spillway')")
	})
	administer(next, "DROP SUBSCRIPTION spillway")
	d.switchTo(next)
	d.traffic.awaitProgress("the switchover")
}

// backupAndRestore makes a backup under traffic, and then moves the data to another database.
func (d *deployment) backupAndRestore() {
	d.start()
	dir := d.t.TempDir()
	d.spillway("backup", filepath.Join(dir, "live.tar"), "--endpoint", d.processes[0].URL())
	d.dump()
	d.traffic.awaitProgress("the backups")
	d.traffic.whileDrained(func() {
		file := filepath.Join(dir, "moved.tar")
		d.spillway("backup", file, "--endpoint", d.processes[0].URL())
		for _, s := range d.processes {
			must(d.t, s.Stop(wait.Limit))
		}
		d.switchTo(d.newDatabase())
		d.spillway("restore", file, "--postgres", d.url)
		for _, s := range d.processes {
			s.Start()
		}
	})
	d.traffic.awaitProgress("the restore")
}

// dumpRestore takes the data back under running servers, so that new messages get IDs that the servers have cached.
// Nothing is in flight at either time, because a restore rightly repeats or removes that.
func (d *deployment) dumpRestore() {
	d.start()
	d.traffic.put("backlog", `{}`)
	d.traffic.whileDrained(d.dump)
	d.sendAndReadBacklog("removed by the restore")
	d.traffic.awaitProgress("the dump")
	d.traffic.whileDrained(func() {
		d.primary.Run("pg_restore", "--dbname", administratorURL(d.primary), "--clean", "--single-transaction", "spillway.dump")
	})
	d.traffic.awaitProgress("the restore")
	d.sendAndReadBacklog("sent after the restore")
}

// sendAndReadBacklog fills several pages of an empty topic, and reads them at every server. Servers cache pages, but consumers
// that keep up never read one.
func (d *deployment) sendAndReadBacklog(body string) {
	const path, count = "/v1/topics/backlog/messages", 100
	for range count {
		request := wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text(body)}}}
		must(d.t, d.traffic.api.Call(d.t.Context(), http.MethodPost, path, request, nil))
	}
	for _, s := range d.processes {
		var list wire.MessageList
		must(d.t, d.traffic.api.Call(withTarget(d.t.Context(), s), http.MethodGet, path+"?limit=1000", nil, &list))
		if got := len(slices.DeleteFunc(list.Messages, func(m wire.Message) bool { return *m.Body != body })); got != count {
			d.t.Errorf("the server at %s returned %d of the %d messages %q", s.Addr, got, count, body)
		}
	}
}

// changeCredentials replaces the password and all certificates. After each step, the servers must be able to connect again.
func (d *deployment) changeCredentials() {
	t, dir := d.t, d.t.TempDir()
	var trusted string
	trust := func(authority *tls.Certificate) {
		certificate, _ := encodePEM(t, authority)
		trusted += certificate
		d.primary.WriteFile("clients.crt", trusted)
		writeFile(t, dir+"/root", trusted)
	}
	issue := func(authority *tls.Certificate) {
		certificate, key := encodePEM(t, certs.Issue(t, authority, "127.0.0.1"))
		d.primary.WriteFile("server.crt", certificate)
		d.primary.WriteFile("server.key", key)
		d.primary.Exec("SELECT pg_reload_conf()")
		writeFile(t, dir+"/cert", certificate)
		writeFile(t, dir+"/key", key)
	}
	first, second := certs.Issue(t, nil), certs.Issue(t, nil)
	d.primary.WriteFile("pg_hba.conf", "hostssl all "+role+" 127.0.0.1/32 password clientcert=verify-ca\nhost all spillway,administrator 127.0.0.1/32 scram-sha-256")
	d.primary.Exec("ALTER SYSTEM SET ssl = on")
	d.primary.Exec("ALTER SYSTEM SET ssl_ca_file = 'clients.crt'")
	trust(first)
	issue(first)
	d.parameters = "sslmode=verify-full&sslrootcert=" + dir + "/root&sslcert=" + dir + "/cert&sslkey=" + dir + "/key"
	d.start()

	step := func(name string, change func()) {
		change()
		d.endSessions()
		d.traffic.awaitProgress(name)
	}
	d.password = rand.Text()
	d.url = d.roleURL(d.hosts, true)
	step("replacing the password file", func() { writeFile(t, d.passwordFile, d.password) })
	step("changing the password", func() { administer(d.primary, "ALTER ROLE "+role+" PASSWORD '"+d.password+"'") })
	step("adding an authority", func() { trust(second) })
	step("replacing the certificates", func() { issue(second) })
	step("removing the old authority", func() {
		trusted = ""
		trust(second)
		d.primary.Exec("SELECT pg_reload_conf()")
	})
}

// twoPoolers restarts the database behind two PgBouncers in transaction mode that share an address.
func (d *deployment) twoPoolers() {
	poolers := make([]string, 2)
	for i := range poolers {
		u, err := url.Parse(servers.PgBouncer(d.t, d.roleURL(d.primary.Addr(), true), "server_login_retry = 1"))
		must(d.t, err)
		poolers[i] = u.Host
	}
	d.address.Redirect(poolers...)
	d.start()
	d.endSessions()
	d.traffic.awaitProgress("the renewal of the poolers' connections")
	d.restartDatabase()
}
