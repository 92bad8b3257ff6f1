//go:build postgres

package scaleout

import (
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	// quietTime outlasts the two seconds for which a topic's settings are cached.
	quietTime     = 2100 * time.Millisecond
	quietMessages = 7
)

// placement says which servers the sender and the consumer use. Server 0 is the topic's owner.
type placement struct {
	name                      string
	servers, sender, consumer int
}

// TestRoundTripsOfAQuietMessage counts the round trips to the database between the send of a message and its delivery to a
// consumer that is waiting.
func TestRoundTripsOfAQuietMessage(t *testing.T) {
	binary, postgres := serverBinary(t), servers.Postgres(t)
	// Each placement has its own servers, so that its messages do not warm the caches and connections of another.
	var deployments []*recordedDeployment
	for _, p := range []placement{
		{name: "one_server", servers: 1},
		{name: "both_at_the_owner", servers: 2},
		{name: "both_at_another_server", servers: 2, sender: 1, consumer: 1},
		{name: "sender_at_the_owner", servers: 2, consumer: 1},
		{name: "consumer_at_the_owner", servers: 2, sender: 1},
		{name: "three_servers", servers: 3, sender: 1, consumer: 2},
	} {
		deployments = append(deployments, startRecorded(t, binary, postgres, p))
	}
	background := recordBackground(deployments)
	for _, c := range []struct {
		name                   string
		protocol               protocol
		atOwner, anotherServer int
	}{
		{"http", plainHTTP{}, 2, 3},
		{"fifo", sqs{keyed: true, fifo: true}, 4, 4},
	} {
		t.Run(c.name, func(t *testing.T) {
			var topics []*quietTopic
			for _, d := range deployments {
				topics = append(topics, d.createTopic(t, c.protocol))
			}
			for i := range quietMessages {
				for _, topic := range topics {
					topic.startReceive(t)
				}
				stayQuiet(i)
				for _, topic := range topics {
					topic.deliver(t)
				}
			}
			for i, d := range deployments {
				limit := c.anotherServer
				// A sender that is not the owner involves two servers, each of which refreshes the topic's settings.
				if d.placement.sender == 0 {
					limit = c.atOwner
				}
				trips := usualTrips(topics[i].deliveries, background)
				t.Logf("%s, with server %d as the owner:\n%s", d.placement.name, topics[i].owner, formatTrips(trips))
				if len(trips) == 0 || len(trips) > limit {
					t.Errorf("%s: %d round trips, want 1 to %d", d.placement.name, len(trips), limit)
				}
			}
		})
	}
}

// stayQuiet sleeps for at least quietTime. Background tasks repeat after whole seconds, so it ends in another part of the second
// for each message.
func stayQuiet(message int) {
	phase := time.Duration(3*message%quietMessages) * time.Second / quietMessages
	time.Sleep(time.Until(time.Now().Add(quietTime - phase).Truncate(time.Second).Add(time.Second + phase)))
}

// recordedDeployment is the servers of a placement, on a database of their own behind a recorder.
type recordedDeployment struct {
	placement placement
	recorder  recorder
	servers   []*process.Server
}

func startRecorded(t *testing.T, binary string, postgres *servers.PostgresServer, p placement) *recordedDeployment {
	postgres.Exec("CREATE DATABASE " + p.name)
	d := &recordedDeployment{placement: p}
	for i := range p.servers {
		url := strings.Replace(postgres.URL(), postgres.Addr()+"/postgres", d.recorder.listen(t, i, postgres.Addr())+"/"+p.name, 1)
		d.servers = append(d.servers, startServer(t, binary, url))
	}
	return d
}

// recordBackground returns the round trips that the servers make while they have no topic, such as health checks.
func recordBackground(deployments []*recordedDeployment) (trips []roundTrip) {
	for _, d := range deployments {
		d.recorder.start()
	}
	time.Sleep(quietTime)
	for _, d := range deployments {
		trips = append(trips, d.recorder.stop()...)
	}
	return trips
}

