//go:build postgres

package postgres

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

var features = map[string]func(*user){
	"SQS": sqsStandard, "SQS FIFO": sqsFIFO, "triggers": triggers, "schedules": schedules, "delays": delays,
	"splits and merges": splitsAndMerges, "uploads": uploads, "forks": forks, "links": links, "redrive": redrive,
	"changed settings": changedSettings, "replaced topic": replacedTopic, "prefixes": prefixes, "metrics": metrics,
	"named messages": namedMessages,
}

// runFeatures runs all features at once, because most of their time is spent waiting.
func runFeatures(t *testing.T, nodes []*node) {
	var running sync.WaitGroup
	for name, feature := range features {
		running.Go(func() { t.Run(name, func(t *testing.T) { feature(newUser(t, adminToken, nodes...)) }) })
	}
	running.Wait()
}

func TestFeatures(t *testing.T) {
	t.Parallel()
	runFeatures(t, startNodes(t, servers.Database(t), 3))
}

func TestFeaturesThroughPgBouncer(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, servers.PgBouncer(t, servers.Database(t)), 2)
	runFeatures(t, nodes)
	for _, n := range nodes {
		if count := strings.Count(n.logged(), "pooler in transaction mode"); count != 1 {
			t.Errorf("a server mentioned the pooler %d times, want once", count)
		}
	}
}

func (u *user) expectCode(err error, want queue.Code) {
	u.Helper()
	if e, ok := errors.AsType[*client.APIError](err); !ok || e.Code != want {
		u.Fatalf("got %v, want %s", err, want)
	}
}

// Each message is sent to another server, whichever of them runs the dispatcher.
func triggers(u *user) {
	delivered := make(chan string, 100)
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var event struct{ Records []struct{ Body string } }
		if err := json.NewDecoder(r.Body).Decode(&event); err != nil {
			u.T.Error(err)
		}
		for _, record := range event.Records {
			delivered <- record.Body
		}
	}))
	defer hook.Close()
	u.createQueue("pushed", client.TopicConfig{}, client.SubscriptionConfig{})
	u.fillCaches("pushed")
	webhook := &wire.Webhook{URL: hook.URL, Secret: "whsec_" + strings.Repeat("A", 32)}
	u.must(u.SetTrigger(u.Context(), "pushed", subscription, client.TriggerConfig{Webhook: webhook}))
	for i := range 4 {
		u.send("pushed", fmt.Sprint(i))
		wait.For(u, "a call of the webhook", func() bool { return len(delivered) > 0 })
		if got := <-delivered; got != fmt.Sprint(i) {
			u.Fatalf("the webhook got %q, want %d", got, i)
		}
	}
	u.must(u.DeleteTrigger(u.Context(), "pushed", subscription))
	u.send("pushed", "pulled")
	u.consume("pushed", "pulled")
}

// Every server puts a schedule, so the leader and the followers both run them. No occurrence may be appended twice.
func schedules(u *user) {
	u.must(u.CreateTopic(u.Context(), "ticks", client.TopicConfig{}))
	for i := range u.nodes {
		u.must(u.SetSchedule(u.Context(), "ticks", fmt.Sprint("s", i), client.ScheduleConfig{Interval: new(1.0)}))
	}
	wait.For(u, "three occurrences of each schedule", func() bool {
		times := make(map[string][]string)
		for m, err := range u.PeekAll(u.Context(), "ticks", client.PeekOptions{}) {
			u.must(err)
			name, at := m.Headers()["spillway-schedule"], m.Headers()["spillway-scheduled-at"]
			if slices.Contains(times[name], at) {
				u.Fatalf("%s was appended twice for %s", name, at)
			}
			times[name] = append(times[name], at)
		}
		for i := range u.nodes {
			if len(times[fmt.Sprint("s", i)]) < 3 {
				return false
			}
		}
		return true
	})
	for i := range u.nodes {
		u.must(u.DeleteSchedule(u.Context(), "ticks", fmt.Sprint("s", i)))
	}
}

// namedMessages sends each request to another server than the one before.
func namedMessages(u *user) {
	u.createQueue("named", client.TopicConfig{Delays: new(client.DelaysAllowed)}, client.SubscriptionConfig{})
	u.fillCaches("named")
	replace := func(body string, delay time.Duration, wantReplaced bool) {
		result, err := u.ReplaceNamed(u.Context(), "named", "cart/42", client.Message{Body: []byte(body), Delay: &delay})
		u.must(err)
		if result.Replaced != wantReplaced {
			u.Errorf("%s: replaced is %t, want %t", body, result.Replaced, wantReplaced)
		}
	}
	replace("first", 10*time.Minute, false)
	replace("second", 10*time.Minute, true)
	m, err := u.GetNamed(u.Context(), "named", "cart/42")
	u.must(err)
	if string(m.Body) != "second" {
		u.Errorf("got the body %q, want the newest", m.Body)
	}
	cancelled, err := u.CancelNamed(u.Context(), "named", "cart/42")
	u.must(err)
	u.must(cancelled.Reason)
	replace("third", 10*time.Minute, false)
	replace("due", time.Second, true)
	u.consume("named", "due")
	u.expectStored("named", "due")
}

