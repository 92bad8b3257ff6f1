//go:build postgres

package fleet_test

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestMain(m *testing.M) { servers.Main(m) }

// syncLog is a log that a test can read while a server writes it.
type syncLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *syncLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *syncLog) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), text)
}

// tryStart starts a server that runs until the test ends.
func tryStart(t *testing.T, storage fleet.Storage, log io.Writer) (*server.Server, error) {
	s, err := fleet.Start(t.Context(), storage, server.Config{
		Access: server.Access{Listen: "127.0.0.1:0"}, Logger: slog.New(slog.NewTextHandler(log, nil)),
	})
	if err == nil {
		t.Cleanup(func() {
			if err := s.Close(context.Background()); err != nil {
				t.Error(err)
			}
		})
	}
	return s, err
}

// startAtOnce starts n servers concurrently.
func startAtOnce(t *testing.T, n int, storage fleet.Storage) []*server.Server {
	t.Helper()
	all := make([]*server.Server, n)
	var starting sync.WaitGroup
	for i := range all {
		starting.Go(func() {
			var err error
			if all[i], err = tryStart(t, storage, io.Discard); err != nil {
				t.Error(err)
			}
		})
	}
	starting.Wait()
	if t.Failed() {
		t.FailNow()
	}
	return all
}

func send(t *testing.T, method, url, body string) (status int, response string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	req.Close = true // a server's shutdown would wait for a connection that was opened but not used
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close() //nolint:errcheck // it was only read
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

func mustSend(t *testing.T, method, url, body string) string {
	t.Helper()
	status, response := send(t, method, url, body)
	if status >= http.StatusMultipleChoices {
		t.Fatalf("%s %s: got %d: %s", method, url, status, response)
	}
	return response
}

// presignUpload creates the topic t, and returns an upload of 4 bytes to it.
func presignUpload(t *testing.T, s *server.Server) wire.Upload {
	t.Helper()
	mustSend(t, http.MethodPut, s.URL()+"/v1/topics/t", "{}")
	var response wire.UploadsAnswer
	text := mustSend(t, http.MethodPost, s.URL()+"/v1/topics/t/uploads", `{"objects": [{"size": 4}]}`)
	if err := json.Unmarshal([]byte(text), &response); err != nil || len(response.Uploads) != 1 {
		t.Fatalf("got %s, %v, want one upload", text, err)
	}
	return response.Uploads[0]
}

// assertRefused asserts that everything that opens the storage fails with a Conflict that contains the reason.
func assertRefused(t *testing.T, storage fleet.Storage, reason string) {
	t.Helper()
	check := func(options fsck.Options) error {
		_, err := fleet.Check(t.Context(), storage, options, nil, new(findings))
		return err
	}
	_, startErr := tryStart(t, storage, io.Discard)
	for name, err := range map[string]error{
		"serve": startErr, "fsck": check(fsck.Options{}), "fsck --repair": check(fsck.Options{Repair: true}),
		"serve --check": fleet.ReadRecords(t.Context(), storage, func(dryrun.Records) error { return nil }),
	} {
		if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), reason) {
			t.Errorf("%s: got %v, want a Conflict with %q", name, err, reason)
		}
	}
}

// awaitReadiness waits for a status of /readyz, and then expects a line in the metrics.
func awaitReadiness(t *testing.T, s *server.Server, want int, metric string) {
	t.Helper()
	wait.For(t, http.StatusText(want), func() bool {
		status, _ := send(t, http.MethodGet, s.URL()+"/readyz", "")
		return status == want
	})
	if metrics := mustSend(t, http.MethodGet, s.URL()+"/metrics", ""); !strings.Contains(metrics, "\n"+metric+"\n") {
		t.Errorf("/metrics lacks %q", metric)
	}
}

