package reconcile

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// settingValues has the values of an item's settings, as generic JSON. The keys are those of the file, except for "attribute NAME"
// and "tag NAME". A trigger or schedule is replaced as a whole, so it has one key: its kind.
type settingValues map[string]any

const (
	attributePrefix = "attribute "
	tagPrefix       = "tag "
)

// fingerprints maps the keys of settingValues to results of fingerprint.
type fingerprints map[string]string

// fingerprint returns a hash of a setting's value, or "" if it has none.
func (v settingValues) fingerprint(key string) string {
	value, ok := v[key]
	if !ok {
		return ""
	}
	text, _ := json.Marshal(value) // it was decoded from JSON or XML
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}

// addConfig adds the settings under a field of a topic's or subscription's config.
func (v settingValues) addConfig(field string, value any) {
	fields, isObject := value.(map[string]any)
	switch {
	case field == "attributes":
		for name, value := range fields {
			v[attributePrefix+name] = value
		}
	case isObject && (field == "" || field == "retention" || field == "scaling"):
		for name, value := range fields {
			v.addConfig(strings.TrimPrefix(field+"."+name, "."), value)
		}
	default:
		v[setting.Key(field)] = value
	}
}

func (v settingValues) addAll(prefix string, values map[string]string) {
	for name, value := range values {
		v[prefix+name] = value
	}
}

// settingKeys returns the keys of settingValues that the entry declares.
func (r *resource) settingKeys() (keys []string) {
	switch Kind(r.kind) {
	case Trigger, Schedule:
		return []string{r.kind}
	case Link: // it is a name, which stays like a topic does
		return nil
	}
	for _, key := range r.declaredSettings() {
		switch {
		case key == "start": // it has no effect after the creation
		case key == "segments":
			keys = append(keys, "min-segments")
		case key == "attribute":
			for name := range r.topicConfig.Attributes {
				keys = append(keys, attributePrefix+name)
			}
		case strings.EqualFold(key, "tags"):
			section, _ := r.Child(key)
			tags, _ := section.Entries() // Read has validated them
			for _, tag := range tags {
				keys = append(keys, tagPrefix+tag.Key)
			}
		default:
			keys = append(keys, key)
		}
	}
	return keys
}

// readSettings returns the settings that are in force. The error is of KindNotFound if there is no such item.
func readSettings(ctx context.Context, c apiClient, item Item) (settingValues, error) {
	f, named := settingValues{}, awsResource{resource: resource{name: item.Name}}
	switch item.Kind {
	case Topic:
		t, err := c.GetTopic(ctx, item.Name)
		if err != nil {
			return nil, err
		}
		f.addConfig("", asJSON(t.Config))
	case Subscription:
		sub, err := c.GetSubscription(ctx, item.Name, item.Part)
		if err != nil {
			return nil, err
		}
		f.addConfig("", asJSON(sub.Config))
	case JobQueue:
		return readJobQueueSettings(ctx, c, item.Name)
	case Trigger:
		t, err := c.GetTrigger(ctx, item.Name, item.Part)
		if err != nil {
			return nil, err
		}
		f[string(Trigger)] = asJSON(t.TriggerConfig)
	case Schedule:
		s, err := c.GetSchedule(ctx, item.Name, item.Part)
		if err != nil {
			return nil, err
		}
		f[string(Schedule)] = asJSON(s.ScheduleConfig)
	case Queue:
		q := &sqsQueue{awsResource: named}
		have, err := q.call(ctx, c, "GetQueueAttributes", sqsFields{"AttributeNames": []string{"All"}})
		if err != nil {
			return nil, err
		}
		f.addAll("", have.Attributes)
		have, err = q.call(ctx, c, "ListQueueTags", sqsFields{})
		f.addAll(tagPrefix, have.Tags)
		return f, err
	case SNSTopic:
		t := &snsTopic{awsResource: named}
		have, err := t.call(ctx, c, "GetTopicAttributes", url.Values{})
		if err != nil {
			return nil, err
		}
		f.addAll("", have)
		have, err = t.call(ctx, c, "ListTagsForResource", url.Values{"ResourceArn": {t.arn()}})
		f.addAll(tagPrefix, have)
		return f, err
	case SNSSubscription:
		t := &snsTopic{awsResource: named}
		have, err := t.call(ctx, c, "GetSubscriptionAttributes", url.Values{"SubscriptionArn": {t.arn() + ":" + item.Part}})
		// CreateWithDefaults cannot create one without its endpoint, so its defaults count as no value.
		maps.DeleteFunc(have, func(key, value string) bool {
			reset, _ := resetValue(SNSSubscription, key)
			return value == reset
		})
		f.addAll("", have)
		return f, err
	case Link:
	}
	return f, nil
}

func readJobQueueSettings(ctx context.Context, c apiClient, name string) (settingValues, error) {
	if _, err := c.OpenJobQueue(ctx, name, wire.JobQueueConfig{}); queue.CodeOf(err) == queue.CodeNotJobQueue {
		return nil, noJobQueue(name)
	} else if err != nil {
		return nil, err
	}
	values, err := readSettings(ctx, c, Item{Kind: Topic, Name: name})
	if err != nil {
		return nil, err
	}
	workers, err := readSettings(ctx, c, Item{Subscription, name, wire.JobQueueSubscription})
	maps.Copy(values, workers)
	return values, err
}

// CreateWithDefaults creates an item without settings in a dry run, if such an item can exist.
func CreateWithDefaults(ctx context.Context, api http.Handler, item Item) error {
	c, named := newAPIClient(api), awsResource{resource: resource{name: item.Name}}
	fifo := func(attribute string) map[string]string {
		if strings.HasSuffix(item.Name, ".fifo") {
			return map[string]string{attribute: "true"}
		}
		return nil
	}
	switch item.Kind {
	case Topic:
		return errorOf(c.CreateTopic(ctx, item.Name, client.TopicConfig{}))
	case Subscription:
		_, _ = c.CreateTopic(ctx, item.Name, client.TopicConfig{}) // it may exist
		return errorOf(c.CreateSubscription(ctx, item.Name, item.Part, client.SubscriptionConfig{}))
	case JobQueue:
		return errorOf(c.CreateJobQueue(ctx, item.Name, wire.JobQueueConfig{}))
	case Queue:
		named.attributes = fifo("FifoQueue")
		return (&sqsQueue{awsResource: named}).createQueue(ctx, c)
	case SNSTopic:
		return errorOf((&snsTopic{awsResource: named}).call(ctx, c, "CreateTopic", snsForm(fifo("FifoTopic"), nil)))
	default:
		return nil
	}
}
