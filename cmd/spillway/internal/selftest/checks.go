package selftest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// check is one test of an endpoint. proves is its message if it passes, and fix its advice if it fails.
type check struct {
	name        string
	run         func(*probe, context.Context) error
	proves, fix string
}

func connectCheck() check {
	return check{"connect", (*probe).connect, "the API responds and reads its metadata store", "check the URL (http or https, and without /v1), the network and --ca-file"}
}

func checks() []check {
	const proxy = "check that a proxy passes POST / unchanged, including the Host header"
	return []check{
		{"produce", (*probe).checkProduce, "messages are stored and can be read by ID", "check that the storage is writable and not full"},
		{"claim", (*probe).checkClaim, "messages are delivered and acknowledged", "check that the metadata store is writable and that no proxy caches responses"},
		{"retry", (*probe).checkRetry, "a released message is delivered again", "check that the metadata store is writable and that the servers' clocks agree"},
		{"dead letter", (*probe).checkDeadLetter, "a failed message reaches the dead-letter topic", "check that the metadata store allows transactions"},
		{"delay", (*probe).checkDelay, "a delayed message arrives, and not early", "check that the leader runs and that the servers' clocks agree"},
		{
			"upload", (*probe).checkUpload, "a body is uploaded and downloaded by reference",
			"check the bucket's permissions, and that this machine can reach presigned URLs (serve: --public-url, --bucket-public-endpoint)",
		},
		{"split", (*probe).checkSplit, "each key keeps its order across a split", "check that the metadata store allows transactions"},
		{"forward", (*probe).checkForward, "a trigger forwards messages in order", "check that the leader runs and that all servers have the same version"},
		{
			"function", (*probe).checkFunction, "a trigger calls a function, which acknowledges the message",
			"check that the deployment may invoke the function, and that the function succeeds for the body " + FunctionMessage,
		},
		{"sqs", (*probe).checkSQS, "a message is sent, received and deleted in the JSON protocol", proxy},
		{"sns", (*probe).checkSNS, "a published message reaches a subscribed queue", proxy},
	}
}

const (
	// samples is the number of requests behind a latency.
	samples = 20
	// delay is the delay of a message, and clockTolerance is how far the clocks of two servers may differ.
	delay, clockTolerance = 2 * time.Second, 250 * time.Millisecond
	uploadBytes           = 256 << 10
)

func (p *probe) connect(ctx context.Context) error {
	_, err := p.Client.GetTopic(ctx, p.topic)
	if err == nil {
		return errors.New("the endpoint reports a topic that was never created")
	}
	return ignoreMissing(err)
}

func (p *probe) checkProduce(ctx context.Context) error {
	if err := p.createTopic(ctx, p.topic, client.SubscriptionConfig{}); err != nil {
		return err
	}
	for _, m := range newMessages(samples, 1) {
		start := time.Now()
		results, err := p.produce(ctx, m)
		if err != nil {
			return err
		}
		p.timings.produce.Add(time.Since(start))
		stored, err := p.Client.GetMessage(ctx, p.topic, results[0].ID)
		if err != nil {
			return err
		}
		if err := verifyBody(ctx, stored, m.Body); err != nil {
			return err
		}
	}
	return nil
}

// checkClaim uses one key of an ordered subscription, so that each delivery proves that the previous ack took effect.
func (p *probe) checkClaim(ctx context.Context) error {
	if err := p.createTopic(ctx, p.topic, ordered()); err != nil {
		return err
	}
	for _, m := range newMessages(samples, 1) {
		if _, err := p.produce(ctx, m); err != nil {
			return err
		}
		start := time.Now()
		got, err := p.claimOne(ctx, p.topic, m.Body)
		if err != nil {
			return err
		}
		p.timings.claim.Add(time.Since(start))
		start = time.Now()
		if err := p.ack(ctx, got); err != nil {
			return err
		}
		p.timings.ack.Add(time.Since(start))
	}
	return nil
}

// failOnce creates the topic, and produces, claims and releases one message. It returns the body.
func (p *probe) failOnce(ctx context.Context, config client.SubscriptionConfig) ([]byte, error) {
	if err := p.createTopic(ctx, p.topic, config); err != nil {
		return nil, err
	}
	m := newMessages(1, 1)[0]
	if _, err := p.produce(ctx, m); err != nil {
		return nil, err
	}
	got, err := p.claimOne(ctx, p.topic, m.Body)
	if err != nil {
		return nil, err
	}
	failures, err := p.Client.Release(ctx, p.topic, subscription, []client.Receipt{got.Receipt}, client.ReleaseOptions{HasDelay: true, Reason: "self-test"})
	return m.Body, errors.Join(append(failures, err)...)
}

