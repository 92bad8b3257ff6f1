package reconcile

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// awsResource is a resource that the configuration file declares with the attributes of SQS or SNS.
type awsResource struct {
	resource
	tags       map[string]string
	deadLetter string
	// queuePrefix makes an ARN of a queue's name.
	queuePrefix string
}

func newAWSResource(e setting.Entry, kind, queuePrefix string) awsResource {
	return awsResource{
		resource: resource{declaration: declare(e), kind: kind, name: e.Key, attributes: map[string]string{}},
		tags:     map[string]string{}, queuePrefix: queuePrefix,
	}
}

type sqsQueue struct {
	awsResource
	// hasRegion is true if aws-region is set. Otherwise an existing redrive policy keeps its region.
	hasRegion bool
}

// declaredQueues reads the file's queues, and orders them so that each follows its dead-letter queue.
func declaredQueues(entries, topics []setting.Entry, account Account, earlier Settings) (ordered []*resource, _ error) {
	pending := make(map[string]*sqsQueue)
	prefix := "arn:aws:sqs:" + cmp.Or(account.Region, awsapi.DefaultRegion) + ":" + account.id() + ":"
	for _, e := range entries {
		q := &sqsQueue{newAWSResource(e, "queue", prefix), account.Region != ""}
		if err := q.parse(slices.ContainsFunc(topics, func(t setting.Entry) bool { return t.Key == e.Key })); err != nil {
			return nil, err
		}
		q.topics, q.subscription = []string{q.name, q.deadLetter}, sqsapi.Subscription
		q.resetAttributes(earlier)
		q.inspect, q.create, q.update = q.compare, q.createQueue, q.configure
		q.namesLimit = func(key string) bool { return key == "retention-age" && q.attributes["MessageRetentionPeriod"] != "" }
		q.remove = func(ctx context.Context, c apiClient) error {
			return errorOf(q.call(ctx, c, "DeleteQueue", sqsFields{}))
		}
		q.omitRetention = func() { delete(q.attributes, "MessageRetentionPeriod") }
		pending[e.Key] = q
	}
	all := maps.Clone(pending)
	var add func(name string)
	add = func(name string) {
		if q := pending[name]; q != nil {
			delete(pending, name)
			add(q.deadLetter)
			q.checkDeadLetterQueue(all[q.deadLetter], ordered)
			ordered = append(ordered, &q.resource)
		}
	}
	for _, e := range entries {
		add(e.Key)
	}
	return ordered, nil
}

// checkDeadLetterQueue validates the redrive policy as far as the file allows. dead is nil if the file does not declare
// the dead-letter queue. earlier are the queues that are created before this one.
func (q *sqsQueue) checkDeadLetterQueue(dead *sqsQueue, earlier []*resource) {
	switch {
	case q.deadLetter == "":
	case dead == nil:
		q.missingDependency = q.Errorf("its dead-letter queue %s is not under queues; the server starts only if its data has that queue",
			q.deadLetter)
	case dead.deleted:
		q.invalid = exit.Usagef("the file deletes its dead-letter queue %s", dead.name)
	case !slices.Contains(earlier, &dead.resource):
		q.invalid = exit.Usagef("its dead-letter queue %s cannot be created before it: the redrive policies form a cycle", dead.name)
	default:
		q.invalid = sqsapi.CheckDeadLetterQueue(q.name, q.attributes, dead.attributes)
	}
}

// parse reads and validates the entry. If the file also declares a topic of this name, the name need not follow the SQS
// naming rules.
func (q *sqsQueue) parse(isTopic bool) error {
	entries, err := q.Entries()
	if err != nil {
		return err
	}
	name, fifo := strings.CutSuffix(q.name, ".fifo")
	if isTopic {
		name = "queue"
	}
	if fifo {
		name, q.attributes["FifoQueue"] = name+".fifo", "true"
	}
	for _, e := range entries {
		if err := q.set(e); err != nil {
			return err
		}
	}
	if q.deleted && len(entries) > 1 {
		return q.Errorf("delete must be the only setting of the queue")
	}
	if err = sqsapi.CheckQueue(name, q.attributes, q.tags); err == nil {
		return nil
	}
	if i := slices.IndexFunc(entries, func(e setting.Entry) bool { return strings.Contains(err.Error(), " "+e.Key+".") }); i >= 0 {
		if key := capitalize(entries[i].Key); sqsapi.IsSettable(key) && key != entries[i].Key {
			return entries[i].Errorf("%v Attribute names begin with a capital letter: write %s", err, key)
		}
		return entries[i].Errorf("%v Attributes are written as in SQS, with times in seconds: VisibilityTimeout: 120", err)
	}
	return q.Errorf("%v", err)
}

