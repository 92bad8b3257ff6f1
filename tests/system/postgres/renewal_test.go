//go:build postgres

package postgres

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	renewedLog = "opened new segments"
	newsTopic  = "&TopicArn=arn:aws:sns:us-east-1:000000000000:news"
)

// idempotentWorker consumes two queues and an SNS topic, and skips every MessageId that it has seen.
type idempotentWorker struct {
	*user
	database, dump string
	// jobs and ordered receive sends, and feed the notifications of the SNS topic.
	jobs, ordered, feed sqsQueue
	seen                map[string]bool
	rounds              int
}

func newIdempotentWorker(t *testing.T, database string, serverCount int) *idempotentWorker {
	w := &idempotentWorker{user: &user{T: t}, database: database, dump: filepath.Join(t.TempDir(), "dump"), seen: make(map[string]bool)}
	w.start(serverCount)
	w.callSNS("CreateTopic&Name=news")
	w.callSNS("Subscribe" + newsTopic + "&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:feed")
	return w
}

func (w *idempotentWorker) start(serverCount int) {
	var nodes []*node
	for range serverCount {
		nodes = append(nodes, startNode(w.T, w.database))
	}
	w.user = newUser(w.T, adminToken, nodes...)
	w.jobs, w.feed = w.createSQSQueue("jobs", nil), w.createSQSQueue("feed", nil)
	w.ordered = w.createSQSQueue("ordered.fifo", map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"})
}

func (w *idempotentWorker) stop() {
	for _, n := range w.nodes {
		w.must(n.Close(w.Context()))
	}
}

func (w *idempotentWorker) takeDump() {
	runPostgresProgram(w.T, "pg_dump", "--schema", "spillway", "--format", "custom", "--file", w.dump, w.database)
}

func (w *idempotentWorker) loadDump() {
	runPostgresProgram(w.T, "pg_restore", "--clean", "--single-transaction", "--dbname", w.database, w.dump)
}

func (w *idempotentWorker) exec(sql string) { runPostgresProgram(w.T, "psql", "-c", sql, w.database) }

// round sends new messages as soon as the servers accept them. It fails the test if the worker skips one.
func (w *idempotentWorker) round() {
	w.Helper()
	for range 2 { // each of two servers gets a send
		w.rounds++
		body := fmt.Sprint("message-", w.rounds)
		wait.NoError(w, "a send", func() error { return w.jobs.send(body, nil) })
		wait.NoError(w, "a send", func() error { return w.ordered.send(body, new("group")) })
		w.callSNS("Publish" + newsTopic + "&Message=" + body)
		for _, q := range []sqsQueue{w.jobs, w.ordered, w.feed} {
			wait.For(w, body+" in "+*q.url, func() bool { return w.process(q, body) })
		}
	}
}

// process receives and deletes one message, and reports whether it has the given body.
func (w *idempotentWorker) process(q sqsQueue, body string) bool {
	out, err := q.api.ReceiveMessage(w.Context(), &sqs.ReceiveMessageInput{QueueUrl: q.url, WaitTimeSeconds: 5})
	w.must(err)
	if len(out.Messages) == 0 {
		return false
	}
	m := out.Messages[0]
	q.delete(m.ReceiptHandle)
	if !strings.Contains(*m.Body, body) {
		return false
	}
	ids := []string{*m.MessageId}
	if notification := new(struct{ MessageID string }); json.Unmarshal([]byte(*m.Body), notification) == nil {
		ids = append(ids, "sns "+notification.MessageID)
	}
	for _, id := range ids {
		if w.seen[id] {
			w.Errorf("the worker skips %s in %s, because it knows the MessageId %s", body, *q.url, id)
		}
		w.seen[id] = true
	}
	return true
}

func (w *idempotentWorker) countLogged(text string) (count int) {
	for _, n := range w.nodes {
		count += strings.Count(n.logged(), text)
	}
	return count
}

func (w *idempotentWorker) wantRenewals(want int) {
	w.Helper()
	if got := w.countLogged(renewedLog); got != want {
		w.Errorf("the servers logged %d renewals, want %d", got, want)
	}
}

func TestServerThatStartsOnADumpReusesNoMessageID(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		restore  func(*idempotentWorker)
		renewals int
	}{
		"pg_restore": {(*idempotentWorker).loadDump, 1},
		"TRUNCATE": {func(w *idempotentWorker) {
			w.exec(`TRUNCATE spillway.settings, spillway.records, spillway.objects, spillway.chunks, spillway.unpublished`)
			runPostgresProgram(w.T, "pg_restore", "--data-only", "--single-transaction", "--dbname", w.database, w.dump)
		}, 1},
		"a server has stopped before it renewed": {func(w *idempotentWorker) {
			w.loadDump()
			stores, err := fleet.Open(w.Context(), fleet.Storage{Postgres: w.database}, fleet.OpenOptions{Mode: fleet.ModeServe})
			w.must(err)
			stores.Close()
		}, 1},
		"after a takeover": {func(w *idempotentWorker) {
			w.loadDump()
			w.must(fleet.TakeOver(w.Context(), fleet.Storage{Postgres: w.database}, fleet.TakeoverOptions{}))
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newIdempotentWorker(t, servers.Database(t), 1)
			w.takeDump()
			w.round()
			w.stop()
			c.restore(w)
			w.start(2)
			w.round()
			w.wantRenewals(c.renewals)
			w.stop()
			checkStorage(t, w.database)
		})
	}
}

