//go:build localstack

package fleet

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/restclient"
)

// direct returns a client that bypasses the balancer and talks to one process.
func direct(t *testing.T, p *process) *restclient.Client {
	t.Helper()
	return &restclient.Client{HTTP: newClient(t), URL: func() string { return p.url }}
}

func call(t *testing.T, to *restclient.Client, method, path string, in, out any) {
	t.Helper()
	if err := to.Call(t.Context(), method, path, in, out); err != nil {
		t.Fatal(err)
	}
}

func topic(t *testing.T, to *restclient.Client, name string) {
	t.Helper()
	call(t, to, "PUT", "/v1/topics/"+name, wire.TopicConfig{}, nil)
	call(t, to, "PUT", "/v1/topics/"+name+"/subscriptions/s", wire.SubscriptionConfig{VisibilityTimeout: wire.Of(visibility.Seconds())}, nil)
}

func produce(t *testing.T, to *restclient.Client, topic, body string) {
	t.Helper()
	var out wire.ProduceAnswer
	call(t, to, "POST", "/v1/topics/"+topic+"/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text(body)}}}, &out)
	if len(out.Results) != 1 || out.Results[0].Error != nil {
		t.Fatalf("produce: %+v", out)
	}
}

func claim(t *testing.T, to *restclient.Client, topic string, req wire.ClaimRequest) []wire.Message {
	t.Helper()
	var got wire.MessageList
	call(t, to, "POST", "/v1/topics/"+topic+"/subscriptions/s/claims", req, &got)
	return got.Messages
}

// foreignMessage checks that a long poll on one process finds a message that was produced through another.
func foreignMessage(t *testing.T, one, other *process) {
	topic(t, direct(t, one), "foreign")
	got := make(chan []wire.Message, 1)
	began := time.Now()
	go func() {
		var list wire.MessageList
		err := direct(t, one).Call(t.Context(), "POST", "/v1/topics/foreign/subscriptions/s/claims", wire.ClaimRequest{Wait: wire.Of(20.0)}, &list)
		if err != nil {
			t.Error(err)
		}
		got <- list.Messages
	}()
	time.Sleep(2 * time.Second)
	produce(t, direct(t, other), "foreign", "x")
	sent := time.Now()
	if messages := <-got; len(messages) != 1 || time.Since(sent) > longestPause+slack {
		t.Errorf("%d messages %v after one was sent", len(messages), time.Since(sent))
	}
	t.Logf("a long poll of %v returned a message %v after another process accepted it", time.Since(began), time.Since(sent))
}

// startupErrors checks that a process with an unusable table or bucket does not start, and reports which one and why.
func startupErrors(t *testing.T, w *launcher) {
	other, half := newForeignTables(t)
	for _, c := range []struct {
		name, table, bucket string
		environment         []string
		code                int
		wantText            string
	}{
		{"no table", "missing-table", w.bucket, os.Environ(), 3, `table "missing-table": it does not exist`},
		{"no bucket", w.table, "missing-bucket", os.Environ(), 3, `bucket "missing-bucket": it does not exist`},
		{"other keys", other, w.bucket, os.Environ(), 1, "its keys must be the strings pk and sk"},
		{"no sort key", half, w.bucket, os.Environ(), 1, "its keys must be the strings pk and sk"},
		{"no region", w.table, w.bucket, append(os.Environ(), "AWS_REGION=", "AWS_DEFAULT_REGION="), 2, "region"},
		{"nobody there", w.table, w.bucket, append(os.Environ(), "AWS_ENDPOINT_URL=http://127.0.0.1:1"), 5, "cannot be reached"},
	} {
		limit := patience
		if c.code == 5 {
			limit += time.Minute // a server waits that long for storage that it cannot reach
		}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		cmd := exec.CommandContext(ctx, w.binary, "serve", "--aws", "--table", c.table, "--bucket", c.bucket, "--listen", "127.0.0.1:0")
		cmd.Env = c.environment
		out, err := cmd.CombinedOutput()
		cancel()
		if err == nil || cmd.ProcessState.ExitCode() != c.code || !strings.Contains(string(out), c.wantText) {
			t.Errorf("%s: exit code %d, want %d, and %q in: %s", c.name, cmd.ProcessState.ExitCode(), c.code, c.wantText, out)
		}
	}
}

// presigned checks that a claim by reference returns a URL of the object store, not of a process.
func presigned(t *testing.T, b *balancer) {
	to := &restclient.Client{HTTP: b.client, URL: b.url}
	topic(t, to, "presigned")
	body := ""
	for range 2000 { // random text, because a body that compresses well would be stored in the table
		body += rand.Text()
	}
	produce(t, to, "presigned", body)
	got := claim(t, to, "presigned", wire.ClaimRequest{Wait: wire.Of(5.0), Deliver: wire.DeliverReference})
	if len(got) != 1 || got[0].Reference == nil {
		t.Fatalf("claimed %+v", got)
	}
	ref := got[0].Reference
	for _, p := range b.processes() {
		if strings.HasPrefix(ref.URL, p.url) {
			t.Fatalf("the URL leads to %s: %s", p.name, ref.URL)
		}
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, ref.URL, nil)
	if err != nil {
		t.Fatal(err)
	}
	for k, v := range ref.Headers {
		req.Header.Set(k, v)
	}
	req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", ref.Offset, ref.Offset+ref.Length-1))
	resp, err := newClient(t).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusPartialContent && resp.StatusCode != http.StatusOK {
		t.Fatalf("get: %s %.300s, %v", resp.Status, data, err)
	}
	if ref.Format == wire.FormatPayload && !bytes.Equal(data, []byte(body)) || len(data) == 0 {
		t.Errorf("downloaded %d bytes in format %s", len(data), ref.Format)
	}
}

// orphans are messages that were claimed through one process and then abandoned.
type orphans struct {
	topic   string
	claimed []wire.Message
	at      time.Time
}

func claimAndForget(t *testing.T, victim *process) orphans {
	t.Helper()
	o := orphans{topic: "orphans." + strings.ReplaceAll(victim.name, " ", ".")}
	to := direct(t, victim)
	topic(t, to, o.topic)
	for i := range 3 {
		produce(t, to, o.topic, fmt.Sprint(i))
	}
	o.at = time.Now()
	o.claimed = claim(t, to, o.topic, wire.ClaimRequest{MaxMessages: wire.Of(10), Wait: wire.Of(2.0)})
	if len(o.claimed) != 3 {
		t.Fatalf("%d of 3 claimed", len(o.claimed))
	}
	return o
}

// comeBack checks that another process redelivers the messages soon after their claims expire, and not before.
func (o orphans) comeBack(t *testing.T, from *restclient.Client, b *balancer) {
	back := make(map[string]bool)
	var first, last time.Duration
	for time.Since(o.at) < visibility+longestPause+patience && len(back) < len(o.claimed) {
		for _, m := range claim(t, from, o.topic, wire.ClaimRequest{MaxMessages: wire.Of(10), Wait: wire.Of(10.0)}) {
			last = time.Since(o.at)
			if first == 0 {
				first = last
			}
			if m.Attempt < 2 {
				t.Errorf("%s was redelivered as attempt %d", m.ID, m.Attempt)
			}
			back[m.ID] = true
			var done wire.ReceiptsAnswer
			call(t, from, "POST", "/v1/topics/"+o.topic+"/subscriptions/s/ack", wire.ReceiptsRequest{Receipts: []string{m.Receipt}}, &done)
		}
	}
	// An expired claim is redelivered in ever smaller runs, which here takes one request per message.
	if bound := visibility + longestPause + slack + 3*b.slowestCall(); last > bound {
		t.Errorf("the last message was redelivered after %v, want at most %v", last, bound)
	}
	t.Logf("messages claimed for %v were redelivered after %v to %v", visibility, first, last)
	if len(back) != len(o.claimed) || first < visibility {
		t.Errorf("%d of %d messages were redelivered, the first after %v", len(back), len(o.claimed), first)
	}
}