func capitalize(key string) string {
	first := min(1, len(key))
	return strings.ToUpper(key[:first]) + key[first:]
}

func (q *awsResource) set(e setting.Entry) error {
	if strings.EqualFold(e.Key, "tags") {
		tags, err := e.Entries()
		for _, tag := range tags {
			if q.tags[tag.Key], err = tag.Text(); err != nil {
				break
			}
		}
		return err
	}
	text, err := e.Text()
	switch e.Key {
	case "delete":
		q.deleted, err = parseBool(e)
	case "RedrivePolicy":
		q.attributes[e.Key], q.deadLetter = awsarn.ExpandRedriveTarget(text, q.queuePrefix)
	default:
		q.attributes[e.Key] = text
	}
	return err
}

func parseBool(e setting.Entry) (bool, error) {
	text, _ := e.Text()
	if !strings.EqualFold(text, "true") && !strings.EqualFold(text, "false") {
		return false, e.Errorf("must be true or false")
	}
	return strings.EqualFold(text, "true"), nil
}

func (q *sqsQueue) compare(ctx context.Context, c apiClient) (state resourceState, _ error) {
	have, err := q.call(ctx, c, "GetQueueAttributes", sqsFields{"AttributeNames": []string{"All"}})
	if err != nil || q.deleted {
		return resourceState{counts: []any{"messages", have.Attributes["ApproximateNumberOfMessages"]}}, err
	}
	// Let CreateQueue compare the attributes, because it knows which spellings are equivalent.
	if _, err := q.call(ctx, c, "CreateQueue", sqsFields{"QueueName": q.name, "Attributes": q.attributes}); queue.Is(err, queue.KindExists) {
		state.changes = q.differences("", asJSON(have.Attributes), asJSON(q.attributes))
	} else if err != nil {
		return state, err
	} else if q.hasRegion && q.deadLetter != "" { // CreateQueue ignores the region of a redrive policy
		const name = "RedrivePolicy"
		state.changes = q.differences(name, awsarn.RedriveTarget(have.Attributes[name]), awsarn.RedriveTarget(q.attributes[name]))
	}
	have, err = q.call(ctx, c, "ListQueueTags", sqsFields{})
	state.changes = append(state.changes, q.differences("tag", asJSON(have.Tags), asJSON(q.tags))...)
	return state, err
}

func (q *sqsQueue) createQueue(ctx context.Context, c apiClient) error {
	return q.guarded(ctx, c, func(ctx context.Context) error {
		return errorOf(q.call(ctx, c, "CreateQueue", sqsFields{"QueueName": q.name, "Attributes": q.attributes, "tags": q.tags}))
	})
}

func (q *sqsQueue) configure(ctx context.Context, c apiClient) (err error) {
	attributes := maps.Clone(q.attributes)
	delete(attributes, "FifoQueue")
	if len(attributes) > 0 {
		err = q.guarded(ctx, c, func(ctx context.Context) error {
			return errorOf(q.call(ctx, c, "SetQueueAttributes", sqsFields{"Attributes": attributes}))
		})
	}
	if err == nil && len(q.tags) > 0 {
		_, err = q.call(ctx, c, "TagQueue", sqsFields{"Tags": q.tags})
	}
	return err
}

type sqsFields map[string]any

type sqsResponse struct {
	Attributes, Tags map[string]string
	Type             string `json:"__type"`
	Message          string
}

// call sends an SQS request for the queue. It maps SQS errors to the error kinds that resource.apply expects.
func (q *sqsQueue) call(ctx context.Context, c apiClient, action string, in sqsFields) (out sqsResponse, _ error) {
	in["QueueUrl"] = q.name
	body, _ := json.Marshal(in) // strings always encode
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(body))
	r.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	c.handler.ServeHTTP(w, r)
	if err := json.Unmarshal([]byte(cmp.Or(w.Body.String(), "{}")), &out); err != nil || w.Code == http.StatusOK {
		return out, err
	}
	failure := &queue.Error{Kind: queue.KindInvalid, Message: out.Message}
	switch _, name, _ := strings.Cut(out.Type, "#"); {
	case name == "QueueDoesNotExist":
		failure.Kind = queue.KindNotFound
	case name == "QueueNameExists":
		failure.Kind = queue.KindExists
	case name == "RequestThrottled", w.Code >= http.StatusInternalServerError:
		failure.Kind = queue.KindUnavailable
	}
	return out, failure
}
