package server_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestCommitIntervalIsValidated(t *testing.T) {
	for interval, valid := range map[time.Duration]bool{-1: false, 0: true, time.Second: true, time.Second + 1: false} {
		config := server.Config{Access: server.Access{Listen: "127.0.0.1:0"}, CommitInterval: interval}
		if err := config.Validate(); valid != (err == nil) || !valid && !queue.Is(err, queue.KindInvalid) {
			t.Errorf("interval %s: got %v, want valid = %t", interval, err, valid)
		}
	}
}

// Three overlapping requests start the pacing. The requests after them arrive one by one at an idle store, so only the
// interval can make them share a commit. They are still waiting for it when the server begins to shut down.
func TestCommitIntervalCoalescesRequestsAndDrains(t *testing.T) {
	for _, fleet := range []bool{false, true} {
		t.Run(fmt.Sprintf("fleet=%t", fleet), func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) { coalesceAndDrain(t, fleet) })
		})
	}
}

func coalesceAndDrain(t *testing.T, fleet bool) {
	const interval, late = server.MaxCommitInterval, 6
	store := &heldAppends{Store: memmeta.New(t), held: make(chan struct{}), release: make(chan struct{})}
	n := newNetwork(t)
	profile := system.Embedded()
	if fleet {
		profile = system.AWSProcess()
	}
	s := start(t, server.Options{
		Config: server.Config{CommitInterval: interval}, Listener: n.listen(), Meta: store,
		Profile: profile,
	})
	setUpWith(t, n.client, s)
	var senders sync.WaitGroup
	send := func() {
		senders.Go(func() {
			got := call(n.client, "POST", s.URL()+"/v1/topics/t/messages", strings.NewReader(`{"messages":[{}]}`))
			if got.status != http.StatusOK || strings.Contains(got.body, `"error"`) {
				t.Errorf("produce: got %+v, want success", got)
			}
		})
		synctest.Wait()
	}

	send()
	wait.Receive(t, "the first commit", store.held)
	send()
	send()
	close(store.release)
	senders.Wait()
	for range late {
		send()
	}
	if got := s.Meter().Ops("append"); got != 2 {
		t.Errorf("got %d commits before the interval has passed, want 2", got)
	}
	if err := s.Close(t.Context()); err != nil {
		t.Errorf("Close: %v", err)
	}
	senders.Wait()
	if got := s.Meter().Ops("append"); got != 3 {
		t.Errorf("%d requests made %d commits, want 3", 3+late, got)
	}
}

// heldAppends holds the first append until release is closed.
type heldAppends struct {
	meta.Store
	first         sync.Once
	held, release chan struct{}
}

func (s *heldAppends) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, ok := op.(record.Append); ok {
		s.first.Do(func() {
			close(s.held)
			<-s.release
		})
	}
	return s.Store.Apply(ctx, op)
}
