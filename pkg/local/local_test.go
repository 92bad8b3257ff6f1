package local_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// server is a running server with a client that reaches it.
type server struct {
	*local.Server
	client *http.Client
}

// start starts a server on a loopback socket.
func start(t *testing.T, o local.Options) *server {
	t.Helper()
	return startOn(t, o, nil, http.DefaultClient)
}

// startInMemory starts a server in a synctest bubble, and waits until its background tasks are idle.
func startInMemory(t *testing.T, o local.Options) *server {
	t.Helper()
	listener := memnet.Listen()
	s := startOn(t, o, listener, clientOf(t, listener))
	synctest.Wait()
	return s
}

func clientOf(t *testing.T, listener *memnet.Listener) *http.Client {
	client := &http.Client{Transport: &http.Transport{DialContext: listener.DialContext}}
	t.Cleanup(client.CloseIdleConnections)
	return client
}

func startOn(t *testing.T, o local.Options, listener net.Listener, client *http.Client) *server {
	t.Helper()
	o.Listen = "127.0.0.1:0"
	if o.Dir == "" {
		o.Dir = t.TempDir()
	}
	s, err := local.StartOn(t.Context(), o, listener)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stop(t, s) })
	return &server{s, client}
}

func stop(t *testing.T, s interface{ Close(context.Context) error }) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), wait.Limit)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Error(err)
	}
}

// call makes a request, and decodes the response into out unless that is nil.
func call(t *testing.T, s *server, method, path string, in, out any) int {
	t.Helper()
	status, data := raw(t, s, method, path, in)
	if out != nil {
		if status >= 300 {
			t.Fatalf("%s %s: got %d %s, want success", method, path, status, data)
		}
		if err := json.Unmarshal(data, out); err != nil {
			t.Fatalf("%s %s: %v in %s", method, path, err, data)
		}
	}
	return status
}

func raw(t *testing.T, s *server, method, path string, in any) (int, []byte) {
	t.Helper()
	var body io.Reader
	if in != nil {
		data, err := json.Marshal(in)
		if err != nil {
			t.Fatal(err)
		}
		body = bytes.NewReader(data)
	}
	req, err := http.NewRequest(method, s.URL()+path, body)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := s.client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, data
}

func TestMessagesSurviveRestart(t *testing.T) {
	dir := t.TempDir()
	s := start(t, local.Options{Dir: dir})
	call(t, s, "PUT", "/v1/topics/orders", wire.TopicConfig{}, &wire.Topic{})
	call(t, s, "PUT", "/v1/topics/orders/subscriptions/billing", struct{}{}, &map[string]any{})
	var created wire.ProduceAnswer
	call(t, s, "POST", "/v1/topics/orders/messages", wire.ProduceRequest{Messages: []wire.MessageIn{
		{Key: "c42", Body: wire.Text("one"), Headers: map[string]string{"kind": "new"}},
		{Key: "c43", Body: wire.Text("two")},
	}}, &created)
	stop(t, s)

	s = start(t, local.Options{Dir: dir})
	var got wire.MessageList
	call(t, s, "POST", "/v1/topics/orders/subscriptions/billing/claims", wire.ClaimRequest{}, &got)
	if len(got.Messages) != 2 {
		t.Fatalf("after a restart %d messages are claimed, want 2", len(got.Messages))
	}
	var receipts wire.ReceiptsRequest
	bodies := make(map[string]string)
	for _, m := range got.Messages {
		receipts.Receipts = append(receipts.Receipts, m.Receipt)
		bodies[m.ID] = *m.Body
	}
	if bodies[created.Results[0].ID] != "one" || bodies[created.Results[1].ID] != "two" {
		t.Errorf("claimed %v, produced %+v", bodies, created.Results)
	}
	var done wire.ReceiptsAnswer
	call(t, s, "POST", "/v1/topics/orders/subscriptions/billing/ack", receipts, &done)
	if !done.Results[0].OK || !done.Results[1].OK {
		t.Errorf("ack: got %+v, want OK for both", done)
	}
	got = wire.MessageList{}
	call(t, s, "POST", "/v1/topics/orders/subscriptions/billing/claims", wire.ClaimRequest{}, &got)
	if len(got.Messages) != 0 {
		t.Errorf("got %d messages after the ack, want none", len(got.Messages))
	}
}

