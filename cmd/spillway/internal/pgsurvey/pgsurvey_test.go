//go:build postgres

package pgsurvey_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"maps"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/pgsurvey"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestMain(m *testing.M) { servers.Main(m) }

// problems holds the status of each check that is not ok.
type problems = map[string]doctor.Status

const (
	warn, fail, unknown = doctor.Warn, doctor.Fail, doctor.Unknown
	standby             = "postgres.standby"
	checklist           = "checklist"
)

func merged(a, b problems) problems {
	all := problems{}
	maps.Copy(all, a)
	maps.Copy(all, b)
	return all
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// program is the path of the built spillway.
type program string

// expect runs spillway doctor on a database. It compares the problems and the exit code, and looks for the password. It
// returns the message of each check.
func (p program) expect(t *testing.T, want problems, database string, flags ...string) map[string]string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), string(p), append([]string{"doctor", "--output=json", "--postgres", database}, flags...)...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, _ := cmd.Output()
	var diagnosis struct{ Findings []doctor.Finding }
	if err := json.Unmarshal(out, &diagnosis); err != nil {
		t.Fatalf("%v: %s%s", err, out, &stderr)
	}
	got, messages := problems{}, make(map[string]string)
	for _, f := range diagnosis.Findings {
		messages[f.Check] = f.Message
		if f.Status != doctor.OK {
			got[f.Check] = f.Status
		}
		if (f.Fix == "") != (f.Status == doctor.OK) {
			t.Errorf("exactly the problems must have a fix: %+v", f)
		}
	}
	if !slices.Contains(flags, "--endpoint") { // only a server can say how it is configured
		want = merged(want, problems{checklist: unknown})
	}
	failed := slices.Contains(slices.Collect(maps.Values(want)), fail)
	if code := cmd.ProcessState.ExitCode(); !maps.Equal(got, want) || code > 1 || (code == 1) != failed {
		t.Errorf("got %v and exit code %d, want %v:\n%s", got, code, want, out)
	}
	if strings.Contains(string(out)+stderr.String(), password(t, database)) {
		t.Errorf("the output contains the password:\n%s%s", out, &stderr)
	}
	return messages
}

func password(t *testing.T, database string) string {
	config, err := pgx.ParseConfig(database)
	check(t, err)
	return config.Password
}

func (p program) serve(t *testing.T, database string, flags ...string) *process.Server {
	s := process.NewWith(t, process.Options{Binary: string(p), Args: process.PostgresArgs(database, flags...)})
	s.Start()
	return s
}

// setUp creates the schema, as a server's first start would.
func setUp(t *testing.T, database string) *fleet.Stores {
	stores, err := fleet.Open(t.Context(), fleet.Storage{Postgres: database}, fleet.OpenOptions{Mode: fleet.ModeServe})
	check(t, err)
	t.Cleanup(stores.Close)
	return stores
}

func connect(t *testing.T, database string) *pgx.Conn {
	conn, err := pgx.Connect(t.Context(), database)
	check(t, err)
	t.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
	return conn
}

func TestDoctor(t *testing.T) {
	bucket := servers.MinIO(t)
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": bucket.AccessKey, "AWS_SECRET_ACCESS_KEY": bucket.SecretKey,
		"AWS_ENDPOINT_URL": bucket.Endpoint, "AWS_EC2_METADATA_DISABLED": "true",
	} {
		t.Setenv(name, value)
	}
	p := program(process.Build(t))
	var running sync.WaitGroup // the cases mostly wait, and t.Parallel cannot follow t.Setenv
	for name, test := range map[string]func(*testing.T){
		"healthy": p.testHealthy, "replication": p.testReplication, "connection": p.testConnection, "settings": p.testSettings,
		"schema": p.testSchema, "pooler": p.testPooler, "bucket": func(t *testing.T) { p.testBucket(t, bucket) },
	} {
		running.Go(func() { t.Run(name, test) })
	}
	running.Wait()
}

