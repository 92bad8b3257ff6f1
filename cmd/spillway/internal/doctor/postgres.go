package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PostgresFacts holds the results of all lookups for a deployment on PostgreSQL.
type PostgresFacts struct {
	// Database is the addresses and the name of the database, without the password.
	Database string
	// ConnectError is why no primary could be used. If it is set, only the facts about the server are collected.
	ConnectError error
	Transport    Fact[Transport]
	Hosts        Fact[Hosts]
	Status       Fact[postgres.Status]
	// AllowFsyncOff reports whether the user has declared the database durable without fsync.
	AllowFsyncOff    bool
	Replication      Fact[Replication]
	Autovacuum       Fact[Autovacuum]
	ConnectionLimits Fact[[]ConnectionLimit]
	// ServerConnections is how many connections a server with this URL opens at most.
	ServerConnections int
	// Pooled reports whether the connections go through a pooler such as PgBouncer.
	Pooled bool
	Skew   Fact[Skew]
	// Notifications reports whether a notification reached a listening connection.
	Notifications Fact[bool]

	// SchemaWarning explains why the schema may not be the one that the URL's search_path was meant to select.
	SchemaWarning string
	// Schema is the version of the schema, or 0 if there is none. The five facts below are collected only if this
	// program knows that version.
	Schema Fact[int]
	// Restoring reports whether a restore is unfinished.
	Restoring Fact[bool]
	Bodies    Fact[Bodies]
	Leader    Fact[LeaderState]
	Format    Fact[record.FormatNumber]
	// Deployment is the ID that the servers of this database report. It is empty if none has run yet.
	Deployment Fact[string]
	// Gate is nil unless the bodies are in a bucket, and that can be used.
	Gate *Fact[Gate]

	// Servers has one entry for each endpoint that was named.
	Servers []Server
}

// Hosts classifies the addresses in the URL. Standbys are not listed.
type Hosts struct {
	// Primaries has one address for each distinct primary.
	Primaries   []string
	Unreachable []string
}

// ConnectionLimit is one of the limits that apply to the user's connections.
type ConnectionLimit struct {
	// Name is what an operator would raise.
	Name        string
	Used, Limit int
}

// Transport describes the protection of the connection to the database.
type Transport struct {
	// Local reports whether the connection uses the loopback interface or a Unix socket.
	Local bool
	// Encrypted reports whether it uses TLS, and Verified whether the server's certificate was also verified.
	Encrypted, Verified bool
	// ArrivesLocal and ArrivesEncrypted are PostgreSQL's view. Behind a pooler or a proxy, they describe another connection.
	ArrivesLocal, ArrivesEncrypted bool
}

// Bodies describes where the flags say that message bodies are.
type Bodies struct {
	// Bucket is the bucket's name, or empty for the database.
	Bucket string
	// Problem is why a server with these flags would not start, or nil.
	Problem error
}

// LeaderState is the result of watching the leader's lease.
type LeaderState int

// The states of the leader's lease.
const (
	// NoLeader means that the lease is released, or was never acquired.
	NoLeader LeaderState = iota
	// LeaderAlive means that the lease was renewed or acquired while it was watched.
	LeaderAlive
	// LeaderDead means that the lease has expired, and that no process took it over.
	LeaderDead
)

// oldestVersion is the oldest major version of PostgreSQL that gets no warning.
const oldestVersion = 15

// ExaminePostgres runs all checks of a deployment on PostgreSQL.
func ExaminePostgres(f *PostgresFacts) []Finding {
	out := []Finding{checkConnection(f)}
	if f.ConnectError == nil {
		status := func(name string, judge func(check, postgres.Status) Finding) Finding {
			return examine(check{name, f.Database}, f.Status, judge)
		}
		out = append(out,
			examine(check{"postgres.tls", ""}, f.Transport, f.checkTransport),
			examine(check{"postgres.primary", ""}, f.Hosts, checkPrimaries),
			status("postgres.version", checkPostgresVersion),
			status("postgres.fsync", f.checkFsync),
			status("postgres.full_pages", checkFullPageWrites),
			status("postgres.standby", f.checkStandby),
			status("postgres.autovacuum", f.checkAutovacuum),
			status("postgres.snapshots", checkVacuumHolders),
			examine(check{"postgres.connections", f.Database}, f.ConnectionLimits, f.checkConnections),
			examine(check{"postgres.listen", ""}, f.Notifications, checkNotifications),
			examine(check{"clock", f.Database}, f.Skew, f.checkSkew),
			examine(check{"schema", ""}, f.Schema, f.checkSchema),
		)
		if f.KnownSchema() {
			out = append(out,
				examine(check{"schema.restore", ""}, f.Restoring, checkRestore),
				examine(check{"format", ""}, f.Format, checkFormat),
				examine(check{"bodies", ""}, f.Bodies, checkBodies),
				examine(check{"leader", ""}, f.Leader, checkLeader),
			)
		}
		if f.Gate != nil {
			out = append(out, examine(check{gateCheck, f.Bodies.Value.Bucket}, *f.Gate, checkGate))
		}
	}
	for i := range f.Servers {
		out = append(out, f.checkServer(&f.Servers[i]), checkServerClock(&f.Servers[i]))
	}
	return out
}

