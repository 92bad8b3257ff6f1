//go:build postgres

package vacuum

import (
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestMain(m *testing.M) { servers.Main(m) }

// maxGrowth is how many more buffers a message may cost for each earlier message since vacuum was held back. Some
// growth remains: when a row moves to another page, the primary key's check for duplicates visits all its versions. One
// statement that visits them for every message would add 0.13.
const maxGrowth = 0.2

// TestHeldBackVacuum produces, claims and acknowledges single messages, first with vacuum working and then in four rounds
// with vacuum held back. It repeats those after a vacuum, when new versions go into free space instead of the table's end.
// SPILLWAY_VACUUM_MESSAGES is the size of a round. SPILLWAY_VACUUM_BINARY names another build to measure instead of this one.
func TestHeldBackVacuum(t *testing.T) {
	const rounds = 4
	size := process.Number(t, "SPILLWAY_VACUUM_MESSAGES", 500)
	postgres := servers.Postgres(t, "shared_preload_libraries=pg_stat_statements")
	postgres.Exec(`CREATE EXTENSION pg_stat_statements`)
	postgres.Exec(`CREATE DATABASE other`)
	server := process.NewWith(t, process.Options{Binary: os.Getenv("SPILLWAY_VACUUM_BINARY"), Args: process.PostgresArgs(postgres.URL())})
	server.Start()
	api, err := client.New(server.URL(), client.Options{})
	check(t, err)
	defer api.Close()
	_, err = api.CreateTopic(t.Context(), "orders", client.TopicConfig{Scaling: &client.Scaling{MinSegments: client.Of(1), MaxSegments: client.Of(1)}})
	check(t, err)
	_, err = api.CreateSubscription(t.Context(), "orders", "billing", client.SubscriptionConfig{})
	check(t, err)

	statistics := connect(t, postgres.URL())
	measure := func() (buffers float64) {
		_, err := statistics.Exec(t.Context(), `SELECT pg_stat_statements_reset()`)
		check(t, err)
		for range size {
			passMessage(t, api)
		}
		return report(t, statistics, size)
	}
	t.Log("vacuum is not held back")
	normal := measure()

	holder := connect(t, strings.Replace(postgres.URL(), "/postgres?", "/other?", 1))
	for _, table := range []string{"a new table", "a vacuumed table"} {
		_, err = holder.Exec(t.Context(), `BEGIN; SELECT pg_current_xact_id()`)
		check(t, err)
		var last float64
		for round := range rounds {
			t.Logf("vacuum is held back in %s: messages %d to %d", table, round*size+1, (round+1)*size)
			last = measure()
		}
		if growth := (last - normal) / ((rounds - 0.5) * float64(size)); growth > maxGrowth {
			t.Errorf("in %s, each message adds %.3f buffers to the cost of the next, want at most %v", table, growth, maxGrowth)
		}
		_, err = holder.Exec(t.Context(), `ROLLBACK`)
		check(t, err)
		postgres.Exec(`VACUUM spillway.records`)
	}
}

func passMessage(t *testing.T, api *client.Client) {
	_, err := api.Produce(t.Context(), "orders", []client.Message{{Body: make([]byte, 100)}}, client.Guard{})
	check(t, err)
	got, err := api.Claim(t.Context(), "orders", "billing", client.ClaimOptions{MaxMessages: 1})
	if err != nil || len(got) != 1 {
		t.Fatalf("claimed %d messages: %v", len(got), err)
	}
	errs, err := api.Ack(t.Context(), "orders", "billing", []client.Receipt{got[0].Receipt})
	if err != nil || errs[0] != nil {
		t.Fatal(err, errs)
	}
}

// report logs the cost of each statement on the table of records, and returns the total buffers for one message.
func report(t *testing.T, statistics *pgx.Conn, messages int) (total float64) {
	rows, _ := statistics.Query(t.Context(), `SELECT regexp_replace(query, '\s+', ' ', 'g'), calls / $1::float8,
		(shared_blks_hit + shared_blks_read) / $1::float8, total_exec_time / $1::float8
		FROM pg_stat_statements WHERE query LIKE '%.records%' ORDER BY 3 DESC`, messages) // ForEachRow returns the error
	var statement string
	var calls, buffers, millis, totalMillis float64
	_, err := pgx.ForEachRow(rows, []any{&statement, &calls, &buffers, &millis}, func() error {
		total, totalMillis = total+buffers, totalMillis+millis
		if buffers >= 1 {
			t.Logf("  %8.1f buffers %6.3f ms %5.2f calls  %.40s … %s", buffers, millis, calls, statement, statement[max(0, len(statement)-40):])
		}
		return nil
	})
	check(t, err)
	if total == 0 {
		t.Fatal("pg_stat_statements has no statement on the table of records")
	}
	t.Logf("  %8.1f buffers %6.3f ms for each message", total, totalMillis)
	return total
}

func connect(t *testing.T, url string) *pgx.Conn {
	conn, err := pgx.Connect(t.Context(), url)
	check(t, err)
	t.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
	return conn
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
