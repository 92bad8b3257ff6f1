package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// resetRemoved gives settings the values that they have on a new server, which are in fresh. A setting stays if that would keep fewer
// messages, or if the server refuses it. An error means that a later attempt may succeed.
func resetRemoved(ctx context.Context, c apiClient, item Item, keys []string, current, fresh settingValues) (Removed, error) {
	out, values := Removed{Item: item, Kept: map[string]string{}}, map[string]string{}
	for _, key := range keys {
		switch value, ok := freshValue(item, key, fresh); {
		case current.fingerprint(key) == fresh.fingerprint(key):
		case key == "tombstone-grace" && slices.Contains(keys, "compaction"): // turning compaction off resets it
		case !ok:
			out.Kept[key] = "it cannot be changed"
		case keepsFewer(item.Kind, key, current[key], fresh[key]):
			out.Kept[key] = "the default could drop messages"
		default:
			values[key] = value
		}
	}
	if len(values) == 0 {
		return out, nil
	}
	// Some settings can only be reset together, and a manual change can contradict one.
	err := writeSettings(ctx, c, item, values)
	if err == nil {
		out.Keys = slices.Sorted(maps.Keys(values))
	}
	if !isRefusal(err) {
		return out, ignoreNotFound(err)
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		switch err := writeSettings(ctx, c, item, map[string]string{key: values[key]}); {
		case err == nil:
			out.Keys = append(out.Keys, key)
		case isRefusal(err):
			out.Kept[key] = exit.Line(err, "")
		default:
			return out, ignoreNotFound(err)
		}
	}
	return out, nil
}

func isRefusal(err error) bool { return exit.CodeOf(err) == exit.Usage }

// ignoreNotFound ignores that the item is gone, for example because another server has deleted it.
func ignoreNotFound(err error) error {
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	return err
}

// freshValue returns the text that resets a setting. It is empty for what is removed instead.
func freshValue(item Item, key string, fresh settingValues) (value string, ok bool) {
	if item.isWhole() || strings.HasPrefix(key, attributePrefix) || strings.HasPrefix(key, tagPrefix) {
		return "", true
	}
	value, ok = resetValue(item.Kind, key)
	// The server's defaults and the file's other entries decide these.
	switch number, _ := fresh[key].(float64); {
	case item.Kind != Topic && item.Kind != Subscription && item.Kind != JobQueue:
		text, _ := fresh[key].(string)
		return cmp.Or(text, value), true
	case number > 0 && (key == "retention-age" || key == "retention-consumed"):
		value = queue.Plain(number) + "s"
	case number > 0 && (key == "retention-bytes" || key == "max-backlog-bytes"):
		value = queue.Plain(number)
	}
	return value, ok
}

// keepsFewer reports whether the fresh value of a setting is a lower limit on what a topic keeps than the current one.
func keepsFewer(kind Kind, key string, current, fresh any) bool {
	from, _ := strconv.ParseFloat(fmt.Sprint(current), 64)
	to, _ := strconv.ParseFloat(fmt.Sprint(fresh), 64)
	if key == "tombstone-grace" {
		return queue.DefaultTombstoneGrace.Seconds() < from
	}
	isLimit := strings.HasPrefix(key, "retention-") || key == "MessageRetentionPeriod" || freesSooner(kind, key)
	return isLimit && to > 0 && (from == 0 || to < from) // 0 means no limit
}

// writeSettings sets the settings of an existing item, by their keys in settingValues. It removes attributes, tags, triggers and schedules.
func writeSettings(ctx context.Context, c apiClient, item Item, values map[string]string) error {
	named := awsResource{resource: resource{name: item.Name, attributes: map[string]string{}}}
	var tags []string
	for key, value := range values {
		if name, isTag := strings.CutPrefix(key, tagPrefix); isTag {
			tags = append(tags, name)
		} else {
			named.attributes[key] = value
		}
	}
	switch item.Kind {
	case Topic:
		return writeTopicSettings(ctx, c, item, values)
	case Subscription:
		return writeSubscriptionSettings(ctx, c, item, values)
	case JobQueue:
		return writeJobQueueSettings(ctx, c, item.Name, values)
	case Queue:
		q := &sqsQueue{awsResource: named}
		if err := q.configure(ctx, c); err != nil || len(tags) == 0 {
			return err
		}
		return errorOf(q.call(ctx, c, "UntagQueue", sqsFields{"TagKeys": tags}))
	case SNSTopic:
		t := &snsTopic{awsResource: named}
		if err := t.configure(ctx, c); err != nil || len(tags) == 0 {
			return err
		}
		form := url.Values{"ResourceArn": {t.arn()}}
		for i, name := range tags {
			form.Set(fmt.Sprintf("TagKeys.member.%d", i+1), name)
		}
		return errorOf(t.call(ctx, c, "UntagResource", form))
	case SNSSubscription:
		t := &snsTopic{awsResource: named}
		for _, name := range slices.Sorted(maps.Keys(values)) { // a filter policy goes before its scope
			form := url.Values{"SubscriptionArn": {t.arn() + ":" + item.Part}, "AttributeName": {name}, "AttributeValue": {values[name]}}
			if _, err := t.call(ctx, c, "SetSubscriptionAttributes", form); err != nil {
				return err
			}
		}
		return nil
	default:
		return Remove(ctx, c.handler, item)
	}
}

func writeTopicSettings(ctx context.Context, c apiClient, item Item, values map[string]string) error {
	var f resourceflag.Topic
	flags := pflag.NewFlagSet(item.Name, pflag.ContinueOnError)
	f.Register(flags, false)
	if err := setFlags(flags, values); err != nil {
		return err
	}
	patch, err := f.Patch(flags)
	if err != nil {
		return err
	}
	return errorOf(c.UpdateTopic(ctx, item.Name, patch))
}

func writeSubscriptionSettings(ctx context.Context, c apiClient, item Item, values map[string]string) error {
	var f resourceflag.Subscription
	flags := pflag.NewFlagSet(item.Part, pflag.ContinueOnError)
	f.Register(flags)
	if err := setFlags(flags, values); err != nil {
		return err
	}
	patch, err := f.Config(resourceflag.Environment{})
	if err != nil {
		return err
	}
	return errorOf(c.UpdateSubscription(ctx, item.Name, item.Part, patch))
}

func writeJobQueueSettings(ctx context.Context, c apiClient, name string, values map[string]string) error {
	jobs, workers := maps.Clone(values), map[string]string{}
	for key, value := range values {
		if _, ok := resetValue(Subscription, key); ok {
			workers[key] = value
			delete(jobs, key)
		}
	}
	if len(jobs) > 0 {
		if err := writeTopicSettings(ctx, c, Item{Kind: Topic, Name: name}, jobs); err != nil {
			return err
		}
	}
	if len(workers) == 0 {
		return nil
	}
	return writeSubscriptionSettings(ctx, c, Item{Subscription, name, wire.JobQueueSubscription}, workers)
}

func setFlags(flags *pflag.FlagSet, values map[string]string) error {
	for key, value := range values {
		if name, ok := strings.CutPrefix(key, attributePrefix); ok {
			key, value = "remove-attribute", name
		}
		if err := flags.Set(key, value); err != nil {
			return fmt.Errorf("reset %s: %w", key, err)
		}
	}
	return nil
}
