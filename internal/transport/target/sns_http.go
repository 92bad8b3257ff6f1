package target

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/features/snspolicy"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxDiscardedBytes is how much of a response is read so that its connection can be reused.
const maxDiscardedBytes = 64 << 10

// httpSubscriber posts the messages of an SNS topic to an endpoint, at least once. Each batch has one message.
type httpSubscriber struct {
	*subscriber
	policy snspolicy.Policy

	mu sync.Mutex // guards nextRequest
	// nextRequest is when the throttle policy allows the next request.
	nextRequest time.Time
}

func (t *Targets) httpSubscriber(s *subscriber) (trigger.Target, error) {
	u, err := url.Parse(s.Endpoint)
	if err != nil || u.Scheme != s.Protocol || u.Hostname() == "" {
		return nil, queue.Invalid("Endpoint", nil, "must be a URL that starts with %s://", s.Protocol)
	}
	if err := t.checkAddress("Endpoint", u); err != nil {
		return nil, err
	}
	policy, err := snspolicy.Parse(s.DeliveryPolicy, s.RawMessageDelivery)
	if err != nil {
		return nil, queue.Invalid("DeliveryPolicy", nil, "is invalid: %v", err)
	}
	return &httpSubscriber{subscriber: s, policy: policy}, nil
}

// Deliver implements trigger.Target.
func (s *httpSubscriber) Deliver(ctx context.Context, b trigger.Batch) trigger.Result {
	defaults, err := snspolicy.ParseTopic(topicAttribute(trigger.ForwarderOf(&b).Source, "DeliveryPolicy"))
	if err != nil {
		return trigger.CannotForward(fmt.Errorf("the topic's DeliveryPolicy is invalid: %w", err))
	}
	policy := s.policy.Effective(defaults)
	if trigger.ForwarderOf(&b).Source.Subscriptions[b.Subscription].Trigger.PendingConfirmation() {
		return s.deliverPending(ctx, &b, policy)
	}
	all, err := s.notifications(ctx, &b)
	switch {
	case err != nil:
		return trigger.CannotForward(err)
	case len(all) == 0:
		return trigger.Result{NoneDelivered: true}
	case all[0].source.Reference != nil:
		return s.forwardWithDeadLetters(ctx, &b, all, []trigger.Output{{DropReason: "the message is too large for a notification"}})
	}
	header := http.Header{"X-Amz-Sns-Message-Type": {snsmsg.TypeNotification}, "X-Amz-Sns-Subscription-Arn": {s.arn(&b)}}
	if s.RawMessageDelivery {
		header.Set("X-Amz-Sns-Rawdelivery", "true")
	}
	err = s.post(ctx, &b, policy, header, all[0].Body)
	switch {
	case err == nil:
		return trigger.Result{}
	case errors.Is(err, errNotAllowed): // the message waits until the operator corrects the server's settings
		return trigger.Result{Err: err, Throttled: true}
	}
	if result, ok := retryResult(ctx, &b, policy, err); ok {
		return result
	}
	return s.forwardWithDeadLetters(ctx, &b, all, []trigger.Output{{DropReason: err.Error()}})
}

// deliverPending sends a SubscriptionConfirmation if the message requests one, and discards any other message.
func (s *httpSubscriber) deliverPending(ctx context.Context, b *trigger.Batch, policy snspolicy.Policy) trigger.Result {
	// Another process may have confirmed the subscription before the message was published.
	topic, err := trigger.ForwarderOf(b).Deps().Catalog.ReloadFor(ctx, b.Topic, b.Subscription)
	if err != nil {
		return trigger.CannotForward(err)
	}
	sub, m := topic.Subscriptions[b.Subscription], &b.Messages[0]
	if sub == nil || topic.ID() != b.TopicID || !sub.Trigger.PendingConfirmation() || sub.Trigger.SNS.Endpoint != s.Endpoint {
		return trigger.Result{Failed: []int{0}, Unsent: 1, RetryAfter: time.Second}
	}
	if name, _ := m.Headers.Get(snsmsg.HeaderConfirm); name != b.Subscription {
		return trigger.Result{NoneDelivered: true}
	}
	e := snsmsg.Envelope{
		Type: snsmsg.TypeConfirmation, MessageID: messageID(m), TopicARN: s.TopicARN, Timestamp: snsmsg.Timestamp(m.Created),
		Message: "You have chosen to subscribe to the topic " + s.TopicARN + ".\nTo confirm the subscription, visit the SubscribeURL included in this message.",
	}
	signer, err := s.prepareSigning(ctx, b, &e)
	if err != nil {
		return trigger.CannotForward(err)
	}
	s.setToken(&e, signer.ConfirmationToken(sub.Trigger))
	if err := signer.Sign(&e); err != nil {
		return trigger.CannotForward(err)
	}
	err = s.post(ctx, b, policy, http.Header{"X-Amz-Sns-Message-Type": {e.Type}}, e.JSON())
	if err == nil {
		return trigger.Result{}
	}
	if result, ok := retryResult(ctx, b, policy, err); ok {
		return result
	}
	return trigger.Result{NoneDelivered: true, Reason: "the confirmation was not delivered; subscribe again to resend it: " + err.Error()}
}

