package api

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// stackTraceFixture has the subscription jobs/s, whose messages move to the topic "dead" when they fail once.
type stackTraceFixture struct {
	*testsys.System
	client *client.Client
}

// newStackTraceFixture starts a server.
func newStackTraceFixture(t *testing.T) *stackTraceFixture {
	s := testsys.New(teststore.New(t, teststore.Options{}), system.Deps{MaxInlineBytes: 1 << 20})
	server := httptest.NewServer(rest.New(s.System, rest.Deps{MaxResponseBytes: 2 << 20}))
	t.Cleanup(server.Close)
	c, err := client.New(server.URL, client.Options{})
	s.Must(err)
	s.CreateTopic("dead", topics.Config{})
	s.CreateTopic("jobs", topics.Config{})
	var config topics.SubscriptionConfig
	config.MaxDeliveries, config.DeadLetterTopic = 1, "dead"
	s.Subscribe("jobs", "s", config)
	return &stackTraceFixture{s, c}
}

// failAll releases all messages with a trace.
func (f *stackTraceFixture) failAll(trace string) {
	f.T.Helper()
	for {
		receipts := testsys.Receipts(f.Claim("jobs", "s", 500))
		if len(receipts) == 0 {
			return
		}
		errs, err := f.client.Release(f.T.Context(), "jobs", "s", receipts, client.ReleaseOptions{StackTrace: trace})
		for _, err := range append(errs, err) {
			f.Must(err)
		}
	}
}

// headers returns the headers of a topic's messages, of which there must be n.
func (f *stackTraceFixture) headers(topic string, n int) (all []map[string]string) {
	f.T.Helper()
	for m, err := range f.client.PeekAll(f.T.Context(), topic, client.PeekOptions{Limit: queue.MaxPageSize}) {
		f.Must(err)
		all = append(all, m.Headers())
	}
	if len(all) != n {
		f.T.Fatalf("%s has %d messages, want %d", topic, len(all), n)
	}
	return all
}

func TestStackTracesSurviveCompactionAndEndWithARedrive(t *testing.T) {
	const n = 2000
	f := newStackTraceFixture(t)
	for range n / 100 {
		f.Send("jobs", slices.Repeat([]produce.Message{{Body: []byte("job")}}, 100)...)
	}
	trace := strings.Repeat("a frame\n", queue.MaxStackTraceBytes/8)
	f.failAll(trace)
	f.Advance(time.Hour)
	_, err := f.Compact.Run(t.Context())
	f.Must(err)
	for i, headers := range f.headers("dead", n) {
		if got := headers[queue.HeaderDeadStackTrace]; got != trace {
			t.Fatalf("dead letter %d has the trace %q", i, got)
		}
	}
	_, err = f.client.StartRedrive(t.Context(), "dead", client.RedriveRequest{})
	f.Must(err)
	f.Must(f.Redrive.Run(t.Context()))
	for i, headers := range f.headers("jobs", 2*n) {
		if _, ok := headers[queue.HeaderDeadStackTrace]; ok {
			t.Fatalf("message %d has a trace after the redrive", i)
		}
	}
	if findings := f.Fsck(); len(findings) > 0 {
		t.Errorf("fsck found %q", findings)
	}
}

func TestStackTracesShortenAPageOfRecords(t *testing.T) {
	const n = 600 // their traces exceed one response
	f := newStackTraceFixture(t)
	f.Send("jobs", slices.Repeat([]produce.Message{{Body: []byte("job")}}, n)...)
	f.failAll(strings.Repeat("x", queue.MaxStackTraceBytes))
	_, err := f.client.SealTopic(t.Context(), "dead", client.SealOptions{})
	f.Must(err)
	reader, err := client.NewReader(f.client, "dead", client.ReaderOptions{})
	f.Must(err)
	read := 0
	err = reader.Run(t.Context(), func(context.Context, *client.Received) error {
		read++
		return nil
	})
	if read != n || !errors.Is(err, client.ErrEndOfTopic) {
		t.Errorf("read %d dead letters and got %v, want %d and the end of the topic", read, err, n)
	}
}

func TestStackTraceStaysWithinTheHeaderLimits(t *testing.T) {
	long := "first" + strings.Repeat("€", 3000) + "\xfflast"
	many := make(map[string]string)
	for i := range queue.MaxHeaders - 6 { // every dead letter gets six more
		many[fmt.Sprint(i)] = "x"
	}
	for name, tc := range map[string]struct {
		own   map[string]string
		trace string
		kept  bool
	}{
		"no headers":                  {nil, long, true},
		"large headers":               {map[string]string{"a": strings.Repeat("x", 15<<10)}, long, true},
		"many headers":                {many, long, false},
		"an earlier trace is removed": {map[string]string{queue.HeaderDeadStackTrace: "earlier"}, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newStackTraceFixture(t)
			f.Send("jobs", produce.Message{Body: []byte("job"), Headers: tc.own})
			f.failAll(tc.trace)
			headers := f.headers("dead", 1)[0]
			f.Must(queue.ValidateHeaders("headers", headers))
			want := ""
			if tc.kept {
				want = "first\n[truncated]\n?last"
			}
			if got := strings.ReplaceAll(headers[queue.HeaderDeadStackTrace], "€", ""); got != want {
				t.Errorf("the trace without its filler = %q, want %q", got, want)
			}
		})
	}
}

func panickingHandler(context.Context, *client.Received) error { panic("no customer") }

func TestStackTraceOfAPanic(t *testing.T) {
	for name, tc := range map[string]struct{ off, kept bool }{
		"by default": {kept: true}, "turned off": {off: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newStackTraceFixture(t)
			f.Send("jobs", produce.Message{Body: []byte("job")})
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			options := client.ConsumerOptions{NoStackTraces: tc.off, OnError: func(error) { stop() }}
			consumer, err := client.NewConsumer(f.client, "jobs", "s", options)
			f.Must(err)
			f.Must(consumer.Run(ctx, panickingHandler))
			trace := f.headers("dead", 1)[0][queue.HeaderDeadStackTrace]
			if strings.Contains(trace, "panickingHandler") != tc.kept {
				t.Errorf("trace = %q; want the handler in it: %v", trace, tc.kept)
			}
		})
	}
}
