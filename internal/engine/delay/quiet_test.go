package delay

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rescan returns the names of the topics that a rescan opens a minute from now, and its number of store calls.
func (f *fixture) rescan(t *testing.T, tracker *DueTracker) (scanned []string, calls int64) {
	t.Helper()
	f.stores.Advance(time.Minute)
	f.SkipQuiet = true
	f.OnScanned = func(m *topics.Map, _ queue.Millis) { scanned = append(scanned, m.Name) }
	before := f.stores.Meter.Snapshot()
	if _, err := f.Rescan(t.Context(), tracker); err != nil {
		t.Fatal(err)
	}
	return scanned, f.stores.Meter.Snapshot().Sub(before).Calls()
}

func subscribe(t *testing.T, s *topics.Service, topic, name string, trigger *record.Trigger) {
	t.Helper()
	if _, _, err := s.CreateSubscriptionWith(t.Context(), topic, topics.NewSubscription{Name: name, Trigger: trigger}, nil); err != nil {
		t.Fatal(err)
	}
}

func TestRescanStoreCallsForQuietTopics(t *testing.T) {
	f, creator := newTrackedFixture(t)
	for i := range 100 {
		name := fmt.Sprint("quiet-", i)
		if _, _, err := f.Topics.Create(t.Context(), name, topics.Config{}); err != nil {
			t.Fatal(err)
		}
		subscribe(t, f.Topics, name, "sub", nil)
	}
	successor := NewDueTracker()
	f.rescan(t, successor)
	for _, tracker := range []*DueTracker{creator, successor} {
		// One listing, two batches, and three calls for the fixture's delayed topic.
		if scanned, calls := f.rescan(t, tracker); !slices.Equal(scanned, []string{topicName}) || calls != 1+2+3 {
			t.Errorf("scanned %v in %d calls, want only the delayed topic in 6", scanned, calls)
		}
	}
}

func TestRescanSeesWorkInAQuietTopic(t *testing.T) {
	trigger := &record.Trigger{ID: "trigger"}
	changes := map[string]func(*testing.T, *fixture, *topics.Service) error{
		"trigger on a subscription": func(t *testing.T, f *fixture, s *topics.Service) error {
			t.Helper()
			_, err := s.SetTrigger(t.Context(), f.open(t), "sub", func(*record.Trigger) *record.Trigger { return trigger })
			return err
		},
		"new subscription with a trigger": func(t *testing.T, _ *fixture, s *topics.Service) error {
			t.Helper()
			subscribe(t, s, topicName, "triggered", trigger)
			return nil
		},
		"new subscription with a trigger, and a later local change": func(t *testing.T, f *fixture, s *topics.Service) error {
			t.Helper()
			subscribe(t, s, topicName, "triggered", trigger)
			subscribe(t, f.Topics, topicName, "later", nil)
			return nil
		},
		"delayed message": func(t *testing.T, f *fixture, s *topics.Service) error {
			t.Helper()
			return s.ExpectDelayed(t.Context(), f.open(t), f.in(60))
		},
	}
	for name, change := range changes {
		for _, local := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/local=%t", name, local), func(t *testing.T) {
				f, tracker := newFixture(t, topics.Config{}), NewDueTracker()
				writer := f.Topics
				f.Service = f.serviceOn(meta.Observe(f.stores.Meta, tracker.Listener()), f.stores.Objects)
				if local {
					writer = f.Topics
				}
				subscribe(t, writer, topicName, "sub", nil)
				f.rescan(t, tracker)
				if scanned, _ := f.rescan(t, tracker); len(scanned) != 0 {
					t.Fatal("the quiet topic was scanned")
				}
				if err := change(t, f, writer); err != nil {
					t.Fatal(err)
				}
				for range 2 {
					if scanned, _ := f.rescan(t, tracker); len(scanned) != 1 {
						t.Fatal("the topic was skipped")
					}
				}
			})
		}
	}
}

func TestRescanRechecksATopicThatOnceDelayed(t *testing.T) {
	f, tracker := newFixture(t, topics.Config{}), NewDueTracker()
	if err := f.Topics.ExpectDelayed(t.Context(), f.open(t), f.in(60)); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		f.stores.Advance(recheckInterval)
		for _, want := range []int{1, 0} {
			if scanned, _ := f.rescan(t, tracker); len(scanned) != want {
				t.Fatalf("scanned %d topics, want %d", len(scanned), want)
			}
		}
	}
}
