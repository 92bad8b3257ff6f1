//go:build postgres

package scaleout

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	httpSenders   = 64
	httpConsumers = 4
)

// deployment is one row of the table.
type deployment struct {
	segments, servers int
	ownership         string
}

// postgresSample adds the writing transactions for 1,000 messages to a sample, and how many of those were notifications.
type postgresSample struct {
	sample
	transactions, notifications float64
}

// TestServersOnPostgreSQL counts the transactions that take a transaction ID. The size of a group commit depends on the
// machine's load, so the test asserts only that every message arrives.
func TestServersOnPostgreSQL(t *testing.T) {
	deployments := []deployment{{4, 4, "on"}}
	if full() {
		deployments = []deployment{{1, 1, "on"}, {1, 4, "off"}, {1, 4, "on"}, {4, 1, "on"}, {4, 4, "off"}, {4, 4, "on"}}
	}
	binary := process.Build(t)
	rows := [][]string{{
		"segments", "servers", "ownership", "writing transactions per 1,000 messages", "of which notifications", "against one server",
		"p50 of a send", "messages a second",
	}}
	var alone postgresSample
	for _, d := range deployments {
		t.Run(fmt.Sprintf("segments=%d,servers=%d,%s", d.segments, d.servers, d.ownership), func(t *testing.T) {
			s := d.measureStarts(t, binary)
			ratio := ""
			if d.servers == 1 {
				alone = s
			} else if alone.transactions > 0 {
				ratio = fmt.Sprintf("%.1f×", s.transactions/alone.transactions)
			}
			rows = append(rows, []string{
				strconv.Itoa(d.segments), strconv.Itoa(d.servers), d.ownership, fmt.Sprintf("%.0f", s.transactions),
				fmt.Sprintf("%.0f", s.notifications), ratio, fmt.Sprintf("%.1f ms", s.sendP50.Seconds()*1000), fmt.Sprintf("%.0f", s.perSecond),
			})
		})
	}
	report(t, "servers on PostgreSQL", rows)
}

// measureStarts returns the median of several fresh starts. The IDs of a topic decide whether its head and cursor share a
// committer, which changes the number of transactions.
func (d deployment) measureStarts(t *testing.T, binary string) postgresSample {
	samples := make([]postgresSample, 1)
	if full() {
		samples = make([]postgresSample, 5)
	}
	for i := range samples {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			samples[i] = d.measure(t, binary)
			t.Logf("%.0f transactions", samples[i].transactions)
		})
	}
	return median(samples)
}

// measure starts the deployment on a new database. Of three samples, it returns the one with the median of transactions.
func (d deployment) measure(t *testing.T, binary string) postgresSample {
	postgres := servers.Postgres(t, "shared_preload_libraries=pg_stat_statements")
	postgres.Exec(`CREATE EXTENSION pg_stat_statements`)
	statistics, err := pgx.Connect(t.Context(), postgres.URL())
	check(t, err)
	defer func() { check(t, statistics.Close(t.Context())) }()

	var flags []string
	if d.ownership == "off" {
		flags = []string{"--ownership=false"}
	}
	cluster := make([]*process.Server, d.servers)
	for i := range cluster {
		cluster[i] = process.NewWith(t, process.Options{Binary: binary, Args: process.PostgresArgs(postgres.URL(), flags...)})
		cluster[i].Start()
	}
	api, err := client.New(cluster[0].URL(), client.Options{})
	check(t, err)
	defer api.Close()
	scaling := &client.Scaling{MinSegments: client.Of(d.segments), MaxSegments: client.Of(d.segments)}
	_, err = api.CreateTopic(t.Context(), topicName, client.TopicConfig{Scaling: scaling})
	check(t, err)
	_, err = api.CreateSubscription(t.Context(), topicName, subscriptionName, client.SubscriptionConfig{})
	check(t, err)

	l := &load{t: t}
	defer l.finish()
	for i := range httpSenders {
		l.addSender(httpSender(cluster[i%d.servers]))
	}
	for i := range httpConsumers {
		l.addConsumer(func() (int, error) { return receiveByHTTP(cluster[i%d.servers]) })
	}
	if d.servers > 1 && d.ownership == "on" {
		wait.For(t, "every segment has an owner", func() bool { return ownedSegments(t, cluster[0]) == d.segments })
		time.Sleep(time.Second) // the other servers read the assignments with their next heartbeat
	}
	l.measure(time.Second) // opens connections and fills caches

	samples := make([]postgresSample, 3)
	for i := range samples {
		transactionsBefore, notificationsBefore := countWrites(t, statistics)
		s := l.measure(time.Duration(process.Number(t, "SPILLWAY_SCALEOUT_SECONDS", 1)) * time.Second)
		transactions, notifications := countWrites(t, statistics)
		thousands := s.messages / 1000
		samples[i] = postgresSample{s, (transactions - transactionsBefore) / thousands, (notifications - notificationsBefore) / thousands}
	}
	return median(samples)
}