func TestPublicAddressesAreRejected(t *testing.T) {
	for _, tc := range []struct {
		listen   string
		token    string
		insecure bool
		ok       bool
	}{
		{"127.0.0.1:0", "", false, true},
		{"localhost:0", "", false, true},
		{"[::1]:0", "", false, true},
		{"127.9.9.9:0", "", false, true},
		{":0", "", false, false},
		{"0.0.0.0:0", "", false, false},
		{"[::]:0", "", false, false},
		{"192.0.2.1:0", "", false, false},
		{"example.com:0", "", false, false},
		{"localhost.example.com:0", "", false, false},
		{"127.0.0.1", "", false, false},
		{"", "", false, true}, // the default address
		{"0.0.0.0:0", "secret", false, true},
		{"0.0.0.0:0", "", true, true},
	} {
		o := local.Options{Dir: filepath.Join(t.TempDir(), "d"), Listen: tc.listen, Token: tc.token, Insecure: tc.insecure}
		// With an in-memory listener, no case depends on a free port or on IPv6, and none opens a public address.
		s, err := local.StartOn(t.Context(), o, memnet.Listen())
		if err == nil {
			stop(t, s)
		}
		rejected := queue.CodeOf(err) == queue.CodeInvalidArgument
		if tc.ok && err != nil {
			t.Errorf("listen %q: %v", tc.listen, err)
		}
		if !tc.ok && !rejected {
			t.Errorf("listen %q: got %v, want invalid_argument", tc.listen, err)
		}
		if _, serr := os.Stat(o.Dir); rejected && serr == nil {
			t.Errorf("listen %q was rejected, but the folder was created", tc.listen)
		}
	}
}

func TestTokenIsRequired(t *testing.T) {
	s := start(t, local.Options{Token: "secret"})
	for _, tc := range []struct {
		path, auth string
		want       int
	}{
		{"/v1/topics", "", 401},
		{"/v1/topics", "Bearer wrong", 401},
		{"/v1/topics", "Basic secret", 401},
		{"/v1/topics", "Bearer secret", 200},
		{"/metrics", "", 401},
		{"/healthz", "", 200},
	} {
		req, _ := http.NewRequest("GET", s.URL()+tc.path, nil)
		if tc.auth != "" {
			req.Header.Set("Authorization", tc.auth)
		}
		resp, err := s.client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if resp.StatusCode != tc.want {
			t.Errorf("%s with %q: %d, want %d", tc.path, tc.auth, resp.StatusCode, tc.want)
		}
	}
}

func TestSecondServerOnTheFolderIsRejected(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		startInMemory(t, local.Options{Dir: dir})
		_, err := local.StartOn(t.Context(), local.Options{Dir: dir}, memnet.Listen())
		if !queue.Is(err, queue.KindUnavailable) || !strings.Contains(err.Error(), dir) {
			t.Errorf("a second server on %s: got %v, want Unavailable with the folder's name", dir, err)
		}
	})
}

func TestPortInUseReleasesTheFolder(t *testing.T) {
	s := start(t, local.Options{})
	dir := t.TempDir()
	addr := strings.TrimPrefix(s.URL(), "http://")
	if _, err := local.Start(t.Context(), local.Options{Dir: dir, Listen: addr}); queue.KindOf(err) != queue.KindUnavailable {
		t.Errorf("a port in use: got %v, want Unavailable", err)
	}
	start(t, local.Options{Dir: dir}) // the failed start has released the folder
}

// A long poll returns immediately, and empty, when the server stops.
func TestCloseEndsLongPolls(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startInMemory(t, local.Options{})
		call(t, s, "PUT", "/v1/topics/t", wire.TopicConfig{}, &wire.Topic{})
		call(t, s, "PUT", "/v1/topics/t/subscriptions/s", struct{}{}, &map[string]any{})
		type response struct {
			status int
			data   string
		}
		polled := make(chan response, 1)
		go func() {
			resp, err := s.client.Post(s.URL()+"/v1/topics/t/subscriptions/s/claims", "application/json", strings.NewReader(`{"wait":20}`))
			if err != nil {
				polled <- response{0, err.Error()}
				return
			}
			defer func() { _ = resp.Body.Close() }()
			data, _ := io.ReadAll(resp.Body)
			polled <- response{resp.StatusCode, string(data)}
		}()
		synctest.Wait()
		began := time.Now()
		stop(t, s)
		if a := <-polled; a.status != 200 || !strings.Contains(a.data, `"messages":[]`) {
			t.Errorf("the long poll: got %d %s, want an empty list", a.status, a.data)
		}
		// net/http looks for idle connections at intervals of at most half a second.
		if d := time.Since(began); d > time.Second {
			t.Errorf("Close took %v, want at most 1 s", d)
		}
	})
}

