package cli

import (
	"bytes"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestOutputTellsAHungHandlerFromWhatWaitsBehindIt(t *testing.T) {
	s := testsys.New(teststore.New(t, teststore.Options{}), system.Deps{})
	server := httptest.NewServer(rest.New(s.System, rest.Deps{}))
	t.Cleanup(server.Close)
	config := wire.JobQueueConfig{Subscription: wire.SubscriptionConfig{Ordering: new("key")}}
	s.Must(s.JobQueues.Create(t.Context(), "q", jobqueue.Request{JobQueueConfig: config}))
	s.Send("q", produce.Message{Key: []byte("k")}, produce.Message{Key: []byte("k")})
	first := testsys.Receipts(s.Claim("q", "workers", 2))[0]
	first.Hi = first.Lo + 1
	s.Must(s.Consume.ExtendOverdue(t.Context(), "q", "workers", []queue.Receipt{first}, time.Hour))

	hung, next := string(first.Segment)+"-0", string(first.Segment)+"-1"
	for command, want := range map[string][]string{
		"pending list q workers":         {" overdue ", " behind:" + hung + " "},
		"pending show q workers " + hung: {"its handler has ignored its timeout"},
		"pending show q workers " + next: {"not started, because it waits behind " + hung},
		"status q workers":               {"WARNING: handler_overdue", "in flight; its handler has ignored its timeout"},
		"job-queue show q":               {"handler_overdue", "The handler of message " + hung, "pending dead-letter"},
	} {
		var out bytes.Buffer
		Main(Program{
			Args: append(strings.Fields(command), "--endpoint", server.URL), Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out,
			LookupEnv: func(string) (string, bool) { return "", false },
		})
		for _, text := range want {
			if !strings.Contains(out.String(), text) {
				t.Errorf("%s: %q is missing from\n%s", command, text, &out)
			}
		}
	}
}