func TestRunningServersReuseNoMessageIDAfterADumpIsLoaded(t *testing.T) {
	t.Parallel()
	w := newIdempotentWorker(t, servers.Database(t), 2)
	w.takeDump()
	w.round()
	w.loadDump()
	w.round()
	w.loadDump()
	w.round()
	w.takeDump() // this one says that its segments were renewed
	w.round()
	w.loadDump()
	w.round()
	w.stop()
	checkStorage(t, w.database)
}

func TestOnlyALoadedDumpIsRenewed(t *testing.T) {
	t.Parallel()
	primary := servers.Postgres(t)
	standby := primary.Standby(t, true)
	w := newIdempotentWorker(t, servers.FailoverURL(primary, standby), 1)
	awaitServer := func(text string) {
		wait.For(t, "the log to say "+text, func() bool { return w.countLogged(text) > 0 })
		w.round()
	}
	w.takeDump()
	w.round()
	w.wantRenewals(0)
	w.loadDump()
	w.round()
	w.exec(`VACUUM FULL spillway.records`)
	w.round()
	primary.Stop()
	primary.Start()
	awaitServer("the database has restarted")
	primary.Crash()
	standby.Promote()
	awaitServer("the database has failed over")
	w.wantRenewals(1)
	w.stop()
	w.start(1)
	w.wantRenewals(0)
}

func TestSendsWaitForAFailingRenewalOnlyUntilItIsGivenUp(t *testing.T) {
	t.Parallel()
	w := newIdempotentWorker(t, servers.Database(t), 1)
	w.exec(`CREATE FUNCTION spillway.fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''planted''; END';
		CREATE TRIGGER fail BEFORE UPDATE ON spillway.settings FOR EACH ROW WHEN (NEW.name = 'segment_renewal') EXECUTE FUNCTION spillway.fail()`)
	w.takeDump()
	w.loadDump()
	wait.NoError(t, "a send", func() error { return w.jobs.send("first", nil) })
	if got := w.countLogged("cannot open new segments"); got != 1 {
		t.Errorf("when a send succeeded, the server had given up %d times, want once", got)
	}
	w.stop()
	w.exec(`DROP TRIGGER fail ON spillway.settings`)
	w.start(1)
	w.wantRenewals(1)
}

func TestDamagedTopicDoesNotPreventTheRenewal(t *testing.T) {
	t.Parallel()
	w := newIdempotentWorker(t, servers.Database(t), 1)
	w.createSQSQueue("broken", nil)
	w.exec(`UPDATE spillway.records SET frame = 'damaged' WHERE key = 'n\000broken'::bytea`)
	w.takeDump()
	w.round()
	w.loadDump()
	w.round()
	if w.countLogged("except for damaged topics") != 1 || w.countLogged("Topic:broken") != 1 {
		t.Error("the log does not name the damaged topic")
	}
}