func (p program) testHealthy(t *testing.T) {
	primary := servers.Postgres(t)
	database := servers.FailoverURL(primary.Standby(t, true), primary)
	token := filepath.Join(t.TempDir(), "token")
	check(t, os.WriteFile(token, []byte("the-token"), 0o600))
	server := p.serve(t, database, "--token-file", token)
	// The items of the production checklist that one server with only a token lacks.
	lacking := problems{"defaults.backlog": warn, "defaults.retention": warn, "server.rights": warn, "servers.count": warn}
	p.expect(t, lacking, database, "--endpoint", server.URL(), "--token-file", token)
	p.expect(t, problems{"server": unknown, "server.clock": unknown, checklist: unknown}, database, "--endpoint", server.URL())
	oneDown := server.URL() + ",http://" + process.FreeAddress(t)
	p.expect(t, merged(lacking, problems{"server": fail, "server.clock": unknown}), database, "--endpoint", oneDown, "--token-file", token)
	other := servers.Database(t)
	setUp(t, other)
	p.expect(t, merged(lacking, problems{"server": fail, standby: warn, "leader": warn}), other, "--endpoint", server.URL(), "--token-file", token)
}

func (p program) testReplication(t *testing.T) {
	primary := servers.Postgres(t)
	second := primary.Standby(t, false)
	p.expect(t, problems{standby: warn, "schema": warn}, primary.URL())
	p.expect(t, problems{"postgres.primary": fail}, second.URL())

	second.Promote()
	p.expect(t, problems{"postgres.primary": fail, standby: warn, "schema": warn}, servers.FailoverURL(primary, second))
	p.expect(t, problems{standby: warn, "schema": warn}, servers.FailoverURL(primary, primary))
	second.Crash()
	p.expect(t, problems{"postgres.primary": unknown, standby: warn, "schema": warn}, servers.FailoverURL(primary, second))

	absent := servers.Postgres(t, "synchronous_standby_names=absent")
	p.expect(t, problems{standby: fail, "schema": warn}, absent.URL())
}

func (p program) testConnection(t *testing.T) {
	database := servers.Database(t)
	u, err := url.Parse(database)
	check(t, err)
	for old, wrong := range map[string]string{password(t, database): "wrong-secret", u.Path: "/absent", u.Host: process.FreeAddress(t)} {
		p.expect(t, problems{"postgres": fail}, strings.Replace(database, old, wrong, 1))
	}
	p.expect(t, problems{standby: warn, "schema": warn, "server": fail, "server.clock": unknown, checklist: unknown}, database, "--endpoint", "http://"+process.FreeAddress(t))
}

func (p program) testSettings(t *testing.T) {
	server := servers.Postgres(t, "fsync=off", "full_page_writes=off", "autovacuum=off", "max_connections=15")
	p.expect(t, problems{
		"postgres.fsync": fail, "postgres.full_pages": warn, "postgres.autovacuum": fail, "postgres.connections": warn,
		standby: warn, "schema": warn,
	}, server.URL())
}

func (p program) testSchema(t *testing.T) {
	server := servers.Postgres(t)
	database := server.URL()
	conn := connect(t, database)
	expect := func(want problems) {
		t.Helper()
		const contents = `SELECT (SELECT count(*) FROM pg_class) || coalesce((SELECT string_agg(query_to_xml(
			format('SELECT xmin, * FROM spillway.%I', tablename), true, false, '')::text, '' ORDER BY tablename)
			FROM pg_tables WHERE schemaname = 'spillway'), '')`
		var before, after string
		check(t, conn.QueryRow(t.Context(), contents).Scan(&before))
		want[standby] = warn
		p.expect(t, want, database)
		check(t, conn.QueryRow(t.Context(), contents).Scan(&after))
		if before != after {
			t.Errorf("doctor changed the database from\n%s\nto\n%s", before, after)
		}
	}
	expect(problems{"schema": warn})

	stores := setUp(t, database)
	expect(problems{"leader": warn})

	_, err := lease.New(stores.Meta, queue.NewIDs(nil), time.Now).Acquire(t.Context(), background.LeaseName, time.Second)
	check(t, err)
	server.Exec(`INSERT INTO spillway.settings VALUES ('restore', 'unfinished')`)
	expect(problems{"leader": fail, "schema.restore": fail, "bodies": unknown})

	server.Exec(`UPDATE spillway.settings SET value = '1000' WHERE name = 'schema_version'`)
	expect(problems{"schema": fail})
}

