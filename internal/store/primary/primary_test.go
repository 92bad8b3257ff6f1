package primary_test

import (
	"errors"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func observe(t *testing.T, tracker *primary.Tracker, id primary.ID) *primary.Primary {
	t.Helper()
	p, err := tracker.Observe(id)
	if err != nil {
		t.Errorf("observe %+v: %v", id, err)
	}
	return p
}

func TestAnotherPrimaryReplacesTheNewest(t *testing.T) {
	for name, c := range map[string]struct{ from, to primary.ID }{
		"promotion":                  {primary.ID{Timeline: 1, Started: 5}, primary.ID{Timeline: 2, Started: 6}},
		"standby that started first": {primary.ID{Timeline: 1, Started: 5}, primary.ID{Timeline: 2, Started: 4}},
		"restart":                    {primary.ID{Timeline: 1, Started: 5}, primary.ID{Timeline: 1, Started: 6}},
		"hidden timeline":            {primary.ID{Started: 5}, primary.ID{Started: 4}},
	} {
		t.Run(name, func(t *testing.T) {
			var tracker primary.Tracker
			old := observe(t, &tracker, c.from)
			next := observe(t, &tracker, c.to)
			if err := old.Admit("get"); !queue.Is(err, queue.KindUnavailable) || !errors.Is(err, primary.ErrReplaced) {
				t.Errorf("the old primary returned %v, want Unavailable with ErrReplaced", err)
			}
			if err := next.Admit("get"); err != nil || next.ID != c.to || tracker.Newest() != next {
				t.Errorf("got %+v, %v, want the newest primary %+v", next.ID, err, c.to)
			}
		})
	}
}

func TestOlderTimelineIsRejected(t *testing.T) {
	var tracker primary.Tracker
	newest := observe(t, &tracker, primary.ID{Timeline: 2, Started: 1})
	if _, err := tracker.Observe(primary.ID{Timeline: 1, Started: 2}); err == nil {
		t.Error("the older timeline was accepted")
	}
	if tracker.Newest() != newest || newest.Admit("get") != nil {
		t.Error("the older timeline has replaced the newest primary")
	}
}

func TestPrimaryStaysReplacedWhenItsServerReturns(t *testing.T) {
	var tracker primary.Tracker
	first := observe(t, &tracker, primary.ID{Started: 1})
	observe(t, &tracker, primary.ID{Started: 2})
	again := observe(t, &tracker, first.ID)
	if first.Admit("get") == nil || again.Admit("get") != nil {
		t.Error("want statements to be admitted only for stores that were bound after the return")
	}
}

func TestConcurrentConnectionsFindOneSuccessor(t *testing.T) {
	var tracker primary.Tracker
	old := observe(t, &tracker, primary.ID{Timeline: 1})
	found := make([]*primary.Primary, 8)
	var connections sync.WaitGroup
	for i := range found {
		connections.Go(func() {
			found[i] = observe(t, &tracker, primary.ID{Timeline: 2})
			if old.Admit("get") == nil {
				t.Error("the old primary admits statements after a connection has reached the new one")
			}
		})
	}
	<-old.Replaced()
	successor := tracker.Newest()
	connections.Wait()
	for i, p := range found {
		if p != successor {
			t.Errorf("connection %d has found %+v, want %+v", i, p, successor)
		}
	}
}
