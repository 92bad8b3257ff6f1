package topicrestore

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Report describes a restored topic, and what did not come back with it.
type Report struct {
	// Name is the restored topic's name, and At is the time of the copy.
	Name string
	At   queue.Millis
	// Repeated means that an earlier call had completed the restore.
	Repeated bool
	Totals
	// Lost counts the messages, among the Totals, whose bodies or refs were missing or damaged. Readers skip them.
	Lost uint64

	// Original is the topic's record in the copy.
	Original *record.Topic
	// Lifted has the retention limits that the topic came back without, because they would have dropped its messages.
	Lifted record.Retention

	Subscriptions []Subscription
	// DamagedSubscriptions could not be read, and were not restored.
	DamagedSubscriptions []string
	Schedules            []string
	ReaderGroups         []string
	// MissingLinks are the topic's former links that do not lead to it now.
	MissingLinks []string
}

// Totals count the messages that the topic had.
type Totals struct {
	Stored, Delayed uint64
	Bytes           int64
	// Expired is a lower bound of how many of them have passed their time to live since.
	Expired uint64
	// Oldest is when the first of them became or becomes visible, or 0 if there are none.
	Oldest queue.Millis
}

// Subscription describes a restored subscription.
type Subscription struct {
	// Subscription is the record in the copy.
	*record.Subscription
	// Unfinished counts the messages that it had not finished at the time of the copy, and will deliver.
	Unfinished backlog.Status
	// MissingTopics are its dead-letter topic and the topic that it forwards to, if they do not exist now.
	MissingTopics []string
}

// count counts the messages of the topic. It reads no body.
func (s *source) count(ctx context.Context, now queue.Millis) (t Totals, _ error) {
	add := func(ref *record.Ref, messages uint32, bytes int64) {
		t.Bytes += bytes
		t.Oldest = queue.Earlier(t.Oldest, ref.VisibleAt())
		if ref.Expired(now) {
			t.Expired += uint64(messages)
		}
	}
	for _, h := range s.heads {
		for ref, err := range s.refs(ctx, h, 0) {
			switch {
			case err != nil:
				return t, err
			case ref.missing:
				t.Stored += uint64(ref.Count)
			case s.readable(&ref.Ref):
				t.Stored += uint64(ref.Count)
				add(&ref.Ref, ref.Count, ref.Bytes)
			}
		}
	}
	for entry, err := range s.delayed(ctx, 0, "") {
		if err != nil {
			return t, err
		}
		t.Delayed += uint64(waiting(entry))
		add(&entry.Ref, waiting(entry), int64(entry.WaitingBytes()))
	}
	return t, nil
}

// describe returns the part of the report that is known before the restore.
func (r *restore) describe(ctx context.Context) (*Report, error) {
	report := &Report{
		Name: r.As, At: r.from.at, Repeated: r.state.Complete, Totals: r.totals, Original: r.from.Topic,
		DamagedSubscriptions: slices.Sorted(maps.Keys(r.from.DamagedSubscriptions)),
	}
	for _, name := range slices.Sorted(maps.Keys(r.from.Subscriptions)) {
		sub, err := r.describeSubscription(ctx, r.from.Subscriptions[name])
		if err != nil {
			return nil, err
		}
		report.Subscriptions = append(report.Subscriptions, sub)
	}
	for _, s := range r.from.schedules {
		report.Schedules = append(report.Schedules, s.Name)
	}
	groups, err := r.from.readerGroups(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		report.ReaderGroups = append(report.ReaderGroups, g.Name)
	}
	links, err := meta.GetEach(ctx, r.meta, r.from.Topic.Links, record.NameKey)
	for i := range links {
		// A link whose topic was deleted leads to the topic that has its name.
		if link, _ := links[i].Record.(*record.Name); link == nil || link.Link != r.As {
			report.MissingLinks = append(report.MissingLinks, r.from.Topic.Links[i])
		}
	}
	return report, err
}

func (r *restore) describeSubscription(ctx context.Context, original *record.Subscription) (sub Subscription, err error) {
	sub.Subscription = original
	if sub.Unfinished, err = r.from.system.Backlog.StatusOf(ctx, r.from.Map, original, backlog.StatusReads); err != nil {
		return sub, err
	}
	needs := func(name string, id queue.TopicID) error {
		if name == "" || name == r.As {
			return nil
		}
		found, err := r.meta.GetAll(ctx, []meta.Key{record.NameKey(name), record.TopicKey(cmp.Or(id, "none"))})
		if err != nil {
			return err
		}
		if topic, _ := found[1].Record.(*record.Topic); found[0].Record == nil && (topic == nil || topic.State == record.TopicDeleting) {
			sub.MissingTopics = append(sub.MissingTopics, name)
		}
		return nil
	}
	if err = needs(original.DeadLetterTopic, original.DeadLetterID); err == nil && original.Trigger != nil {
		err = needs(original.Trigger.Topic, "")
	}
	return sub, err
}

// addOutcome completes a report after the restore or its dry run.
func (r *restore) addOutcome(report *Report) {
	report.Lost, report.Lifted = r.state.Lost, r.state.Lifted
	if !r.state.published() {
		report.Lifted = r.retentionToLift()
	}
}
