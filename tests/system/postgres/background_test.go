//go:build postgres

package postgres

import (
	"context"
	"errors"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// The leader loses the database for good, which looks like a kill to the others. Package background tests how long the move takes.
func TestLeaderMoves(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	t.Cleanup(func() { checkStorage(t, database) })
	proxied, err := url.Parse(database)
	check(t, err)
	link := proxy.New(t, proxied.Host)
	proxied.Host = link.Addr
	leads := func(n *node) bool { return strings.Contains(n.logged(), "leading:") }
	leader := startNode(t, proxied.String())
	atLeader := newUser(t, adminToken, leader)
	wait.For(atLeader, "the first leader", func() bool { return leads(leader) })
	followers := []*node{startNode(t, database), startNode(t, database)}

	atLeader.must(atLeader.CreateTopic(t.Context(), "later", client.TopicConfig{DefaultDelay: new(3.0)}))
	atLeader.must(atLeader.CreateTopic(t.Context(), "ticks", client.TopicConfig{}))
	atLeader.must(atLeader.SetSchedule(t.Context(), "ticks", "s", client.ScheduleConfig{Interval: new(1.0)}))
	atLeader.send("later", "left behind")
	link.Cut()

	u := newUser(t, adminToken, followers...)
	wait.For(u, "another leader", func() bool { return slices.ContainsFunc(followers, leads) })
	ticks := len(u.stored("ticks"))
	wait.For(u, "the schedule and the delayed message", func() bool {
		topic, err := u.GetTopic(t.Context(), "later")
		u.must(err)
		return topic.Messages.Stored == 1 && len(u.stored("ticks")) > ticks
	})
	if leads(followers[0]) && leads(followers[1]) {
		t.Error("both followers have led")
	}
}

// Packages pgnotify and system test that such a notification wakes the long polls of other servers.
func TestSendingNotifiesOtherServers(t *testing.T) {
	t.Parallel()
	database := servers.Database(t)
	u := newUser(t, adminToken, startNodes(t, database, 2)...)
	ctx, cancel := context.WithTimeout(t.Context(), wait.Limit)
	defer cancel()
	conn, err := pgx.Connect(ctx, database)
	check(t, err)
	defer func() { check(t, conn.Close(ctx)) }()
	u.must(conn.Exec(ctx, `LISTEN spillway`))
	topic, err := u.CreateTopic(ctx, "t", client.TopicConfig{})
	check(t, err)
	u.send("t", "wake up")
	for {
		n, err := conn.WaitForNotification(ctx)
		check(t, err)
		if slices.Contains(strings.Fields(n.Payload), "m"+string(topic.ID)) {
			return
		}
	}
}

// compactLater does what the leader would do over the next two days, in a process whose clock runs ahead.
func compactLater(t *testing.T, storage fleet.Storage) (files uint64) {
	t.Helper()
	stores, err := fleet.Open(t.Context(), storage, fleet.OpenOptions{Mode: fleet.ModeRepair})
	check(t, err)
	defer stores.Close()
	var ahead time.Duration
	sys := system.New(system.Deps{
		Meta: stores.Meta, Blob: stores.Blob, Profile: system.PostgreSQL(), Clock: func() time.Time { return time.Now().Add(ahead) },
		Files: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
	})
	for ahead = time.Hour; ahead < 48*time.Hour; ahead += 4 * time.Hour {
		report, err := sys.Compact.Run(t.Context())
		check(t, err)
		files += uint64(report.Files)
	}
	return files
}

func TestRetentionCompactionAndParquetFiles(t *testing.T) {
	t.Parallel()
	storage := fleet.Storage{Postgres: servers.Database(t)}
	u := newUser(t, adminToken, startNodes(t, storage.Postgres, 2)...)
	u.createQueue("kept", client.TopicConfig{Files: new(client.FilesParquet)}, client.SubscriptionConfig{})
	u.createQueue("brief", client.TopicConfig{Retention: &client.Retention{Age: new(3600.0)}}, client.SubscriptionConfig{})
	var bodies []string
	for i := range 40 { // enough to roll the head; payload records and objects alternate
		bodies = append(bodies, strings.Repeat(string(rune('A'+i)), 1+i%2*20_000))
	}
	u.send("kept", bodies...)
	u.send("brief", bodies...)
	u.consume("kept", bodies[:2]...)

	files := compactLater(t, storage)
	u.expectStored("brief")
	u.expectStored("kept", bodies...)
	u.consume("kept", bodies[2:6]...)

	dir := t.TempDir()
	for _, want := range []fleet.CopiedFiles{{Copied: files}, {Existing: files}} {
		if got, err := fleet.CopyFiles(t.Context(), storage, "kept", dir); err != nil || got != want {
			t.Fatalf("copied %+v, %v; want %+v", got, err, want)
		}
	}
	if got := parquetBodies(t, dir); !slices.Equal(got, bodies) {
		t.Errorf("the files hold %.10q, want %.10q", got, bodies)
	}
}

func parquetBodies(t *testing.T, dir string) (bodies []string) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "day=*", "*.parquet"))
	check(t, err)
	for _, path := range paths {
		data, err := os.ReadFile(path)
		check(t, err)
		file, err := parquet.NewReader(strings.NewReader(string(data)), int64(len(data)))
		check(t, err)
		for row, err := file.Next(); !errors.Is(err, io.EOF); row, err = file.Next() {
			check(t, err)
			bodies = append(bodies, string(row.Body))
		}
		check(t, file.Close())
	}
	return bodies
}
