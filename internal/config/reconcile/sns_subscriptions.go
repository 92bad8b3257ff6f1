package reconcile

import (
	"cmp"
	"context"
	"net/url"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type snsSubscription struct {
	awsResource
	topic *snsTopic
	// to has only the protocol and the endpoint.
	to record.SNSSubscription
}

// declaredSNSSubscription reads an entry whose key is the endpoint: a queue's name or ARN, a function's ARN, or a URL.
func declaredSNSSubscription(t *snsTopic, e setting.Entry) (*resource, error) {
	to := record.SNSSubscription{Protocol: "sqs", Endpoint: e.Key}
	switch {
	case !strings.ContainsAny(e.Key, ":/@?"):
		to.Endpoint = snsapi.LocalQueue + e.Key
	case awsarn.IsFunction(e.Key):
		to.Protocol = "lambda"
	case !strings.HasPrefix(e.Key, "arn:"):
		// Errors and logs quote the key, and all of a URL but its origin may be secret.
		u, err := url.Parse(e.Key)
		if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return nil, exit.Usagef("%s: a subscription must be a queue's name or ARN, a function's ARN, or an http or https URL", e.Where())
		}
		to.Protocol = u.Scheme
		e.Key = u.Scheme + "://" + u.Host
	}
	s := &snsSubscription{newAWSResource(e, "sns-subscription", snsapi.LocalQueue), t, to}
	if err := s.parse(); err != nil {
		return nil, err
	}
	s.name = t.name + "/" + e.Key
	s.subscription = snsapi.SubscriptionName(to.Protocol, to.Endpoint)
	s.topics = append(s.queues(), t.storedName())
	s.inspect, s.create, s.replace = s.state, s.subscribe, s.resubscribe
	s.remove = func(ctx context.Context, c apiClient) error { return t.unsubscribe(ctx, c, s.subscription) }
	if !s.deleted {
		s.allowed = func(o target.Options) error { return errorOf(target.New(o).Target(trigger.Config{SNS: to})) }
	}
	return &s.resource, nil
}

func (t *snsTopic) unsubscribe(ctx context.Context, c apiClient, subscription string) error {
	return errorOf(t.call(ctx, c, "Unsubscribe", url.Values{"SubscriptionArn": {t.arn() + ":" + subscription}}))
}

func (s *snsSubscription) parse() error {
	const known = "RawMessageDelivery, FilterPolicy, FilterPolicyScope, RedrivePolicy, DeliveryPolicy, MaxConcurrency, delete"
	entries, err := s.Entries()
	if err != nil {
		return err
	}
	for _, e := range entries {
		if strings.EqualFold(e.Key, "tags") {
			return e.Errorf("unknown setting; here you can set %s", known)
		}
		if err := s.set(e); err != nil {
			return err
		}
	}
	if s.deleted && len(entries) > 1 {
		return s.Errorf("delete must be the only setting of the subscription")
	}
	if err := snsapi.CheckSubscription(s.topic.name, s.to, nil); err != nil {
		return s.Errorf("%v", err)
	}
	if policy, ok := s.attributes["FilterPolicy"]; ok {
		// The conversion from YAML escapes the numeric operators, which people read in the console.
		s.attributes["FilterPolicy"] = strings.NewReplacer(`"\u003c`, `"<`, `"\u003e`, `">`).Replace(policy)
	}
	// A policy must not inherit the scope of the one that it replaces, and the SNS API rejects an empty scope.
	_, hasPolicy := s.attributes["FilterPolicy"]
	if scope, hasScope := s.attributes["FilterPolicyScope"]; hasPolicy || hasScope {
		s.attributes["FilterPolicyScope"] = cmp.Or(scope, "MessageAttributes")
	}
	for _, e := range entries {
		one := map[string]string{e.Key: s.attributes[e.Key]}
		switch e.Key {
		case "delete":
			continue
		case "FilterPolicy":
			one["FilterPolicyScope"] = s.attributes["FilterPolicyScope"]
		}
		if err := snsapi.CheckSubscription(s.topic.name, s.to, one); err != nil {
			return attributeError(e, err, known)
		}
	}
	return nil
}

// queues returns the names of the queues that the subscription delivers to.
func (s *snsSubscription) queues() (names []string) {
	if s.to.Protocol == "sqs" {
		names = append(names, awsarn.QueueName(s.to.Endpoint))
	}
	if s.deadLetter != "" {
		names = append(names, s.deadLetter)
	}
	return names
}

func (s *snsSubscription) state(ctx context.Context, c apiClient) (state resourceState, _ error) {
	sub, err := c.GetSubscription(ctx, s.topic.storedName(), s.subscription)
	if err != nil || sub.Status == nil {
		return state, err
	}
	n := sub.Status.Ready + sub.Status.InFlight + sub.Status.Delayed
	state.counts = []any{"messages", n}
	if s.deleted && n > 0 {
		state.affects = func() []string {
			return []string{"it may discard the messages that it has not delivered yet: " + units.Group(n)}
		}
	}
	return state, nil
}

// subscribe creates or updates the subscription. Unlike SNS, it requires the queues, because a mistyped name would drop
// every message.
func (s *snsSubscription) subscribe(ctx context.Context, c apiClient) error {
	for _, name := range s.queues() {
		if _, err := c.GetSubscription(ctx, name, record.SQSSubscription); queue.Is(err, queue.KindNotFound) {
			return exit.Usagef("the queue %s does not exist; declare it under queues", name)
		} else if err != nil {
			return err
		}
	}
	form := snsForm(s.attributes, nil)
	form.Set("Protocol", s.to.Protocol)
	form.Set("Endpoint", s.to.Endpoint)
	return s.guarded(ctx, c, func(ctx context.Context) error { return errorOf(s.topic.call(ctx, c, "Subscribe", form)) })
}

// resubscribe lets the server detect a change, because no response shows a URL's password.
func (s *snsSubscription) resubscribe(ctx context.Context, c apiClient) (changed bool, _ error) {
	previous, err := c.GetTrigger(ctx, s.topic.storedName(), s.subscription)
	if err != nil {
		return false, err
	}
	if err := s.subscribe(ctx, c); err != nil {
		return false, err
	}
	updated, err := c.GetTrigger(ctx, s.topic.storedName(), s.subscription)
	return err == nil && updated.ModifiedAt != previous.ModifiedAt, err
}
