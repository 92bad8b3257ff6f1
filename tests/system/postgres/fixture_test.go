//go:build postgres

package postgres

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestMain(m *testing.M) { servers.Main(m) }

const (
	adminToken  = "admin-token-of-at-least-32-characters"
	tenantToken = "tenant-token-of-at-least-32-characters"
	accessKey   = "TESTKEY"
	signingKey  = "a-signing-key-for-the-tests"
)

// node is one server, with its log.
type node struct {
	*server.Server
	// plainURL leads to the server without TLS.
	plainURL string

	mu  sync.Mutex // guards log
	log strings.Builder
}

func (n *node) Write(line []byte) (int, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.log.Write(line)
}

func (n *node) logged() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.log.String()
}

func startNode(t *testing.T, database string, configure ...func(*server.Config)) *node {
	t.Helper()
	n := new(node)
	tenant := rest.Token{Name: "tenant", Secret: tenantToken, Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"tenant-"}}
	config := server.Config{
		Access: server.Access{Listen: "127.0.0.1:0", Token: adminToken, Tokens: []rest.Token{tenant}, Keys: sqsKeys(t)},
		Logger: slog.New(slog.NewTextHandler(n, nil)), SQSNoCooldown: true,
		Triggers: target.Options{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}},
	}
	for _, change := range configure {
		change(&config)
	}
	var err error
	n.Server, err = fleet.Start(t.Context(), fleet.Storage{Postgres: database}, config)
	check(t, err)
	n.plainURL = n.URL()
	t.Cleanup(func() {
		if err := n.Close(context.Background()); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Logf("the log of %s:\n%s", n.URL(), n.logged())
		}
	})
	return n
}

func sqsKeys(t *testing.T) sqsauth.Keys {
	t.Helper()
	keys, err := sqsauth.Parse("the test", "[test]\nrights = admin\naws_access_key_id = "+accessKey+"\naws_secret_access_key = "+signingKey)
	check(t, err)
	return keys
}

// startNodes starts servers on a database, and checks the database when they have stopped.
func startNodes(t *testing.T, database string, n int) (nodes []*node) {
	t.Helper()
	t.Cleanup(func() { checkStorage(t, database) })
	for range n {
		nodes = append(nodes, startNode(t, database))
	}
	return nodes
}

func checkStorage(t *testing.T, database string) {
	summary, err := fleet.Check(context.Background(), fleet.Storage{Postgres: database}, fsck.Options{Data: true}, nil, failOnFinding{t})
	if err != nil || summary.Topics == 0 {
		t.Errorf("fsck: %+v, %v", summary, err)
	}
}

type failOnFinding struct{ t *testing.T }

func (f failOnFinding) Found(finding *fsck.Finding) error {
	f.t.Errorf("fsck: %+v", finding)
	return nil
}

func (failOnFinding) Progress(*fsck.Summary) error { return nil }

// user makes requests through a load balancer of its own, so that no two in a row reach the same server.
type user struct {
	*client.Client
	*testing.T
	url   string
	nodes []*node
}

func newUser(t *testing.T, token string, nodes ...*node) *user {
	t.Helper()
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.plainURL)
	}
	u := &user{T: t, url: proxy.RoundRobin(t, urls...), nodes: nodes}
	var err error
	u.Client, err = client.New(u.url, client.Options{Token: token})
	check(t, err)
	t.Cleanup(u.Close)
	return u
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// must ends the test if the last of a call's results is an error.
func (u *user) must(results ...any) {
	u.Helper()
	if err, failed := results[len(results)-1].(error); failed {
		u.Fatal(err)
	}
}

// subscription is the name of the subscription that createQueue creates.
const subscription = "s"

func (u *user) createQueue(topic string, config client.TopicConfig, sub client.SubscriptionConfig) {
	u.Helper()
	u.must(u.CreateTopic(u.Context(), topic, config))
	u.must(u.CreateSubscription(u.Context(), topic, subscription, sub))
}

// fillCaches makes every server cache a topic.
func (u *user) fillCaches(topic string) {
	u.Helper()
	for range u.nodes {
		u.must(u.Peek(u.Context(), topic, client.PeekOptions{}))
	}
}

func (u *user) trySend(topic string, m client.Message) error {
	results, err := u.Produce(u.Context(), topic, []client.Message{m}, client.Guard{})
	if err != nil {
		return err
	}
	return results[0].Err
}

// send produces each body in a request of its own, all with the same key.
func (u *user) send(topic string, bodies ...string) {
	u.Helper()
	for _, body := range bodies {
		u.must(u.trySend(topic, client.Message{Key: []byte("k"), Body: []byte(body)}))
	}
}

// claim waits for one message, which must have the given body.
func (u *user) claim(topic, want string) []client.Receipt {
	u.Helper()
	var got []*client.Received
	wait.For(u, "a message in "+topic, func() bool {
		var err error
		got, err = u.Claim(u.Context(), topic, subscription, client.ClaimOptions{MaxMessages: 1, Wait: 10 * time.Second})
		u.must(err)
		return len(got) > 0
	})
	body, err := got[0].Bytes(u.Context())
	u.must(err)
	if string(body) != want {
		u.Fatalf("claimed %.40q from %s, want %.40q", body, topic, want)
	}
	return []client.Receipt{got[0].Receipt}
}

// consume claims and acknowledges the given bodies, in order.
func (u *user) consume(topic string, want ...string) {
	u.Helper()
	for _, body := range want {
		errs, err := u.Ack(u.Context(), topic, subscription, u.claim(topic, body))
		u.must(err)
		for _, err := range errs {
			u.must(err)
		}
	}
}

// stored returns the bodies of a topic's visible messages.
func (u *user) stored(topic string) (bodies []string) {
	u.Helper()
	for m, err := range u.PeekAll(u.Context(), topic, client.PeekOptions{}) {
		u.must(err)
		body, err := m.Bytes(u.Context())
		u.must(err)
		bodies = append(bodies, string(body))
	}
	return bodies
}

func (u *user) expectStored(topic string, want ...string) {
	u.Helper()
	if got := u.stored(topic); !slices.Equal(got, want) {
		u.Fatalf("%s holds %.40q, want %.40q", topic, got, want)
	}
}
