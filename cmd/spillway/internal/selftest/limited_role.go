package selftest

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/client"
)

// The forbidden topic's name starts with the permitted one's, so a policy that matched prefixes would fail the check.
const (
	permittedTopic   = "limited"
	forbiddenTopic   = permittedTopic + "-other"
	roleSubscription = "workers"
)

// LimitedRoutes returns the gateway routes that the role of CheckLimitedRole needs.
func LimitedRoutes() []string {
	const topic = "/v1/topics/" + permittedTopic
	const subscription = topic + "/subscriptions/" + roleSubscription
	return []string{"GET" + topic, "POST" + topic + "/messages", "POST" + subscription + "/claims"}
}

// CheckLimitedRole verifies that limited, a client with only LimitedRoutes, may use one topic and no other. While IAM
// propagates the role's policy, denied requests are repeated after pause, as are throttled ones. The check is meant for
// a temporary deployment, and does not delete its topics.
func CheckLimitedRole(ctx context.Context, admin, limited *client.Client, pause time.Duration) error {
	for _, topic := range []string{permittedTopic, forbiddenTopic} {
		err := retryWhile(ctx, pause, isTransient, func() error {
			if _, err := admin.CreateTopic(ctx, topic, client.TopicConfig{}); err != nil {
				return err
			}
			_, err := admin.CreateSubscription(ctx, topic, roleSubscription, client.SubscriptionConfig{})
			return err
		})
		if err != nil {
			return err
		}
	}
	for _, action := range []struct {
		verb string
		call func(topic string) error
	}{
		{"describe", func(topic string) error {
			_, err := limited.GetTopic(ctx, topic)
			return err
		}},
		{"produce to", func(topic string) error {
			results, err := limited.Produce(ctx, topic, []client.Message{{Body: []byte("selftest")}}, client.Guard{})
			if err != nil {
				return err
			}
			return results[0].Err
		}},
		{"claim from", func(topic string) error {
			_, err := limited.Claim(ctx, topic, roleSubscription, client.ClaimOptions{})
			return err
		}},
	} {
		// The permitted request comes first: until the policy is in effect, a denial proves nothing.
		notYet := func(err error) bool { return isForbidden(err) || isTransient(err) }
		if err := retryWhile(ctx, pause, notYet, func() error { return action.call(permittedTopic) }); err != nil {
			return fmt.Errorf("the role could not %s its own topic: %w", action.verb, err)
		}
		switch err := retryWhile(ctx, pause, isTransient, func() error { return action.call(forbiddenTopic) }); {
		case err == nil:
			return fmt.Errorf("the role was allowed to %s another topic", action.verb)
		case !isForbidden(err):
			return fmt.Errorf("the attempt to %s another topic failed, but was not denied: %w", action.verb, err)
		}
	}
	return nil
}

func isForbidden(err error) bool { return statusOf(err) == http.StatusForbidden }

func retryWhile(ctx context.Context, pause time.Duration, repeat func(error) bool, call func() error) (err error) {
	retry := backoff.Retry{Limit: 30, Delay: backoff.Fixed(pause), WaitAfterLast: true}
	for range retry.Attempts(ctx) {
		if err = call(); !repeat(err) {
			break
		}
	}
	if retry.Canceled() {
		return context.Cause(ctx)
	}
	return err
}