// A long poll returns when a delayed message becomes due: not before, and not much later.
func TestDelayedMessageWakesLongPoll(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startInMemory(t, local.Options{})
		delay, poll := 0.5, 10.0
		call(t, s, "PUT", "/v1/topics/t", wire.TopicConfig{DefaultDelay: &delay}, &wire.Topic{})
		call(t, s, "PUT", "/v1/topics/t/subscriptions/s", struct{}{}, &map[string]any{})
		began := time.Now()
		call(t, s, "POST", "/v1/topics/t/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text("x")}}}, &wire.ProduceAnswer{})
		var got wire.MessageList
		call(t, s, "POST", "/v1/topics/t/subscriptions/s/claims", wire.ClaimRequest{Wait: &poll}, &got)
		if d := time.Since(began); len(got.Messages) != 1 || d < 500*time.Millisecond || d > 5*time.Second {
			t.Errorf("%d messages after %v, want one after half a second", len(got.Messages), d)
		}
	})
}

func TestDelayedMessageIsPromotedWithoutConsumers(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startInMemory(t, local.Options{})
		delay := 0.1
		call(t, s, "PUT", "/v1/topics/t", wire.TopicConfig{DefaultDelay: &delay}, &wire.Topic{})
		call(t, s, "POST", "/v1/topics/t/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text("x")}}}, &wire.ProduceAnswer{})
		time.Sleep(10 * time.Second)
		var st wire.Topic
		call(t, s, "GET", "/v1/topics/t", nil, &st)
		if st.Messages.Stored != 1 || st.Messages.Delayed != 0 {
			t.Errorf("got %+v, want 1 ready and none delayed", st.Messages)
		}
	})
}

// A payload is uploaded to one presigned URL and downloaded from another. The server verifies the upload's length.
func TestUploadByReference(t *testing.T) {
	s := start(t, local.Options{})
	call(t, s, "PUT", "/v1/topics/t", wire.TopicConfig{}, &wire.Topic{})
	call(t, s, "PUT", "/v1/topics/t/subscriptions/s", struct{}{}, &map[string]any{})
	payload := bytes.Repeat([]byte("spillway "), 100_000)
	var up wire.UploadsAnswer
	call(t, s, "POST", "/v1/topics/t/uploads", wire.UploadsRequest{Objects: []wire.ObjectIn{{Size: wire.Of(int64(len(payload)))}}}, &up)
	put := func(body []byte) int {
		req, _ := http.NewRequest(up.Uploads[0].Method, up.Uploads[0].URL, bytes.NewReader(body))
		for k, v := range up.Uploads[0].Headers {
			req.Header.Set(k, v)
		}
		resp, err := s.client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		return resp.StatusCode
	}
	if status := put(payload[1:]); status != 403 {
		t.Errorf("another length: %d, want 403", status)
	}
	if status := put(payload); status != 201 {
		t.Fatalf("PUT: got %d, want 201", status)
	}
	var created wire.ProduceAnswer
	call(t, s, "POST", "/v1/topics/t/references", wire.ReferencesRequest{References: []wire.ReferenceIn{
		{Object: up.Uploads[0].Object, Format: wire.FormatPayload, Key: "k"},
	}}, &created)
	var got wire.MessageList
	call(t, s, "POST", "/v1/topics/t/subscriptions/s/claims", wire.ClaimRequest{Deliver: wire.DeliverReference}, &got)
	if len(got.Messages) != 1 || got.Messages[0].Reference == nil {
		t.Fatalf("got %+v, want one message with a reference", got)
	}
	ref := got.Messages[0].Reference
	req, _ := http.NewRequest("GET", ref.URL, nil)
	req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", ref.Offset, ref.Offset+ref.Length-1))
	resp, err := s.client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	if data, _ := io.ReadAll(resp.Body); !bytes.Equal(data, payload) {
		t.Errorf("%d bytes came back, status %d, want the %d that went in", len(data), resp.StatusCode, len(payload))
	}
}