func TestServersStartAtOnceAndAcceptEachOthersURLs(t *testing.T) {
	all := startAtOnce(t, 3, fleet.Storage{Postgres: servers.Database(t)})
	stranger := startAtOnce(t, 1, fleet.Storage{Postgres: servers.Database(t)})[0]
	for i, s := range all {
		path := strings.TrimPrefix(presignUpload(t, s).URL, s.URL())
		if status, _ := send(t, http.MethodPut, stranger.URL()+path, "body"); status != http.StatusForbidden {
			t.Errorf("a server on another database responded with %d, want 403", status)
		}
		mustSend(t, http.MethodPut, all[(i+1)%len(all)].URL()+path, "body")
	}
}

func TestUnfinishedRestoreIsRefused(t *testing.T) {
	storage := fleet.Storage{Postgres: servers.Database(t)}
	stores, err := fleet.Open(t.Context(), storage, fleet.OpenOptions{Mode: fleet.ModeRestore})
	if err != nil {
		t.Fatal(err)
	}
	defer stores.Close()
	if _, err := stores.DB.Setting(t.Context(), "restore", []byte("unfinished")); err != nil {
		t.Fatal(err)
	}
	assertRefused(t, storage, "a restore into this database is unfinished")
}

func TestStartWaitsForTheDatabaseAndReadinessFollowsIt(t *testing.T) {
	database := servers.Postgres(t)
	storage := fleet.Storage{Postgres: database.URL()}
	database.Stop()
	_, err := fleet.Open(t.Context(), storage, fleet.OpenOptions{Mode: fleet.ModeServe, Wait: time.Millisecond})
	if !queue.Is(err, queue.KindUnavailable) || !strings.Contains(err.Error(), database.Addr()) {
		t.Fatalf("got %v, want Unavailable with the address when the wait has ended", err)
	}

	var (
		s        *server.Server
		log      syncLog
		starting sync.WaitGroup
	)
	starting.Go(func() { s, err = tryStart(t, storage, &log) })
	wait.For(t, "the log line about the wait", func() bool { return log.count("waiting for it") > 0 })
	database.Start()
	starting.Wait()
	if err != nil {
		t.Fatal(err)
	}
	if waits, warnings := log.count("waiting for it"), log.count("no synchronous standby"); waits != 1 || warnings != 1 {
		t.Errorf("got %d lines about the wait and %d about the standby, want one of each", waits, warnings)
	}

	awaitReadiness(t, s, http.StatusOK, "spillway_postgres_synchronous_replication 0")
	database.Stop()
	awaitReadiness(t, s, http.StatusServiceUnavailable, "spillway_postgres_up 0")
	database.Start()
	awaitReadiness(t, s, http.StatusOK, "spillway_postgres_up 1")
	mustSend(t, http.MethodPut, s.URL()+"/v1/topics/t", "{}")
}

func TestDeploymentIDBelongsToTheDatabase(t *testing.T) {
	wantDeploymentsToFollowStorage(t, fleet.Storage{Postgres: servers.Database(t)}, fleet.Storage{Postgres: servers.Database(t)})
}

func TestReadinessFollowsTheTablesAndTheDeployment(t *testing.T) {
	address := servers.Database(t)
	s := startAtOnce(t, 1, fleet.Storage{Postgres: address})[0]
	admin, err := pgx.Connect(t.Context(), address)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close(t.Context()) //nolint:errcheck // the test is over
	for _, step := range []struct {
		sql    string
		status int
		metric string
	}{
		{`BEGIN; LOCK spillway.records IN SHARE MODE`, http.StatusServiceUnavailable, "spillway_postgres_up 0"},
		{`ROLLBACK`, http.StatusOK, "spillway_postgres_up 1"},
		{`UPDATE spillway.settings SET value = 'other' WHERE name = 'deployment'`, http.StatusServiceUnavailable, "spillway_postgres_up 0"},
	} {
		if _, err := admin.Exec(t.Context(), step.sql); err != nil {
			t.Fatal(err)
		}
		awaitReadiness(t, s, step.status, step.metric)
	}
	if status, response := send(t, http.MethodPut, s.URL()+"/v1/topics/t", "{}"); status != http.StatusServiceUnavailable {
		t.Errorf("a write to another deployment's database returned %d: %s", status, response)
	}
}
