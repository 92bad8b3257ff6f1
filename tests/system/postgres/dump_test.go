//go:build postgres

package postgres

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func runPostgresProgram(t *testing.T, program string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), filepath.Join(servers.Bin(t, "postgresql"), program), args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", program, err, out)
	}
}

// One server connects directly, and the other through a pooler. PostgreSQL and both servers keep running.
func TestServersFollowADumpThatIsRestoredUnderThem(t *testing.T) {
	t.Parallel()
	for name, restore := range map[string]func(t *testing.T, database, dump string){
		"pg_restore --clean": func(t *testing.T, database, dump string) {
			runPostgresProgram(t, "pg_restore", "--clean", "--dbname", database, dump)
		},
		"DROP DATABASE": func(t *testing.T, database, dump string) {
			name, _, _ := strings.Cut(filepath.Base(database), "?")
			runPostgresProgram(t, "psql", "-c", "DROP DATABASE "+name+" WITH (FORCE)", "-c", "CREATE DATABASE "+name, servers.Database(t))
			runPostgresProgram(t, "pg_restore", "--jobs", "2", "--dbname", database, dump)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const count = queue.RollRefs + 2 // fills a page, which servers cache
			database, dump := servers.Database(t), filepath.Join(t.TempDir(), "dump")
			pooler := servers.PgBouncer(t, database, "server_login_retry = 1") // it would wait 15 seconds after a failed login
			u := newUser(t, adminToken, startNode(t, database), startNode(t, pooler))
			u.createQueue("topic", client.TopicConfig{}, client.SubscriptionConfig{})
			u.send("topic", "kept")
			runPostgresProgram(t, "pg_dump", "--schema", "spillway", "--format", "custom", "--file", dump, database)
			u.send("topic", slices.Repeat([]string{"lost"}, count)...)
			var position client.RecordsOptions
			for m, err := range u.PeekAll(t.Context(), "topic", client.PeekOptions{}) {
				u.must(err)
				position.Segment = m.ID.Segment
			}
			read, err := u.ReadRecords(t.Context(), "topic", position)
			u.must(err)
			position.Offset, position.History = read.NextOffset, read.History

			restore(t, database, dump)
			for _, n := range u.nodes {
				wait.For(t, "the server to report the loss", func() bool { return strings.Contains(n.logged(), "lost acknowledged messages") })
			}
			u.consume("topic", "kept") // new messages go to a new segment, and could overtake it
			sent := slices.Repeat([]string{"new"}, count)
			u.send("topic", sent...)
			u.consume("topic", sent...)
			var histories []string
			for _, n := range u.nodes { // requests go to the servers in turn
				read, err := u.ReadRecords(t.Context(), "topic", position)
				u.must(err)
				if !read.PrimaryChanged || read.NextOffset != 1 {
					t.Errorf("a reader got %+v, want a rewind to offset 1", read)
				}
				histories = append(histories, read.History)
				if got := strings.Count(n.logged(), "the database was restored"); got != 1 {
					t.Errorf("a server logged the restore %d times, want once", got)
				}
			}
			if histories[0] != histories[1] {
				t.Errorf("the servers disagree about the history: %q", histories)
			}
		})
	}
}