func delays(u *user) {
	u.createQueue("later", client.TopicConfig{Delays: new(client.DelaysAllowed)}, client.SubscriptionConfig{})
	u.fillCaches("later")
	results, err := u.Produce(u.Context(), "later", []client.Message{{Body: []byte("canceled"), Delay: new(10 * time.Minute)}}, client.Guard{})
	u.must(err)
	u.must(results[0].Err)
	u.must(u.CancelDelayed(u.Context(), "later", results[0].Delayed.String()))
	var want []string
	for range u.nodes {
		u.must(u.trySend("later", client.Message{Body: []byte("due"), Delay: new(time.Second)}))
		want = append(want, "due")
	}
	wait.For(u, "the promotion without a consumer", func() bool {
		topic, err := u.GetTopic(u.Context(), "later")
		u.must(err)
		return topic.Messages.Delayed == 0
	})
	u.expectStored("later", want...)
	u.consume("later", want...)
}

func splitsAndMerges(u *user) {
	u.createQueue("elastic", client.TopicConfig{}, client.SubscriptionConfig{Ordering: new("key")})
	u.send("elastic", "1", "2", "3")
	var first queue.SegmentID
	for segment, err := range u.OpenSegments(u.Context(), "elastic") {
		u.must(err)
		first = segment.ID
	}
	split, err := u.Split(u.Context(), "elastic", first, client.SplitOptions{Into: 2})
	u.must(err)
	u.send("elastic", "4", "5", "6")
	u.must(u.Merge(u.Context(), "elastic", split.Made, client.MergeOptions{}))
	u.send("elastic", "7", "8", "9")
	u.consume("elastic", strings.Split("123456789", "")...)
}

// One server signs each URL, and the next one serves it.
func uploads(u *user) {
	u.createQueue("large", client.TopicConfig{}, client.SubscriptionConfig{})
	body := strings.Repeat("0123456789", 100_000)
	object, err := u.UploadBytes(u.Context(), "large", []byte(body))
	u.must(err)
	results, err := u.Reference(u.Context(), "large", []client.Reference{{Object: object}}, client.Guard{})
	u.must(err)
	u.must(results[0].Results[0].Err)
	got, err := u.Claim(u.Context(), "large", subscription, client.ClaimOptions{ByReference: true})
	u.must(err)
	if len(got) != 1 || !got[0].ByReference() {
		u.Fatalf("claimed %d messages, want one by reference", len(got))
	}
	if downloaded, err := got[0].Bytes(u.Context()); err != nil || string(downloaded) != body {
		u.Fatalf("downloaded %d bytes that differ, error %v", len(downloaded), err)
	}
	u.send("large", body)
	u.consume("large", body)
}

func forks(u *user) {
	u.must(u.CreateTopic(u.Context(), "trunk", client.TopicConfig{}))
	u.send("trunk", "a", "b", "c")
	u.must(u.ForkTopic(u.Context(), "trunk", "branch", client.ForkOptions{}))
	u.send("branch", "branch")
	u.send("trunk", "trunk")
	u.expectStored("trunk", "a", "b", "c", "trunk")
	u.must(u.DeleteTopic(u.Context(), "trunk"))
	u.expectStored("branch", "a", "b", "c", "branch")
}

func links(u *user) {
	for _, topic := range []string{"blue", "green"} {
		u.must(u.CreateTopic(u.Context(), topic, client.TopicConfig{}))
		u.must(u.SetLink(u.Context(), "live", topic))
		u.send("live", topic)
		u.fillCaches("live")
	}
	u.expectStored("blue", "blue")
	u.expectStored("green", "green")
	u.must(u.RenameTopic(u.Context(), "green", "teal", client.RenameOptions{}))
	u.expectCode(u.trySend("green", client.Message{}), queue.CodeTopicNotFound)
	u.fillCaches("live")
	u.must(u.DeleteLink(u.Context(), "live"))
	u.expectCode(u.trySend("live", client.Message{}), queue.CodeTopicNotFound)
}

