package selftest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
)

// receive waits for a message with the given body, and deletes it.
func (c *AWSClient) receive(ctx context.Context, queueURL, body string) error {
	for {
		got, err := c.callSQS(ctx, "ReceiveMessage", object{"QueueUrl": queueURL, "WaitTimeSeconds": 1})
		switch {
		case err != nil:
			return err
		case got.Receipt == "":
			continue
		case got.Body != body:
			return errWrongBody
		}
		_, err = c.callSQS(ctx, "DeleteMessage", object{"QueueUrl": queueURL, "ReceiptHandle": got.Receipt})
		return err
	}
}

// createQueue creates a queue through the JSON protocol, once it is known to work.
func (p *probe) createQueue(ctx context.Context) (queueURL string, _ error) {
	if p.AWS == nil {
		return "", &skipError{"this endpoint does not serve the SQS and SNS APIs", "deploy with the setting sqsKeys, pass --stack, and " + fixKeys}
	}
	if strings.Contains(p.topic, ".") {
		return "", &skipError{"the name of a queue cannot contain a dot", "use a token and a key that allow a --prefix without a dot"}
	}
	if err := p.verifyJSONProtocol(ctx); err != nil {
		return "", err
	}
	err := p.create(ctx, p.topic, func(ctx context.Context) error {
		out, err := p.AWS.callSQS(ctx, "CreateQueue", object{"QueueName": p.topic})
		queueURL = out.QueueURL
		return err
	}, p.orNatively(p.topic, func(ctx context.Context) error {
		_, err := p.AWS.callSQS(ctx, "DeleteQueue", object{"QueueUrl": queueURL})
		return err
	}))
	return queueURL, err
}

// The errors for a missing queue: its code in the query protocol and in x-amzn-query-error, and its type in the JSON protocol.
const missingQueueCode, missingQueueType = "AWS.SimpleQueueService.NonExistentQueue", "QueueDoesNotExist"

// verifyJSONProtocol looks up a queue that does not exist. The response shows whether the two headers that the current AWS
// SDKs depend on get through.
func (p *probe) verifyJSONProtocol(ctx context.Context) error {
	out, err := p.AWS.callSQS(ctx, "GetQueueUrl", object{"QueueName": p.topic})
	switch {
	case out.Code == missingQueueCode:
		return nil
	case out.Code == missingQueueType:
		return &diagnosedError{
			errors.New("error responses lack the header x-amzn-query-error, so AWS SDKs report other error codes than with Amazon SQS"),
			"let the proxy or gateway pass the response header x-amzn-query-error",
		}
	case err == nil:
		return errors.New("the endpoint reports a queue that was never created")
	case isTransient(err):
		return err
	}
	switch out, queryErr := p.AWS.call(ctx, "sqs", "GetQueueUrl", "QueueName", p.topic); {
	case isTransient(queryErr):
		return queryErr
	case out.Code == missingQueueCode:
		return &diagnosedError{
			fmt.Errorf("SQS's JSON protocol, which all current AWS SDKs use, fails although the query protocol works: %s", err.Error()),
			"let the proxy or gateway pass the request headers X-Amz-Target, X-Amzn-Query-Mode and Content-Type unchanged",
		}
	}
	return err
}

// orNatively returns a removal that falls back to the native API, which works even if the SQS API is what failed.
func (p *probe) orNatively(topic string, remove func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if remove(ctx) == nil {
			return nil
		}
		return p.deleteTopic(ctx, topic)
	}
}

func (p *probe) checkSQS(ctx context.Context) error {
	queueURL, err := p.createQueue(ctx)
	if err != nil {
		return err
	}
	body := rand.Text()
	if _, err := p.AWS.callSQS(ctx, "SendMessage", object{"QueueUrl": queueURL, "MessageBody": body}); err != nil {
		return err
	}
	return p.AWS.receive(ctx, queueURL, body)
}

func (p *probe) checkSNS(ctx context.Context) error {
	queueURL, err := p.createQueue(ctx)
	if err != nil {
		return err
	}
	queueARN, err := p.AWS.call(ctx, "sqs", "GetQueueAttributes", "QueueUrl", queueURL, "AttributeName.1", "QueueArn")
	if err != nil {
		return err
	}
	var topicARN string
	err = p.create(ctx, p.topic+".sns", func(ctx context.Context) error {
		out, err := p.AWS.call(ctx, "sns", "CreateTopic", "Name", p.topic)
		topicARN = out.TopicARN
		return err
	}, p.orNatively(p.topic+".sns", func(ctx context.Context) error {
		_, err := p.AWS.call(ctx, "sns", "DeleteTopic", "TopicArn", topicARN)
		return err
	}))
	if err != nil {
		return err
	}
	if _, err := p.AWS.call(ctx, "sns", "Subscribe", "TopicArn", topicARN, "Protocol", "sqs", "Endpoint", queueARN.Attribute,
		"Attributes.entry.1.key", "RawMessageDelivery", "Attributes.entry.1.value", "true"); err != nil {
		return err
	}
	body := rand.Text()
	if _, err := p.AWS.call(ctx, "sns", "Publish", "TopicArn", topicARN, "Message", body); err != nil {
		return err
	}
	return p.AWS.receive(ctx, queueURL, body)
}