func (p program) testPooler(t *testing.T) {
	database := servers.Database(t)
	want := problems{"postgres.connections": unknown, standby: warn, "schema": warn}
	p.expect(t, want, servers.PgBouncer(t, database, "pool_mode = session"))

	want["postgres.listen"] = warn
	pooled := servers.PgBouncer(t, database, "default_pool_size = 1")
	p.expect(t, want, pooled)
	var channels int
	err := connect(t, pooled).QueryRow(t.Context(), `SELECT count(*) FROM pg_listening_channels()`, pgx.QueryExecModeExec).Scan(&channels)
	if err != nil || channels != 0 {
		t.Errorf("the pooler's session listens on %d channels after doctor: %v", channels, err)
	}
}

func (p program) testBucket(t *testing.T, bucket servers.Bucket) {
	flags := []string{"--bucket", bucket.Name, "--bucket-endpoint", bucket.Endpoint, "--region", bucket.Region}
	database, other := servers.Database(t), servers.Database(t)
	server := p.serve(t, database, flags...)
	if gate := p.expect(t, problems{standby: warn}, database, flags...)["bucket.gate"]; !strings.Contains(gate, "is open") {
		t.Errorf("the gate of a new deployment: %q", gate)
	}
	p.expect(t, problems{standby: warn, "bodies": fail}, database)
	setUp(t, other)
	p.expect(t, problems{standby: warn, "bodies": fail, "leader": warn}, other, flags...)

	storage := fleet.Storage{Postgres: database}
	storage.Bucket.Name, storage.Bucket.Endpoint, storage.Bucket.Region = bucket.Name, bucket.Endpoint, bucket.Region
	stores, err := fleet.Open(t.Context(), storage, fleet.OpenOptions{Mode: fleet.ModeServe})
	check(t, err)
	defer stores.Close()
	check(t, stores.Owner.Gate().Suspend(t.Context(), "a restore is running", ""))
	if gate := p.expect(t, problems{standby: warn, "bucket.gate": fail}, database, flags...)["bucket.gate"]; !strings.Contains(gate, "a restore is running") {
		t.Errorf("a closed gate: %q", gate)
	}
	// The server has not cached an earlier status, because nothing has asked it for one. It has no outbox to warn of.
	out, _ := exec.CommandContext(t.Context(), string(p), "doctor", "--endpoint", server.URL()).CombinedOutput()
	if text := string(out); strings.Count(text, "a restore is running") != 1 || !strings.Contains(text, "do not take over") || strings.Contains(text, "outbox") {
		t.Errorf("a closed gate, as its server reports it:\n%s", text)
	}
}

func TestTransport(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(t, err)
	template := &x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotAfter: time.Now().Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	check(t, err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	check(t, err)
	dir := servers.UnprivilegedDir(t)
	write := servers.Unprivileged(dir, "sh", "-c", "umask 077 && cat >server.pem")
	write.Stdin = strings.NewReader(string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})) +
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	check(t, write.Run())
	file := filepath.Join(dir, "server.pem")
	server := servers.Postgres(t, "ssl=on", "ssl_cert_file="+file, "ssl_key_file="+file)

	for mode, want := range map[string]doctor.Transport{
		"disable":                         {Local: true},
		"prefer":                          {Local: true, Encrypted: true},
		"require":                         {Local: true, Encrypted: true},
		"verify-ca&sslrootcert=" + file:   {Local: true, Encrypted: true, Verified: true},
		"verify-full&sslrootcert=" + file: {Local: true, Encrypted: true, Verified: true},
	} {
		f := pgsurvey.Survey(t.Context(), fleet.Storage{Postgres: strings.Replace(server.URL(), "sslmode=disable", "sslmode="+mode, 1)})
		want.ArrivesLocal, want.ArrivesEncrypted = true, want.Encrypted
		if f.ConnectError != nil || f.Transport.Value != want || !slices.Equal(f.Hosts.Value.Primaries, []string{server.Addr()}) {
			t.Errorf("sslmode=%s: got %+v, the primaries %v and the error %v, want %+v",
				mode, f.Transport, f.Hosts, f.ConnectError, want)
		}
	}
}