// KnownSchema reports whether the database has a schema that this program can read.
func (f *PostgresFacts) KnownSchema() bool {
	return f.Schema.Failure == nil && f.Schema.Value > 0 && f.Schema.Value <= postgres.SchemaVersion
}

// examine judges a fact, or reports Unknown if it could not be read.
func examine[T any](c check, fact Fact[T], judge func(check, T) Finding) Finding {
	switch {
	case fact.Failure == nil:
		return judge(c, fact.Value)
	case fact.Failure.Kind == NotLookedUp:
		return c.unchecked(fact.Failure, "", "")
	}
	return c.bad(Unknown, "run this again; if it fails again, read the log of PostgreSQL", "not checked: %s", fact.Failure.Text)
}

func checkConnection(f *PostgresFacts) Finding {
	c, err := check{"postgres", ""}, f.ConnectError
	switch {
	case err == nil:
		return c.ok("connected to %s", f.Database)
	case errors.Is(err, pgconn.ErrReadOnlyConnection):
		return check{"postgres.primary", ""}.bad(Fail, "add the primary to the URL; if it has failed, fence it and promote the standby",
			"only a standby or a read-only server can be reached")
	case queue.Is(err, queue.KindDenied):
		return c.bad(Fail, "check the user, the password and the server's pg_hba.conf", "%s", OneLine(err))
	case queue.Is(err, queue.KindInvalid):
		return c.bad(Fail, "check the name of the database in the URL, or create it", "%s", OneLine(err))
	}
	return c.bad(Fail, "check the URL's hosts, ports and sslmode, and that PostgreSQL runs", "%s", OneLine(err))
}

func (f *PostgresFacts) checkTransport(c check, t Transport) Finding {
	const fix = "add sslmode=verify-full to the URL, and sslrootcert=FILE for a private certificate authority"
	const fixProxy = "make sure that the pooler or proxy encrypts its connection to PostgreSQL and verifies the certificate"
	// Without a pooler, a TLS session ends at PostgreSQL if both ends have one.
	direct := t.Verified && t.ArrivesEncrypted && !f.Pooled
	switch {
	case direct, t.Verified && t.ArrivesLocal:
		return c.ok("encrypted, and the certificate is verified")
	case t.Local && t.ArrivesLocal:
		return c.ok("both ends of the connection use the loopback interface or a Unix socket")
	case t.Encrypted && !t.Verified && (!t.Local || !f.Pooled):
		return c.bad(Warn, fix, "encrypted, but the server's certificate is not verified")
	case !t.Encrypted && !t.Local:
		return c.bad(Warn, "turn on ssl in PostgreSQL; "+fix, "messages cross the network unencrypted")
	case t.ArrivesEncrypted:
		return c.bad(Unknown, fixProxy, "a pooler or proxy connects to PostgreSQL with TLS; doctor cannot see whether it verifies the certificate")
	}
	return c.bad(Unknown, fixProxy, "a pooler or proxy connects to PostgreSQL without TLS; doctor cannot see whether that crosses a network")
}

func checkPrimaries(c check, hosts Hosts) Finding {
	list := strings.Join(hosts.Primaries, " and ")
	switch {
	case len(hosts.Primaries) > 1:
		return c.bad(Fail, "stop all servers, then stop the old primary and rebuild it as a standby",
			"%s each accept writes, so servers can store messages in different databases", list)
	case len(hosts.Unreachable) > 0:
		return c.bad(Unknown, "make sure that an unreachable host is stopped or is a standby, or remove it from the URL",
			"%s accepts writes, and %s cannot be reached, so there may be a second primary", list, strings.Join(hosts.Unreachable, " and "))
	}
	return c.ok("%s", list)
}

