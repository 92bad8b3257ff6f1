package topics

import (
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// wantListed returns a function that checks the names in a listing, where "!" marks a damaged topic.
func wantListed(t *testing.T, want ...string) func([]Listed, error) []Listed {
	return func(listed []Listed, err error) []Listed {
		t.Helper()
		var got []string
		for _, l := range listed {
			if queue.Is(l.Err, queue.KindCorrupt) {
				l.Name += "!"
			}
			got = append(got, l.Name)
		}
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("got %v and error %v, want %v", got, err, want)
		}
		return listed
	}
}

func TestListingSkipsOtherNamesAndMarksDamage(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	created := make(map[string]record.Topic)
	for _, name := range []string{"bad-sub", "bad-topic", "deleting", "old", "queue"} {
		created[name] = *f.create(t, name, Config{}).Topic
		f.Must(f.CreateSubscription(ctx, name, "s", SubscriptionConfig{}, Start{}))
	}
	f.create(t, "plain", Config{})
	f.Must(f.Link(ctx, "link", "queue"))
	f.Records.Damage(record.SubscriptionKey(created["bad-sub"].ID, "s"))
	f.Records.Damage(record.TopicKey(created["bad-topic"].ID))
	deleting := created["deleting"]
	deleting.State = record.TopicDeleting
	f.PutRecord(&deleting)
	names, _, err := f.List(ctx, "", "", 100)
	f.Must(err)
	f.Must(f.Rename(ctx, "old", "renamed", false))
	names = append(names, &record.Name{Name: "renamed", Topic: created["old"].ID}) // a query is not a snapshot

	listed := wantListed(t, "bad-sub", "bad-topic!", "plain", "queue", "renamed")(f.ReadListed(ctx, names))
	listed = wantListed(t, "bad-sub!", "bad-topic!", "queue", "renamed")(f.WithSubscription(ctx, listed, "s"))
	wantListed(t, "bad-sub!", "bad-topic!")(f.WithDeadLetterTopic(ctx, listed, &catalog.Map{Name: "dead", Topic: &record.Topic{ID: "dead"}}))
}

func TestListingFollowsDeadLetterTopics(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	for source, dead := range map[string]string{"q-inherited": "dead", "q-renamed": "q.old", "q-other": "other", "q-gone": "gone"} {
		f.create(t, source, Config{})
		f.create(t, dead, Config{})
		f.Must(f.CreateSubscription(ctx, source, "s", SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: dead}, Start{}))
	}
	f.create(t, "q-suspended", Config{})
	f.Must(f.CreateSubscription(catalog.WithScope(ctx, "q"), "q-suspended", "s", SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "q.old"}, Start{}))
	f.Must(f.Delete(ctx, "dead"))
	f.Must(f.Delete(ctx, "gone"))
	target, err := f.Rename(ctx, "q.old", "dead", false)
	f.Must(err)
	names, _, err := f.List(ctx, "", "", 100)
	f.Must(err)
	listed, err := f.ReadListed(ctx, names)
	f.Must(err)
	listed, err = f.WithSubscription(ctx, listed, "s")
	f.Must(err)
	wantListed(t, "q-inherited", "q-renamed")(f.WithDeadLetterTopic(ctx, listed, target.Map))
}