func median(samples []postgresSample) postgresSample {
	slices.SortFunc(samples, func(a, b postgresSample) int { return cmp.Compare(a.transactions, b.transactions) })
	return samples[len(samples)/2]
}

func ownedSegments(t *testing.T, server *process.Server) (n int) {
	response, err := (&http.Client{Transport: server.Pool}).Get(server.URL() + "/v1/servers")
	check(t, err)
	defer func() { _ = response.Body.Close() }()
	var list wire.ServerList
	check(t, json.NewDecoder(response.Body).Decode(&list))
	for _, s := range list.Servers {
		n += len(s.Segments)
	}
	return n
}

// countWrites returns the transaction IDs that the database has assigned, and the notifications, each of which takes one.
func countWrites(t *testing.T, conn *pgx.Conn) (transactions, notifications float64) {
	row := conn.QueryRow(t.Context(), `SELECT pg_snapshot_xmax(pg_current_snapshot())::text::float8, coalesce(sum(calls), 0)::float8
		FROM pg_stat_statements WHERE query LIKE $1`, "%pg_notify(%")
	check(t, row.Scan(&transactions, &notifications))
	return transactions, notifications
}

func httpSender(server *process.Server) func() error {
	random := make([]byte, bodyBytes*3/4)
	_, _ = rand.Read(random) // it never fails
	request := fmt.Appendf(nil, `{"messages": [{"body": %q}]}`, base64.StdEncoding.EncodeToString(random))
	return func() error {
		_, err := post(server, "/messages", request)
		return err
	}
}

func receiveByHTTP(server *process.Server) (int, error) {
	const subscription = "/subscriptions/" + subscriptionName
	response, err := post(server, subscription+"/claims", []byte(`{"max_messages": 100, "wait": 1}`))
	if err != nil {
		return 0, err
	}
	var claim struct{ Messages []struct{ Receipt string } }
	if err := json.Unmarshal(response, &claim); err != nil || len(claim.Messages) == 0 {
		return 0, err
	}
	var receipts []string
	for _, m := range claim.Messages {
		receipts = append(receipts, m.Receipt)
	}
	request, err := json.Marshal(map[string][]string{"receipts": receipts})
	if err != nil {
		return 0, err
	}
	_, err = post(server, subscription+"/ack", request)
	return len(receipts), err
}

// post sends JSON to a path below the topic, without an SDK. It fails if the request or any of its entries does.
func post(server *process.Server, path string, request []byte) ([]byte, error) {
	plain := http.Client{Transport: server.Pool}
	response, err := plain.Post(server.URL()+"/v1/topics/"+topicName+path, "application/json", bytes.NewReader(request))
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusMultipleChoices || bytes.Contains(body, []byte(`"error":`)) {
		return nil, fmt.Errorf("%s: %s: %s", path, response.Status, body)
	}
	return body, err
}
