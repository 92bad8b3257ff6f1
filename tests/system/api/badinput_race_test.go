package api

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// repeatFor runs each function in a loop, all concurrently, for the given duration.
func repeatFor(d time.Duration, funcs ...func()) {
	end := time.Now().Add(d)
	var wg sync.WaitGroup
	for _, work := range funcs {
		wg.Go(func() {
			for time.Now().Before(end) {
				work()
			}
		})
	}
	wg.Wait()
}

// A topic is repeatedly created and deleted while other clients produce to it, claim from it and read it. Creating it
// always succeeds, and no request gets a server error.
func TestTopicChurn_Slow(t *testing.T) {
	s := startServer(t)
	const topic = "/v1/topics/churn"
	rng := seed.Rand(t)
	churn := func() {
		if status, data := s.json("PUT", topic, nil); status != http.StatusOK && status != http.StatusCreated {
			t.Errorf("create: %d %s", status, data)
		}
		s.json("PUT", topic+"/subscriptions/all", nil)
		time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
		s.json("DELETE", topic, nil)
	}
	sequence := 0
	produce := func() {
		sequence++
		s.json("POST", topic+"/messages", map[string]any{
			"messages": []any{map[string]any{"body": secretPayload}}, "producer": map[string]any{"id": "p", "sequence": sequence},
		})
	}
	consume := func() {
		_, data := s.json("POST", topic+"/subscriptions/all/claims", map[string]any{"wait": 0.05})
		var got wire.MessageList
		if json.Unmarshal(data, &got) != nil || len(got.Messages) == 0 {
			return
		}
		receipts := make([]string, len(got.Messages))
		for i, m := range got.Messages {
			receipts[i] = m.Receipt
		}
		s.json("POST", topic+"/subscriptions/all/ack", map[string]any{"receipts": receipts})
	}
	read := func() {
		for _, path := range []string{"", "/messages", "/segments", "/delayed", "/subscriptions", "/subscriptions/all"} {
			s.json("GET", topic+path, nil)
		}
	}
	repeatFor(3*time.Second, churn, churn, produce, consume, consume, read)
}

// Delayed messages are edited, rescheduled and cancelled while they become due. Each message that was not cancelled is
// delivered once, with one of the bodies that it was given. No cancelled message is delivered.
func TestEditsRacePromotion_Slow(t *testing.T) {
	s := startServer(t)
	const topic, messages = "/v1/topics/race", 100
	rng := seed.Rand(t)
	s.must("PUT", topic, map[string]any{"default_delay": 0.2, "max_delay": 60}, nil)
	s.must("PUT", topic+"/subscriptions/all", nil, nil)
	var mu sync.Mutex // guards the variables below
	ids := make([]string, messages)
	bodies := make([][]string, messages) // every body that a message may have
	cancelled := make([]bool, messages)
	delivered := make([][]string, messages)
	remaining := func() int {
		mu.Lock()
		defer mu.Unlock()
		n := 0
		for i := range messages {
			if len(delivered[i]) == 0 && !cancelled[i] {
				n++
			}
		}
		return n
	}
	for i := range messages {
		body := strconv.Itoa(i) + " " + secretPayload
		var out wire.ProduceAnswer
		s.must("POST", topic+"/messages", map[string]any{"messages": []any{map[string]any{"body": body, "delay": 0.1 + rng.Float64()/2}}}, &out)
		ids[i], bodies[i] = out.Results[0].DelayedID, []string{body}
	}
	edit := func() {
		i := rng.IntN(messages)
		path := topic + "/delayed/" + ids[i]
		switch rng.IntN(8) {
		case 0:
			mu.Lock()
			defer mu.Unlock()
			if status, _ := s.json("DELETE", path, nil); status == http.StatusNoContent {
				cancelled[i] = true
			}
		case 1:
			s.json("PATCH", path, map[string]any{"delay": rng.Float64()})
		default:
			body := fmt.Sprint(i, " ", rng.Int(), secretPayload)
			mu.Lock()
			bodies[i] = append(bodies[i], body) // before the request: the message may be delivered before the response arrives
			mu.Unlock()
			s.json("PATCH", path, map[string]any{"body": body})
		}
	}
	consume := func() {
		var got wire.MessageList
		s.must("POST", topic+"/subscriptions/all/claims", map[string]any{"wait": 0.1, "max_messages": 20}, &got)
		for _, m := range got.Messages {
			if now := queue.MillisOf(time.Now()); queue.Millis(m.VisibleAt) > now {
				t.Errorf("%s was delivered before it was visible", m.ID)
			}
			number, _, _ := strings.Cut(*m.Body, " ")
			i, err := strconv.Atoi(number)
			if err != nil {
				t.Error(err)
				continue
			}
			mu.Lock()
			delivered[i] = append(delivered[i], *m.Body)
			mu.Unlock()
		}
	}
	repeatFor(3*time.Second, edit, edit, consume, consume)
	for deadline := time.Now().Add(wait.Limit); remaining() > 0 && time.Now().Before(deadline); {
		consume()
	}
	for i := range messages {
		switch n := len(delivered[i]); {
		case cancelled[i] && n > 0:
			t.Errorf("message %d was cancelled but delivered", i)
		case !cancelled[i] && n != 1:
			t.Errorf("message %d was delivered %d times, want once", i, n)
		case n == 1 && !slices.Contains(bodies[i], delivered[i][0]):
			t.Errorf("message %d was delivered with the unknown body %q", i, delivered[i][0])
		}
	}
}

// Several hundred clients abandon their long polls at once. The polls claim nothing and leak no goroutines.
func TestAbandonedLongPollsLeaveNothingBehind_Slow(t *testing.T) {
	s := startServer(t)
	s.must("PUT", "/v1/topics/crowd", nil, nil)
	s.must("PUT", "/v1/topics/crowd/subscriptions/all", nil, nil)
	before := s.goroutines()
	const polls, body = 300, `{"wait":20}`
	conns := make([]net.Conn, polls)
	for i := range conns {
		conn, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		conns[i] = conn
		_, _ = fmt.Fprintf(conn, "POST /v1/topics/crowd/subscriptions/all/claims HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s",
			len(body), body)
	}
	wait.For(t, "all long polls to begin", func() bool { return s.goroutines() >= before+polls })
	for _, conn := range conns {
		_ = conn.Close()
	}
	wait.For(t, "all long polls to end", func() bool { return s.goroutines() < before+polls/10 })
	s.must("POST", "/v1/topics/crowd/messages", map[string]any{"messages": []any{map[string]any{"body": secretPayload}}}, nil)
	var got wire.MessageList
	s.must("POST", "/v1/topics/crowd/subscriptions/all/claims", map[string]any{"wait": 5}, &got)
	if len(got.Messages) != 1 || got.Messages[0].Attempt != 1 {
		t.Errorf("got %+v, want one message on its first attempt", got.Messages)
	}
}

// goroutines returns the number of goroutines according to the server's metrics.
func (s *testServer) goroutines() int {
	s.t.Helper()
	_, data := s.send("GET", "/metrics", "", nil)
	for line := range strings.Lines(string(data)) {
		if n, ok := strings.CutPrefix(line, "go_goroutines "); ok {
			count, err := strconv.Atoi(strings.TrimSpace(n))
			if err != nil {
				s.t.Error(err)
			}
			return count
		}
	}
	s.t.Error("the metrics do not count goroutines")
	return 0
}