func (p *probe) checkRetry(ctx context.Context) error {
	body, err := p.failOnce(ctx, client.SubscriptionConfig{})
	if err != nil {
		return err
	}
	got, err := p.claimOne(ctx, p.topic, body)
	if err != nil {
		return err
	}
	if got.Attempt != 2 {
		return fmt.Errorf("the second delivery is counted as attempt %d", got.Attempt)
	}
	return p.ack(ctx, got)
}

func (p *probe) checkDeadLetter(ctx context.Context) error {
	target := p.topic + "-target"
	if err := p.createTopic(ctx, target, client.SubscriptionConfig{}); err != nil {
		return err
	}
	body, err := p.failOnce(ctx, client.SubscriptionConfig{MaxDeliveries: new(1), DeadLetterTopic: &target})
	if err != nil {
		return err
	}
	again, err := p.Client.Claim(ctx, p.topic, subscription, client.ClaimOptions{})
	if err != nil {
		return err
	}
	if len(again) > 0 {
		return errors.New("a message was delivered again after its last allowed delivery")
	}
	_, err = p.claimOne(ctx, target, body)
	return err
}

func (p *probe) checkDelay(ctx context.Context) error {
	if err := p.createTopic(ctx, p.topic, client.SubscriptionConfig{}); err != nil {
		return err
	}
	m := newMessages(1, 1)[0]
	m.Delay = new(delay)
	start := time.Now()
	results, err := p.produce(ctx, m)
	if err != nil {
		return err
	}
	if !results[0].Visible.After(results[0].Created) {
		return errors.New("the server ignored the delay")
	}
	if _, err := p.claimOne(ctx, p.topic, m.Body); err != nil {
		return err
	}
	if elapsed := time.Since(start); elapsed < delay-clockTolerance {
		return fmt.Errorf("a message with a delay of %s arrived after %s", delay, elapsed.Round(time.Millisecond))
	}
	return nil
}

func (p *probe) checkUpload(ctx context.Context) error {
	if err := p.createTopic(ctx, p.topic, client.SubscriptionConfig{}); err != nil {
		return err
	}
	err := p.transferByReference(ctx)
	// The caller may create topics, so only IAM can still deny it a route, and those errors have advice. Any other denial
	// concerns a presigned URL, which carries the deployment's rights.
	if api, ok := errors.AsType[*client.APIError](err); ok && callerDenied(err) && api.Advice == "" {
		return errors.New("a presigned URL was rejected: " + err.Error())
	}
	return err
}

func (p *probe) transferByReference(ctx context.Context) error {
	body := make([]byte, uploadBytes)
	_, _ = rand.Read(body) // never fails
	start := time.Now()
	object, err := p.Client.UploadBytes(ctx, p.topic, body)
	if err != nil {
		return err
	}
	p.timings.upload.Add(time.Since(start))
	results, err := p.Client.Reference(ctx, p.topic, []client.Reference{{Object: object}}, client.Guard{})
	if err != nil {
		return err
	}
	if err := firstFailure(results[0].Results); err != nil {
		return err
	}
	got, err := p.claim(ctx, p.topic, client.ClaimOptions{ByReference: true})
	if err != nil {
		return err
	}
	return verifyBody(ctx, got[0], body)
}

func (p *probe) checkSplit(ctx context.Context) error {
	if err := p.createTopic(ctx, p.topic, ordered()); err != nil {
		return err
	}
	const half, keys = 16, 8
	messages := newMessages(2*half, keys)
	before, err := p.produce(ctx, messages[:half]...)
	if err != nil {
		return err
	}
	parent := before[0].ID.Segment
	if _, err := p.Client.Split(ctx, p.topic, parent, client.SplitOptions{}); err != nil {
		return err
	}
	after, err := p.produce(ctx, messages[half:]...)
	if err != nil {
		return err
	}
	if after[0].ID.Segment == parent {
		return errors.New("a segment still accepts messages after its split")
	}
	return p.consumeInOrder(ctx, p.topic, messages)
}

func (p *probe) checkForward(ctx context.Context) error {
	target := p.topic + "-target"
	for _, topic := range []string{target, p.topic} {
		if err := p.createTopic(ctx, topic, ordered()); err != nil {
			return err
		}
	}
	if _, err := p.Client.SetTrigger(ctx, p.topic, subscription, client.TriggerConfig{Forward: &client.Forward{Topic: target}}); err != nil {
		return err
	}
	messages := newMessages(4, 2)
	if _, err := p.produce(ctx, messages...); err != nil {
		return err
	}
	return p.consumeInOrder(ctx, target, messages)
}
