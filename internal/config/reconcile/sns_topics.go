package reconcile

import (
	"cmp"
	"context"
	"encoding/xml"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// snsResources are the entries of "sns-topics". The topics are applied first, so that entries of "topics" can add native
// settings to them. The subscriptions are applied last, when their queues exist.
type snsResources struct{ topics, subscriptions []*resource }

type snsTopic struct {
	awsResource
	// region is that of the ARNs in notifications, or "" if neither the entry nor aws-region sets it.
	region string
}

func declaredSNS(entries []setting.Entry, defaultRegion string, earlier Settings) (all snsResources, _ error) {
	for _, e := range entries {
		t := &snsTopic{awsResource: newAWSResource(e, "sns-topic", ""), region: defaultRegion}
		subscriptions, err := t.parse()
		if err != nil {
			return all, err
		}
		t.topics = []string{t.storedName()}
		t.inspect = t.compare
		t.update = func(ctx context.Context, c apiClient) error {
			return t.guarded(ctx, c, func(ctx context.Context) error { return t.configure(ctx, c) })
		}
		t.create = func(ctx context.Context, c apiClient) error {
			return t.guarded(ctx, c, func(ctx context.Context) error {
				return errorOf(t.call(ctx, c, "CreateTopic", snsForm(t.attributes, t.tags)))
			})
		}
		t.remove = func(ctx context.Context, c apiClient) error {
			return errorOf(t.call(ctx, c, "DeleteTopic", url.Values{}))
		}
		if err := t.requireExisting(len(t.declaredSettings()) > 0); err != nil {
			return all, err
		}
		t.resetAttributes(earlier)
		all.topics = append(all.topics, &t.resource)
		seen := make(map[string]*resource)
		for _, e := range subscriptions {
			r, err := declaredSNSSubscription(t, e)
			if err != nil {
				return all, err
			}
			if first := seen[r.subscription]; first != nil {
				return all, r.Errorf("is the same endpoint as at %s", first.Where())
			}
			seen[r.subscription] = r
			r.resetAttributes(earlier)
			all.subscriptions = append(all.subscriptions, r)
		}
	}
	return all, nil
}

func (t *snsTopic) storedName() string { return snsapi.NativeName(t.name) }

// arn addresses the topic. In a declaration, the server accepts any region and account.
func (t *snsTopic) arn() string { return "arn:aws:sns:us-east-1:000000000000:" + t.name }

func (t *snsTopic) parse() (subscriptions []setting.Entry, _ error) {
	entries, err := t.Entries()
	if err != nil {
		return nil, err
	}
	if strings.HasSuffix(t.name, ".fifo") {
		t.attributes["FifoTopic"] = "true"
	}
	if err := snsapi.CheckTopic(t.name, t.attributes, nil); err != nil {
		return nil, t.Errorf("%v: use letters, digits, - and _, and end the name of a FIFO topic with .fifo", err)
	}
	for _, e := range entries {
		switch strings.ToLower(e.Key) {
		case "subscriptions":
			subscriptions, err = e.Entries()
		case "existing":
			t.existing, err = parseBool(e)
		case "region":
			t.region, err = e.Text()
			if err == nil && !isRegion(t.region) {
				err = e.Errorf("must be a region such as eu-west-1")
			}
		default:
			err = t.set(e)
		}
		if err != nil {
			return nil, err
		}
		if err := snsapi.CheckTopic(t.name, t.attributes, t.tags); err != nil {
			return nil, attributeError(e, err, "subscriptions, region, tags, existing, delete and the attributes of an SNS topic, such as DisplayName")
		}
	}
	if t.deleted && len(entries) > 1 {
		return nil, t.Errorf("delete must be the only setting of the SNS topic")
	}
	return subscriptions, nil
}

const maxRegionBytes = 64

func isRegion(text string) bool { return awsapi.IsWord(text) && len(text) <= maxRegionBytes }

// rejectSNSAttributes recognizes an SNS topic that was declared under "topics" by mistake. It ignores malformed entries,
// which declaredTopic reports.
func rejectSNSAttributes(topic setting.Entry) error {
	attributes := []string{
		"DisplayName", "FifoTopic", "ContentBasedDeduplication", "FifoThroughputScope", "KmsMasterKeyId", "Policy", "SignatureVersion",
		"TracingConfig", "DeliveryPolicy", "RawMessageDelivery", "FilterPolicy", "FilterPolicyScope", "RedrivePolicy",
	}
	settings, _ := topic.Entries()
	if i := slices.IndexFunc(settings, func(e setting.Entry) bool { return e.Key == "subscriptions" }); i >= 0 {
		subscriptions, _ := settings[i].Entries()
		for _, sub := range subscriptions {
			children, _ := sub.Entries()
			settings = slices.Concat(settings, children)
		}
	}
	for _, e := range settings {
		if slices.Contains(attributes, e.Key) {
			return e.Errorf("unknown setting of a native topic or subscription; declare an SNS topic under sns-topics, and an SQS queue under queues")
		}
	}
	return nil
}

// attributeError locates an error of SNS, whose text for an unknown attribute would not help to correct it.
func attributeError(e setting.Entry, err error, known string) error {
	if strings.HasSuffix(err.Error(), ": AttributeName") {
		return e.Errorf("unknown setting; here you can set %s", known)
	}
	return e.Errorf("%v", err)
}

func (t *snsTopic) compare(ctx context.Context, c apiClient) (state resourceState, _ error) {
	have, err := t.call(ctx, c, "GetTopicAttributes", url.Values{})
	if err != nil {
		return state, err
	}
	if t.deleted {
		state.affects = func() []string {
			return []string{"its subscriptions are deleted, with any messages that they have not delivered"}
		}
		return state, nil
	}
	for _, name := range slices.Sorted(maps.Keys(t.attributes)) {
		// Let CreateTopic compare the attribute, because it knows which spellings are equivalent.
		one := map[string]string{name: t.attributes[name]}
		if fifo, ok := t.attributes["FifoTopic"]; ok {
			one["FifoTopic"] = fifo
		}
		if _, err := t.call(ctx, c, "CreateTopic", snsForm(one, nil)); queue.Is(err, queue.KindExists) {
			state.changes = append(state.changes, t.differences(name, have[name], one[name])...)
		} else if err != nil {
			return state, err
		}
	}
	have, err = t.call(ctx, c, "ListTagsForResource", url.Values{"ResourceArn": {t.arn()}})
	state.changes = append(state.changes, t.differences("tag", asJSON(have), asJSON(t.tags))...)
	return state, err
}

func (t *snsTopic) configure(ctx context.Context, c apiClient) error {
	for _, name := range slices.Sorted(maps.Keys(t.attributes)) {
		if name == "FifoTopic" {
			continue
		}
		if _, err := t.call(ctx, c, "SetTopicAttributes", url.Values{"AttributeName": {name}, "AttributeValue": {t.attributes[name]}}); err != nil {
			return err
		}
	}
	if len(t.tags) == 0 {
		return nil
	}
	form := snsForm(nil, t.tags)
	form.Set("ResourceArn", t.arn())
	return errorOf(t.call(ctx, c, "TagResource", form))
}

func snsForm(attributes, tags map[string]string) url.Values {
	form := url.Values{}
	for i, name := range slices.Sorted(maps.Keys(attributes)) {
		form.Set(fmt.Sprintf("Attributes.entry.%d.key", i+1), name)
		form.Set(fmt.Sprintf("Attributes.entry.%d.value", i+1), attributes[name])
	}
	for i, key := range slices.Sorted(maps.Keys(tags)) {
		form.Set(fmt.Sprintf("Tags.member.%d.Key", i+1), key)
		form.Set(fmt.Sprintf("Tags.member.%d.Value", i+1), tags[key])
	}
	return form
}

type snsAttribute struct {
	Key   string `xml:"key"`
	Value string `xml:"value"`
}

type snsResponse struct {
	Attributes             []snsAttribute                `xml:"GetTopicAttributesResult>Attributes>entry"`
	SubscriptionAttributes []snsAttribute                `xml:"GetSubscriptionAttributesResult>Attributes>entry"`
	Tags                   []struct{ Key, Value string } `xml:"ListTagsForResourceResult>Tags>member"`
	Error                  struct{ Code, Message string }
}

// call sends an SNS request for the topic, and returns the attributes or tags in the response. It maps SNS errors to the
// error kinds that resource.apply expects.
func (t *snsTopic) call(ctx context.Context, c apiClient, action string, form url.Values) (map[string]string, error) {
	maps.Copy(form, url.Values{"Action": {action}, "Name": {t.name}, "TopicArn": {t.arn()}})
	w := httptest.NewRecorder()
	r := httptest.NewRequestWithContext(snsapi.Declaring(ctx, t.region), http.MethodPost, "/", strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	c.handler.ServeHTTP(w, r)
	var out snsResponse
	if err := xml.Unmarshal(w.Body.Bytes(), &out); err != nil {
		return nil, fmt.Errorf("read the response to %s: %w", action, err)
	}
	if w.Code == http.StatusOK {
		values := make(map[string]string)
		for _, a := range slices.Concat(out.Attributes, out.SubscriptionAttributes) {
			values[a.Key] = a.Value
		}
		for _, tag := range out.Tags {
			values[tag.Key] = tag.Value
		}
		return values, nil
	}
	failure := &queue.Error{Kind: queue.KindInvalid, Message: cmp.Or(out.Error.Message, out.Error.Code)}
	switch {
	case w.Code == http.StatusNotFound:
		failure.Kind = queue.KindNotFound
	case strings.Contains(failure.Message, "already exists with different"):
		failure.Kind = queue.KindExists
	case out.Error.Code == "Throttling", w.Code >= http.StatusInternalServerError:
		failure.Kind = queue.KindUnavailable
	}
	return nil, failure
}
