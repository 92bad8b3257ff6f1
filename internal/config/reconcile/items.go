package reconcile

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
)

// Kind is the kind of an Item. The provider stores these values.
type Kind string

// The kinds of items.
const (
	Topic           Kind = "topic"
	JobQueue        Kind = "job-queue"
	Queue           Kind = "queue"
	SNSTopic        Kind = "sns-topic"
	Link            Kind = "link"
	Subscription    Kind = "subscription"
	SNSSubscription Kind = "sns-subscription"
	Trigger         Kind = "trigger"
	Schedule        Kind = "schedule"
)

// Item identifies something that an entry declares.
type Item struct {
	Kind Kind `json:"kind"`
	// Name is that of the topic, job queue, queue, SNS topic or link, as it is declared.
	Name string `json:"name"`
	// Part is the name of a subscription or schedule. A trigger has the name of its subscription.
	Part string `json:"part,omitempty"`
}

// String returns a description such as "trigger orders/billing".
func (i Item) String() string {
	return strings.TrimSuffix(fmt.Sprintf("%s %s/%s", i.Kind, i.Name, i.Part), "/")
}

// Topic returns the name of the item's topic or link in the native API.
func (i Item) Topic() string {
	if i.Kind == SNSTopic || i.Kind == SNSSubscription {
		return snsapi.NativeName(i.Name)
	}
	return i.Name
}

// Entry is what an entry of the declarations says about its item.
type Entry struct {
	Item
	// Keys are those of the entry. Settings names what they set, with "tag NAME" and "attribute NAME" for each of those.
	Keys, Settings []string
	// Existing is set if the entry only refers to the item.
	Existing bool
}

// Tracker records what declarations have done, and must be safe for concurrent use.
type Tracker interface {
	// Before is called before the item is created or changed, so that the record survives a crash in between.
	Before(ctx context.Context, e Entry, creates bool) error
	// After is called once the item is as declared.
	After(ctx context.Context, e Entry) error
	// Warn is called for each warning of the API about the item.
	Warn(item Item, warning string)
}

// Entries returns what the declarations create, keep or refer to.
func (d Declarations) Entries() (entries []Entry) {
	for _, r := range d {
		if !r.deleted {
			entries = append(entries, r.entry())
		}
	}
	return entries
}

// SplitDeletions separates the entries with "delete: true" from the others.
func (d Declarations) SplitDeletions() (others Declarations, deleted []Item) {
	for _, r := range d {
		if r.deleted {
			deleted = append(deleted, r.item())
		} else {
			others = append(others, r)
		}
	}
	return others, deleted
}

// OmitRetention changes the entry of an existing topic, job queue or queue so that it leaves retention and key compaction as they are.
func (d Declarations) OmitRetention(item Item) {
	for _, r := range d {
		if r.omitRetention != nil && r.item() == item {
			r.omitRetention()
		}
	}
}

func (r *resource) entry() Entry {
	return Entry{r.item(), r.declaredSettings(), r.settingKeys(), r.existing}
}

func (r *resource) item() Item {
	item := Item{Kind: Kind(r.kind), Name: r.name}
	switch item.Kind {
	case Subscription, Trigger, Schedule:
		item.Name, item.Part = r.topics[0], r.subscription+r.schedule
	case SNSSubscription: // the rest of its name is an endpoint
		item.Name, _, _ = strings.Cut(r.name, "/")
		item.Part = r.subscription
	}
	return item
}

// declaredSettings returns the keys of the entry that are settings of the item itself.
func (r *resource) declaredSettings() (keys []string) {
	entries, _ := r.Entries() // Read has validated them
	for _, e := range entries {
		if !slices.Contains([]string{"subscriptions", "schedules", "trigger", "existing", "delete", "region"}, strings.ToLower(e.Key)) {
			keys = append(keys, e.Key)
		}
	}
	return keys
}

// WithoutTriggers returns declarations that first delete these triggers. An old forward must be gone before one in the
// opposite direction is set.
func (d Declarations) WithoutTriggers(triggers []Item) Declarations {
	var deletions Declarations
	for _, item := range triggers {
		origin, _ := setting.ParseInline("the earlier "+item.String(), nil) // an empty document is valid
		r := triggerResource(declare(origin), item.Name, item.Part)
		r.deleted = true
		deletions = append(deletions, r)
	}
	return append(deletions, d...)
}

// Remove deletes an item through api. The error is of KindNotFound if there is no such item.
func Remove(ctx context.Context, api http.Handler, item Item) error {
	c := newAPIClient(api)
	named := awsResource{resource: resource{name: item.Name}}
	switch item.Kind {
	case Topic:
		return c.DeleteTopic(ctx, item.Name)
	case JobQueue:
		return deleteJobQueue(ctx, c, item.Name)
	case Queue:
		return errorOf((&sqsQueue{awsResource: named}).call(ctx, c, "DeleteQueue", sqsFields{}))
	case SNSTopic:
		return errorOf((&snsTopic{awsResource: named}).call(ctx, c, "DeleteTopic", url.Values{}))
	case Link:
		return c.DeleteLink(ctx, item.Name)
	case Subscription:
		return c.DeleteSubscription(ctx, item.Name, item.Part)
	case SNSSubscription:
		return (&snsTopic{awsResource: named}).unsubscribe(ctx, c, item.Part)
	case Trigger:
		return c.DeleteTrigger(ctx, item.Name, item.Part)
	case Schedule:
		return c.DeleteSchedule(ctx, item.Name, item.Part)
	}
	return fmt.Errorf("this version cannot remove the %s", item)
}