func TestMetrics(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := startInMemory(t, local.Options{Version: "1.2.3"})
		call(t, s, "PUT", "/v1/topics/t", wire.TopicConfig{}, &wire.Topic{})
		call(t, s, "PUT", "/v1/topics/t/subscriptions/s", wire.SubscriptionConfig{}, &wire.Subscription{})
		if _, before := raw(t, s, "GET", "/metrics", nil); !strings.Contains(string(before), "\nspillway_oldest_message_age_seconds 0\n") {
			t.Error("the age of the oldest message is not 0 for an empty topic")
		}
		call(t, s, "POST", "/v1/topics/t/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text("x")}}}, &wire.ProduceAnswer{})
		time.Sleep(5 * time.Millisecond) // for the message to have an age
		status, data := raw(t, s, "GET", "/metrics", nil)
		if status != 200 {
			t.Fatal(status)
		}
		if !regexp.MustCompile(`\nspillway_oldest_message_age_seconds (0\.\d|[1-9])`).Match(data) {
			t.Errorf("the waiting message has no age in the metrics:\n%s", data)
		}
		for _, want := range []string{
			`spillway_build_info{version="1.2.3"} 1`, `spillway_store_operations_total{operation="append"} 1`,
			`route="/v1/topics/{topic}/messages"`, "spillway_meta_commits_total", "go_goroutines",
			"spillway_disk_size_bytes ", "spillway_disk_free_bytes ", "spillway_disk_reserve_bytes ", "spillway_disk_nearly_full ",
			"spillway_disk_full_failures_total 0", // named in docs/alerts.yml
		} {
			if !strings.Contains(string(data), want) {
				t.Errorf("no %s in the metrics", want)
			}
		}
	})
}

// Topics that grow without bound are reported in one log line at startup, and in the metrics.
func TestUnboundedTopicsAreReported(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		o := local.Options{Dir: t.TempDir(), Logger: slog.New(slog.NewTextHandler(&log, nil)), Retention: local.Retention{Age: time.Hour}}
		s := startInMemory(t, o)
		for name, body := range map[string]string{
			"old": `{"retention":{"age":0}}`, "larger": `{"retention":{"age":0}}`, "empty": `{"retention":{"age":0}}`, "limited": `{}`, "by-key": `{"compaction":"latest_per_key"}`,
			"unread": `{"retention":{"consumed":3600}}`,
		} {
			if status, response := raw(t, s, "PUT", "/v1/topics/"+name, json.RawMessage(body)); status != 201 {
				t.Fatalf("got %s, want 201", response)
			}
			if name != "empty" {
				text := map[bool]string{true: "a long message", false: "short"}[name == "larger"]
				call(t, s, "POST", "/v1/topics/"+name+"/messages", wire.ProduceRequest{Messages: []wire.MessageIn{{Body: wire.Text(text)}}}, &wire.ProduceAnswer{})
			}
		}
		stop(t, s)
		if strings.Contains(log.String(), "without bound") {
			t.Errorf("a new server logged unbounded topics:\n%s", log.String())
		}
		s = startInMemory(t, o)
		_, data := raw(t, s, "GET", "/metrics", nil)
		for _, want := range []string{"\nspillway_unbounded_topics 3\n", "\nspillway_unbounded_topics_bytes 24\n", "\nspillway_dropped_unread_messages_total 0\n"} {
			if !strings.Contains(string(data), want) {
				t.Errorf("the metrics lack %q:\n%s", want, data)
			}
		}
		stop(t, s)
		if n := strings.Count(log.String(), "without bound"); n != 1 || !strings.Contains(log.String(), "topics=3 bytes=24 largest=larger") {
			t.Errorf("got %d lines about unbounded topics, want one with their totals:\n%s", n, log.String())
		}
	})
}

func TestDeploymentIDBelongsToTheFolder(t *testing.T) {
	idOf := func(dir string) string {
		s := start(t, local.Options{Dir: dir})
		defer stop(t, s)
		resp, err := http.Get(s.URL() + "/healthz")
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		return resp.Header.Get(wire.HeaderDeployment)
	}
	dir := t.TempDir()
	if first, restarted, other := idOf(dir), idOf(dir), idOf(t.TempDir()); first == "" || restarted != first || other == first {
		t.Errorf("got %q, %q after a restart and %q for another folder", first, restarted, other)
	}
}
