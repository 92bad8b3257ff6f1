//go:build clients && postgres

package clients

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	djangoExample = "../../../examples/django"
	confirmation  = "Your booking is confirmed"
	reminder      = "Your booking starts soon"
)

// djangoShop is a copy of the example, with its database and its processes.
type djangoShop struct {
	*deployment
	database    *servers.PostgresServer
	manage      command
	web, worker *program
	addr        string
}

func djangoPath(t *testing.T) string {
	t.Helper()
	tools, _, _ := installed(t)
	return "PYTHONPATH=" + absolute(t, "../../../sdk/python/src") + ":" + tools + "/django:" + tools + "/psycopg"
}

// startDjangoShop follows the example's README, which includes running its unit test.
func startDjangoShop(t *testing.T) *djangoShop {
	t.Helper()
	_, python, _ := installed(t)
	s, dir, binary := &djangoShop{database: servers.Postgres(t), addr: process.FreeAddress(t)}, t.TempDir(), buildServer(t)
	must(t, os.CopyFS(dir, os.DirFS(djangoExample)))
	s.database.Exec(`CREATE ROLE shop LOGIN CREATEDB PASSWORD 'secret'; ALTER DATABASE postgres OWNER TO shop`)
	host, port, err := net.SplitHostPort(s.database.Addr())
	must(t, err)
	env := []string{djangoPath(t), "PGHOST=" + host, "PGPORT=" + port, "PGUSER=shop", "PGPASSWORD=secret", "PGDATABASE=postgres"}

	readme, err := os.ReadFile(dir + "/README.md")
	must(t, err)
	const first = "spillway outbox sql >"
	_, script, _ := strings.Cut(string(readme), "```sh\n"+first)
	script, _, _ = strings.Cut(script, "```")
	script = strings.NewReplacer("spillway ", `"$0" `, "python ", `"$1" `).Replace(first + script)
	if out := run(t, dir, []string{"sh", "-ec", "exec 2>&1\n" + script, binary, python + "/python"}, env...); !strings.Contains(out, "Ran 1 test") {
		t.Fatalf("the example's test has not run:\n%s", out)
	}

	server := process.NewWith(t, process.Options{Binary: binary, Env: env, Args: func(addr, data string) []string {
		return []string{"serve", "--listen", addr, "--data", data, "--config", dir + "/spillway.yaml", "--outbox", "postgres://shop@" + host + "/postgres"}
	}})
	server.Start()
	c, err := client.New(server.URL(), client.Options{})
	must(t, err)
	t.Cleanup(c.Close)
	s.deployment = &deployment{Server: server, t: t, client: c}

	s.manage = command{args: []string{python + "/python", filepath.Join(dir, "manage.py")}, env: append(env, "SPILLWAY_ENDPOINT="+server.URL())}
	s.worker, s.web = s.manage.start(t, "worker"), s.manage.start(t, "runserver", "--noreload", s.addr)
	s.web.awaitOutput("Starting WSGI development server")
	return s
}

// post sends a form. The booking starts an hour after remindAt.
func (s *djangoShop) post(path, email string, remindAt time.Time, status int) {
	s.t.Helper()
	form := url.Values{"email": {email}, "starts_at": {remindAt.Add(time.Hour).Format(time.RFC3339Nano)}}
	req, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, "http://"+s.addr+path, strings.NewReader(form.Encode()))
	must(s.t, err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	must(s.t, err)
	must(s.t, resp.Body.Close())
	expectValue(s.t, "status of "+path, resp.StatusCode, status)
}

// mails returns the subjects of the mails that the worker has printed for a customer.
func (s *djangoShop) mails(email string) (subjects []string) {
	recipients, all := s.worker.linesAfter("To: "), s.worker.linesAfter("Subject: ")
	for i, to := range recipients {
		if to == email {
			subjects = append(subjects, all[i])
		}
	}
	return subjects
}

func (s *djangoShop) awaitMails(email string, subjects ...string) {
	s.t.Helper()
	s.worker.await(fmt.Sprintf("the mails %q to %s", subjects, email), func() bool { return slices.Equal(s.mails(email), subjects) })
}

func (s *djangoShop) awaitEmptyOutbox() {
	s.t.Helper()
	wait.For(s.t, "an empty outbox", func() bool { return s.database.Holds("NOT EXISTS (SELECT FROM spillway.outbox)") })
}

// awaitReminders waits until the outbox is empty, and expects a number of delayed messages.
func (s *djangoShop) awaitReminders(want int) {
	s.t.Helper()
	s.awaitEmptyOutbox()
	n := 0
	for _, err := range s.client.ListDelayed(s.t.Context(), "shop.mail") {
		must(s.t, err)
		n++
	}
	expectValue(s.t, "waiting reminders", n, want)
}

// deliverDuringOutage stops the database before the worker gets the job that enqueue adds, and waits until the worker has it.
func (s *djangoShop) deliverDuringOutage(enqueue func()) {
	s.t.Helper()
	warnings := func() int { return strings.Count(s.worker.output(), "the database is unavailable") }
	before := warnings()
	_, err := s.client.PauseSubscription(s.t.Context(), "shop.mail", "send")
	must(s.t, err)
	enqueue()
	s.awaitEmptyOutbox()
	s.database.Crash()
	_, err = s.client.ResumeSubscription(s.t.Context(), "shop.mail", "send")
	must(s.t, err)
	s.worker.await("a warning about the database", func() bool { return warnings() > before })
}

