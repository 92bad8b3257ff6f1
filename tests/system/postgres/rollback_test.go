//go:build postgres

package postgres

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// A failover to a lagging standby gives the offsets of lost messages to new ones. A server that has kept running must not
// return the lost messages from its cache in their place.
func TestServerForgetsMessagesThatAFailoverHasLost(t *testing.T) {
	t.Parallel()
	const count = 2*queue.RollRefs + 2
	database := servers.Database(t)
	u := newUser(t, adminToken, startNodes(t, database, 1)...)
	admin, err := pgx.Connect(t.Context(), database)
	check(t, err)
	defer func() { _ = admin.Close(t.Context()) }()
	holdsOnly := func(body string) func() bool {
		return func() bool {
			var got []string
			for m, err := range u.PeekAll(t.Context(), "topic", client.PeekOptions{}) {
				u.must(err)
				data, err := m.Bytes(t.Context())
				u.must(err)
				got = append(got, string(data))
			}
			return slices.Equal(got, slices.Repeat([]string{body}, count))
		}
	}

	u.createQueue("topic", client.TopicConfig{}, client.SubscriptionConfig{})
	u.must(admin.Exec(t.Context(), `CREATE TEMPORARY TABLE standby AS TABLE spillway.records`))
	u.send("topic", slices.Repeat([]string{"lost"}, count)...)
	wait.For(u, "the first messages", holdsOnly("lost"))

	u.must(admin.Exec(t.Context(), `TRUNCATE spillway.records; INSERT INTO spillway.records TABLE standby`))
	u.must(admin.Exec(t.Context(), `SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity
		WHERE datname = current_database() AND application_name = 'spillway'`))
	wait.For(u, "the server to reconnect", func() bool {
		_, err := u.Peek(t.Context(), "topic", client.PeekOptions{})
		return err == nil
	})
	u.send("topic", slices.Repeat([]string{"new"}, count)...)
	wait.For(u, "the new messages", holdsOnly("new"))
}