// setToken sets the token of a confirmation, and the link that submits it.
func (s *httpSubscriber) setToken(e *snsmsg.Envelope, token string) {
	e.Token = token
	e.SubscribeURL = s.BaseURL + "/?Action=ConfirmSubscription&TopicArn=" + s.TopicARN + "&Token=" + token
}

// retryResult returns the result that retries a failed request, or false if the failure is final.
func retryResult(ctx context.Context, b *trigger.Batch, policy snspolicy.Policy, err error) (trigger.Result, bool) {
	if ctx.Err() != nil { // not the endpoint's fault, because its own timeout is shorter
		return trigger.Result{Err: err, Throttled: true}, true
	}
	if isFinalStatus(err) {
		return trigger.Result{}, false
	}
	delay, ok := policy.Retry.Delay(int(b.Messages[0].Attempt))
	// A result with Err would lead to the dispatcher's cooldown, which would override the policy's delays.
	return trigger.Result{Failed: []int{0}, Reason: err.Error(), RetryAfter: delay, OwnBackoff: true}, ok
}

// statusError is an HTTP status other than 2xx.
type statusError int

func (s statusError) Error() string {
	return fmt.Sprintf("the endpoint responded with %d %s", int(s), http.StatusText(int(s)))
}

// isFinalStatus reports whether the endpoint has responded with a status that SNS does not retry.
func isFinalStatus(err error) bool {
	status, ok := errors.AsType[statusError](err)
	return ok && status < http.StatusInternalServerError && status != http.StatusTooManyRequests
}

// post sends the request for a batch's message as soon as the throttle policy allows.
func (s *httpSubscriber) post(ctx context.Context, b *trigger.Batch, policy snspolicy.Policy, header http.Header, body []byte) error {
	if backoff.Sleep(ctx, s.reserve(policy.Throttle)) != nil {
		return ctx.Err()
	}
	return s.send(ctx, messageID(&b.Messages[0]), policy, header, body)
}

// send adds the common headers and sends one request.
func (s *httpSubscriber) send(ctx context.Context, messageID string, policy snspolicy.Policy, header http.Header, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, trigger.EndpointTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.Endpoint, bytes.NewReader(body))
	if err != nil {
		return sanitize(ctx, err)
	}
	header.Set("Content-Type", policy.Request.ContentType)
	header.Set("User-Agent", "Amazon Simple Notification Service Agent") // receivers and firewalls recognize SNS by it
	header.Set("X-Amz-Sns-Message-Id", messageID)
	header.Set("X-Amz-Sns-Topic-Arn", s.TopicARN)
	header["Idempotency-Key"] = nil // not sent, but makes net/http retry if an idle connection was closed
	req.Header = header
	if user := req.URL.User; user != nil {
		password, _ := user.Password()
		req.SetBasicAuth(user.Username(), password)
	}
	resp, err := s.targets.transports[s.Protocol].RoundTrip(req)
	if err != nil {
		return sanitize(ctx, err)
	}
	defer func() { _ = resp.Body.Close() }()
	_, _ = io.CopyN(io.Discard, resp.Body, maxDiscardedBytes)
	if resp.StatusCode/100 != 2 {
		return statusError(resp.StatusCode)
	}
	return nil
}

// reserve returns how long a request must wait under a throttle policy. The dispatcher bounds the wait by limiting the
// concurrency.
func (s *httpSubscriber) reserve(throttle *snspolicy.Throttle) time.Duration {
	if throttle.Rate() == 0 {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	wait := max(0, time.Until(s.nextRequest))
	s.nextRequest = time.Now().Add(wait + time.Second/time.Duration(throttle.Rate()))
	return wait
}