func (d *recordedDeployment) createTopic(t *testing.T, p protocol) *quietTopic {
	q := &quietTopic{protocol: p, name: p.create(t, d.servers[0], 1), recorder: &d.recorder, received: make(chan received, 1)}
	if len(d.servers) > 1 {
		wait.For(t, "the servers agree on the topic's owner", func() bool {
			q.owner = d.agreedOwner(t, q.name)
			return q.owner >= 0
		})
	}
	q.sender = d.servers[(q.owner+d.placement.sender)%len(d.servers)]
	q.consumer = d.servers[(q.owner+d.placement.consumer)%len(d.servers)]
	return q
}

// agreedOwner returns the index of the server that all servers name as a topic's owner, or -1.
func (d *recordedDeployment) agreedOwner(t *testing.T, topic string) int {
	var ids, owners []string
	for _, server := range d.servers {
		response, err := (&http.Client{Transport: server.Pool}).Get(server.URL() + "/v1/topics/" + topic)
		check(t, err)
		check(t, response.Body.Close())
		ids = append(ids, response.Header.Get(wire.HeaderServer))
		owners = append(owners, response.Header.Get(wire.HeaderOwner))
	}
	if owners[0] == "" || slices.Min(owners) != slices.Max(owners) {
		return -1
	}
	return slices.Index(ids, owners[0])
}

// quietTopic carries one message at a time.
type quietTopic struct {
	protocol         protocol
	name             string
	recorder         *recorder
	owner            int
	sender, consumer *process.Server
	received         chan received
	// deliveries has the round trips during each delivery so far.
	deliveries [][]roundTrip
}

type received struct {
	receipts []string
	err      error
	trips    []roundTrip
}

func (q *quietTopic) startReceive(t *testing.T) {
	go func() {
		receipts, err := q.protocol.receive(t.Context(), q.consumer, q.name)
		q.received <- received{receipts, err, q.recorder.stop()}
	}()
}

// deliver sends a message to the consumer that startReceive has started, and acknowledges it.
func (q *quietTopic) deliver(t *testing.T) {
	q.recorder.start()
	check(t, q.protocol.send(t.Context(), q.sender, q.name))
	r := wait.Receive(t, "the delivery", q.received)
	check(t, r.err)
	if len(r.receipts) != 1 {
		t.Fatalf("the consumer received %d messages, want 1", len(r.receipts))
	}
	q.deliveries = append(q.deliveries, r.trips)
	check(t, q.protocol.ack(t.Context(), q.consumer, q.name, r.receipts))
}

// usualTrips returns the round trips that occurred during most deliveries. That also removes the background tasks that are too
// rare for recordBackground. The minimum would do so too, but would accept a delivery whose caches a job happened to refresh.
func usualTrips(deliveries [][]roundTrip, background []roundTrip) (usual []roundTrip) {
	type occurrence struct {
		statements string
		repetition int
	}
	seen := make(map[occurrence]int)
	for _, trips := range deliveries {
		repetitions := make(map[string]int)
		for _, trip := range withoutBackground(trips, background) {
			statements := fmt.Sprint(trip.server, trip.statements)
			repetitions[statements]++
			o := occurrence{statements, repetitions[statements]}
			seen[o]++
			if seen[o] == len(deliveries)/2+1 {
				usual = append(usual, trip)
			}
		}
	}
	return usual
}

// withoutBackground removes the round trips that idle servers make too. A ping belongs to the next round trip of its connection.
func withoutBackground(trips, background []roundTrip) (kept []roundTrip) {
	keep := make(map[net.Conn]bool)
	for _, trip := range slices.Backward(trips) {
		if trip.statements[0] != "-- ping" {
			keep[trip.connection] = !slices.ContainsFunc(background, trip.equal)
		}
		if keep[trip.connection] {
			kept = append(kept, trip)
		}
	}
	slices.Reverse(kept)
	return kept
}

func formatTrips(trips []roundTrip) string {
	var b strings.Builder
	for _, trip := range trips {
		fmt.Fprintf(&b, "server %d: %s\n", trip.server, strings.ReplaceAll(strings.Join(trip.keys, ", "), "\x00", " "))
		for _, statement := range trip.statements {
			fmt.Fprintf(&b, "\t%.120s\n", statement)
		}
	}
	return b.String()
}