func redrive(u *user) {
	u.createQueue("jobs-dead", client.TopicConfig{}, client.SubscriptionConfig{})
	u.createQueue("jobs", client.TopicConfig{}, client.SubscriptionConfig{MaxDeliveries: new(2), DeadLetterTopic: new("jobs-dead")})
	u.send("jobs", "poison")
	for range 2 {
		u.must(u.Release(u.Context(), "jobs", subscription, u.claim("jobs", "poison"), client.ReleaseOptions{HasDelay: true}))
	}
	wait.For(u, "the dead letter", func() bool { return len(u.stored("jobs-dead")) == 1 })
	started, err := u.StartRedrive(u.Context(), "jobs-dead", client.RedriveRequest{})
	u.must(err)
	if done, err := u.WaitForRedrive(u.Context(), "jobs-dead", started.ID, nil); err != nil || done.Moved != 1 {
		u.Fatalf("the redrive ended as %+v, %v", done, err)
	}
	u.consume("jobs", "poison")
}

// No head rejects a request that is based on old settings, so only the invalidation of the caches makes this pass.
func changedSettings(u *user) {
	u.createQueue("tuned", client.TopicConfig{}, client.SubscriptionConfig{})
	u.send("tuned", "before")
	u.fillCaches("tuned")
	u.must(u.UpdateTopic(u.Context(), "tuned", client.TopicPatch{MaxMessageBytes: new(int64(1024))}))
	if err := u.trySend("tuned", client.Message{Body: make([]byte, 2048)}); err == nil {
		u.Fatal("a message above the new limit was accepted")
	}
	u.consume("tuned", "before")
	u.fillCaches("tuned")
	u.must(u.Seek(u.Context(), "tuned", subscription, client.Position{Word: "earliest"}))
	if got, err := u.Claim(u.Context(), "tuned", subscription, client.ClaimOptions{}); err != nil || len(got) != 1 {
		u.Fatalf("after the seek: %d messages, %v; want 1", len(got), err)
	}
	u.fillCaches("tuned")
	u.must(u.DeleteSubscription(u.Context(), "tuned", subscription))
	_, err := u.Claim(u.Context(), "tuned", subscription, client.ClaimOptions{})
	u.expectCode(err, queue.CodeSubscriptionNotFound)
}

func replacedTopic(u *user) {
	for _, body := range []string{"first", "second"} {
		for range u.nodes {
			u.expectCode(u.trySend("reused", client.Message{}), queue.CodeTopicNotFound)
		}
		u.must(u.CreateTopic(u.Context(), "reused", client.TopicConfig{}))
		u.fillCaches("reused")
		u.must(u.CreateSubscription(u.Context(), "reused", subscription, client.SubscriptionConfig{}))
		u.send("reused", body)
		u.claim("reused", body)
		u.must(u.DeleteTopic(u.Context(), "reused"))
	}
}

func prefixes(admin *user) {
	admin.createQueue("payroll", client.TopicConfig{}, client.SubscriptionConfig{})
	u := newUser(admin.T, tenantToken, admin.nodes...)
	u.createQueue("tenant-a", client.TopicConfig{}, client.SubscriptionConfig{})
	u.must(u.SetLink(u.Context(), "tenant-link", "tenant-a"))
	u.send("tenant-link", "own")
	u.consume("tenant-a", "own")
	u.expectCode(u.trySend("payroll", client.Message{}), queue.CodeForbidden)

	// A topic that leaves the prefix is no longer reachable through the tenant's link, at any server.
	u.fillCaches("tenant-link")
	admin.must(admin.RenameTopic(u.Context(), "tenant-a", "seized", client.RenameOptions{}))
	for range u.nodes {
		u.expectCode(u.trySend("tenant-link", client.Message{}), queue.CodeTopicNotFound)
	}
}

// Every server reports the state of the whole deployment, and the messages that it has stored itself. Which server stores a
// message depends on whether the servers have begun to forward to the topic's owner.
func metrics(u *user) {
	produced := 0
	u.createQueue("measured", client.TopicConfig{}, client.SubscriptionConfig{})
	u.send("measured", make([]string, len(u.nodes))...)
	for _, n := range u.nodes {
		req, err := http.NewRequestWithContext(u.Context(), http.MethodGet, n.URL()+"/metrics", http.NoBody)
		u.must(err)
		req.Header.Set("Authorization", "Bearer "+adminToken)
		resp, err := http.DefaultClient.Do(req)
		u.must(err)
		text, err := io.ReadAll(resp.Body)
		u.must(errors.Join(err, resp.Body.Close()))
		for _, want := range []string{
			"spillway_postgres_up 1",
			fmt.Sprintf(`spillway_subscription_ready_messages{subscription="s",topic="measured"} %d`, len(u.nodes)),
		} {
			if !strings.Contains(string(text), want+"\n") {
				u.Errorf("the metrics of %s lack %s", n.URL(), want)
			}
		}
		var stored int
		_, value, _ := strings.Cut(string(text), `spillway_topic_produced_messages_total{topic="measured"} `)
		_, err = fmt.Sscan(value, &stored)
		u.must(err)
		produced += stored
	}
	if produced != len(u.nodes) {
		u.Errorf("the servers count %d produced messages in all, want %d", produced, len(u.nodes))
	}
}