func checkPostgresVersion(c check, s postgres.Status) Finding {
	if s.VersionNumber < oldestVersion*10000 {
		return c.bad(Warn, fmt.Sprintf("upgrade to PostgreSQL %d or newer", oldestVersion), "version %s is not supported", s.Version)
	}
	return c.ok("%s", s.Version)
}

// turnOn returns the fix for a boolean setting of PostgreSQL that is off.
func turnOn(setting string) string {
	return fmt.Sprintf("set %s = on in the configuration of PostgreSQL, and reload it", setting)
}

func (f *PostgresFacts) checkFsync(c check, s postgres.Status) Finding {
	switch {
	case s.Fsync:
		return c.ok("fsync is on")
	case s.Durable:
		return c.ok("fsync is off, but commits wait for Neon's storage service")
	case f.AllowFsyncOff:
		return c.bad(Warn, "make sure that the database service makes commits durable in another way",
			"fsync is off and --postgres-allow-fsync-off accepts that: doctor cannot see whether commits are durable")
	}
	return c.bad(Fail, turnOn("fsync")+"; if the service makes commits durable in another way, pass --postgres-allow-fsync-off",
		"fsync is off: a crash would lose acknowledged messages, so servers refuse this database")
}

func checkFullPageWrites(c check, s postgres.Status) Finding {
	if !s.FullPageWrites {
		return c.bad(Warn, "unless the storage writes pages atomically, "+turnOn("full_page_writes"),
			"full_page_writes is off: a power failure can corrupt the database")
	}
	return c.ok("full_page_writes is on")
}

// checkConnections reports the limit that leaves the fewest connections.
func (f *PostgresFacts) checkConnections(c check, limits []ConnectionLimit) Finding {
	tightest := slices.MinFunc(limits, func(a, b ConnectionLimit) int { return cmp.Compare(a.Limit-a.Used, b.Limit-b.Used) })
	free := max(tightest.Limit-tightest.Used, 0)
	state := fmt.Sprintf("%d of %d connections are free under %s", free, tightest.Limit, tightest.Name)
	switch {
	case free < f.ServerConnections:
		return c.bad(Warn, "raise "+tightest.Name+", or lower pool_max_conns in the URL",
			"%s, and another server needs up to %d", state, f.ServerConnections)
	case f.Pooled:
		return c.bad(Unknown, fmt.Sprintf("make sure that the pooler allows %d connections for each server", f.ServerConnections),
			"%s, but doctor cannot see the pooler's limits", state)
	}
	return c.ok("%s", state)
}

func checkNotifications(c check, arrived bool) Finding {
	if !arrived {
		return c.bad(Warn, "connect directly, or through a pooler in session mode",
			"notifications do not arrive, as behind a pooler in transaction mode: consumers find new messages later, by polling")
	}
	return c.ok("notifications arrive")
}

func (f *PostgresFacts) checkSchema(c check, version int) Finding {
	switch {
	case version == 0:
		return c.bad(Warn, "if a restore is running, wait for it and start no server; otherwise check the names of the database and the schema; "+
			"if they are new, spillway serve creates the schema",
			"the database has no Spillway data")
	case version > postgres.SchemaVersion:
		return c.bad(Fail, "upgrade Spillway", "version %d is newer than this program's version %d", version, postgres.SchemaVersion)
	case f.SchemaWarning != "":
		return c.bad(Warn, "pass --postgres-schema to all servers and commands", "%s", f.SchemaWarning)
	}
	return c.ok("version %d", version)
}

func checkRestore(c check, restoring bool) Finding {
	if restoring {
		return c.bad(Fail, "wait for spillway restore; if it was interrupted, run it again",
			"a restore is unfinished, so servers refuse this database")
	}
	return c.ok("no restore is unfinished")
}

func checkBodies(c check, b Bodies) Finding {
	switch {
	case queue.Is(b.Problem, queue.KindUnavailable):
		return c.bad(Fail, "fix the other failures first, or check that the bucket's store is running", "%s", OneLine(b.Problem))
	case b.Problem != nil:
		return c.bad(Fail, "use the bucket flags and the credentials of this database's servers", "%s", OneLine(b.Problem))
	case b.Bucket != "":
		return c.ok("in bucket %s, which belongs to the database", b.Bucket)
	}
	return c.ok("in the database")
}

func checkLeader(c check, state LeaderState) Finding {
	const fix = "start a server; if one is running, read its log"
	switch state {
	case LeaderAlive:
		return c.ok("a server runs the background tasks")
	case LeaderDead:
		return c.bad(Fail, fix, "the leader has stopped renewing its lease, and no server has taken over")
	}
	return c.bad(Warn, fix, "no server runs the background tasks")
}
