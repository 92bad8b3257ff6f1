package schedule_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// endingStore ends a run at its second call of GetAll.
type endingStore struct {
	meta.Store
	calls int
	end   context.CancelFunc
}

func (s *endingStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	s.calls++
	if s.calls == 2 {
		s.end()
	}
	return s.Store.GetAll(ctx, keys)
}

func TestRewindContinuesWhereItStopped(t *testing.T) {
	const pages = 3
	f := newFixture(t)
	for i := range (pages - 1) * meta.MaxGetKeys {
		f.put(fmt.Sprint("s", i), hourly, "")
	}
	f.Advance(year)
	f.put("ahead", hourly, "")
	f.Advance(-year)
	store := &endingStore{Store: f.Records}
	schedules, rewound := f.NewProcess(testsys.WithMeta(store)).Schedules, 0
	for range pages {
		ctx, cancel := context.WithCancel(t.Context())
		store.calls, store.end = 0, cancel
		n, _ := schedules.Rewind(ctx) // it fails because ctx ends
		cancel()
		rewound += n
	}
	if rewound != 1 {
		t.Errorf("rewound %d schedules, want the one whose occurrence is last", rewound)
	}
}

// The leader stores Next as the due time of the schedules, which shows that they are overdue.
func TestUnfinishedRunReportsTheOldestOccurrence(t *testing.T) {
	f := newFixture(t)
	want := f.put("s", hourly, "").Next
	f.Advance(3 * time.Hour)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	store := meta.Observe(f.Records, meta.Listener{BeforeWrite: func(context.Context, meta.Write) error {
		cancel()
		return nil
	}})
	if rep, err := f.NewProcess(testsys.WithMeta(store)).Schedules.Run(ctx); err == nil || rep.Next != want {
		t.Errorf("got %+v and the error %v, want a failure with the next run at %s", rep, err, want)
	}
}