func TestDjangoExample(t *testing.T) {
	t.Parallel()
	s, tomorrow := startDjangoShop(t), time.Now().Add(24*time.Hour)

	// A reminder is moved twice, and another is cancelled.
	s.post("/bookings", "ada@example.com", tomorrow, http.StatusCreated)
	s.post("/bookings", "bob@example.com", tomorrow, http.StatusCreated)
	s.awaitMails("ada@example.com", confirmation)
	s.awaitMails("bob@example.com", confirmation)
	s.post("/bookings/1/reschedule", "", tomorrow.Add(time.Hour), http.StatusNoContent)
	s.awaitReminders(2)
	s.post("/bookings/2/cancel", "", tomorrow, http.StatusNoContent)
	s.awaitReminders(1)
	s.post("/bookings/1/reschedule", "", time.Now().Add(time.Second), http.StatusNoContent)
	s.awaitMails("ada@example.com", confirmation, reminder)
	s.awaitReminders(0)

	// A booking fails only at its commit, after it has enqueued both jobs.
	s.database.Exec(`ALTER TABLE shop_booking ADD CONSTRAINT once UNIQUE (email) DEFERRABLE INITIALLY DEFERRED`)
	s.post("/bookings", "ada@example.com", tomorrow, http.StatusInternalServerError)
	s.database.Exec(`ALTER TABLE shop_booking DROP CONSTRAINT once`)
	s.awaitReminders(0)
	expectValue(t, "stored jobs", len(s.stored("shop.mail")), 3)

	// A customer at the limit does not delay another.
	for range 7 {
		s.post("/bookings", "busy@example.com", tomorrow, http.StatusCreated)
	}
	s.post("/bookings", "eve@example.com", tomorrow, http.StatusCreated)
	s.awaitMails("eve@example.com", confirmation)
	s.awaitMails("busy@example.com", slices.Repeat([]string{confirmation}, 5)...)

	// A job arrives while the database is down and the worker's connections are broken.
	s.post("/bookings", "joe@example.com", tomorrow, http.StatusCreated)
	s.awaitMails("joe@example.com", confirmation)
	s.deliverDuringOutage(func() { s.post("/bookings/12/reschedule", "", time.Now(), http.StatusNoContent) })
	s.database.Start()
	s.awaitMails("joe@example.com", confirmation, reminder)

	// The outage has used up none of the customer's five mails.
	for range 3 {
		s.post("/bookings", "joe@example.com", tomorrow, http.StatusCreated)
	}
	s.awaitMails("joe@example.com", confirmation, reminder, confirmation, confirmation, confirmation)

	// A worker that waits for the database stops at once.
	s.deliverDuringOutage(func() { s.post("/bookings", "sam@example.com", tomorrow, http.StatusCreated) })
	began := time.Now()
	s.worker.stop()
	expectWithin(t, "the stop", began, 10*time.Second)
	s.database.Start()

	expectValue(t, "mails to the busy customer", len(s.mails("busy@example.com")), 5)
	expectValue(t, "dead letters", len(s.stored("shop.mail.dead")), 0)
	run(t, ".", append(s.manage.args, "makemigrations", "--check"), s.manage.env...)
	run(t, ".", append(s.manage.args, "migrate", "shop", "zero"), s.manage.env...)
	expectValue(t, "the outbox is removed", s.database.Holds("to_regnamespace('spillway') IS NULL"), true)
}

// lintPython runs the linter on the example. Its types are checked here, because the gate does not install Django.
func TestDjangoExampleTypes(t *testing.T) {
	t.Parallel()
	mypy := pythonCommand(t, "-m", "mypy", "--strict", "--cache-dir", t.TempDir(), ".")
	run(t, djangoExample, mypy.args, djangoPath(t))
}

// alembicProgram takes a URL and the files of an up and a down migration. Between the two, it prints the outbox's version.
const alembicProgram = `import asyncio, pathlib, sys
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.ext.asyncio import create_async_engine

def migrate(connection, path):
    Operations(MigrationContext.configure(connection)).execute(pathlib.Path(path).read_text())

async def main(url, up, down):
    engine = create_async_engine(url)
    async with engine.begin() as connection:
        await connection.run_sync(migrate, up)
        print((await connection.exec_driver_sql("SELECT spillway.outbox_version()")).scalar())
        await connection.run_sync(migrate, down)
    await engine.dispose()

asyncio.run(main(*sys.argv[1:]))`

func TestOutboxMigrationWithAlembicAndAsyncpg(t *testing.T) {
	t.Parallel()
	tools, python, _ := installed(t)
	database, dir, binary := servers.Postgres(t), t.TempDir(), buildServer(t)
	database.Exec(`CREATE ROLE app`)
	write(t, dir+"/up.sql", run(t, dir, []string{binary, "outbox", "sql", "--single-statement", "--grant", "app"}))
	write(t, dir+"/down.sql", run(t, dir, []string{binary, "outbox", "sql", "--down"}))
	address, err := url.Parse(database.URL())
	must(t, err)
	address.Scheme, address.RawQuery = "postgresql+asyncpg", ""
	out := run(t, dir, []string{python + "/python", "-c", alembicProgram, address.String(), "up.sql", "down.sql"}, "PYTHONPATH="+tools+"/alembic")
	expectValue(t, "version", out, "3\n")
	expectValue(t, "the outbox is removed", database.Holds("to_regnamespace('spillway') IS NULL"), true)
}
