//go:build clients

package clients

import (
	"errors"
	"regexp"
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sns/types"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/tests/support/certs"
)

const topicARNPrefix = "arn:aws:sns:us-east-1:000000000000:"

func TestSNS(t *testing.T) {
	t.Parallel()
	url, env := sqsServer(t)
	runSNSClients(t, url, env)
}

// TestSNSValidator needs a server with TLS, because the validator fetches certificates only over HTTPS.
func TestSNSValidator(t *testing.T) {
	t.Parallel()
	_, _, node := installed(t)
	dir := t.TempDir()
	run(t, "sns", []string{"cp", "with_validator.mts", dir})
	run(t, dir, []string{"ln", "-s", node, "node_modules"})
	compile(t, dir)

	cert, key := certs.Write(t, certs.Issue(t, nil, "127.0.0.1"))
	write(t, dir+"/keys", awsKeys)
	server := command{args: []string{buildServer(t), "serve"}, env: []string{"SSL_CERT_FILE=" + cert}}.start(t,
		"--listen", "127.0.0.1:0", "--data", dir+"/data", "--aws-keys", dir+"/keys",
		"--tls-cert", cert, "--tls-key", key, "--webhook-allow", "localhost")
	server.awaitOutput("https://127.0.0.1:")
	url := regexp.MustCompile(`https://127\.0\.0\.1:\d+`).FindString(server.output())
	env := append(awsEnvironment(t, url), "NODE_EXTRA_CA_CERTS="+cert, "TLS_CERT="+cert, "TLS_KEY="+key)
	run(t, dir, []string{"node", "with_validator.mjs"}, env...)
}

// runSNSClients runs boto3, aws-sdk-go-v2 and tomodachi side by side on one endpoint.
func runSNSClients(t *testing.T, url string, env []string) {
	t.Run("boto3", func(t *testing.T) {
		t.Parallel()
		_, python, _ := installed(t)
		run(t, "sns", []string{python + "/python", "with_boto3.py"}, env...)
	})
	t.Run("go", func(t *testing.T) {
		t.Parallel()
		publishWithGo(t, url)
	})
	t.Run("tomodachi", func(t *testing.T) {
		t.Parallel()
		restartTomodachi(t, url, env)
	})
}

func goClients(url string) (*sns.Client, *sqs.Client) {
	config := aws.Config{BaseEndpoint: &url, Region: "us-east-1", Credentials: credentials.NewStaticCredentialsProvider(accessKey, signingKey, "")}
	return sns.NewFromConfig(config), sqs.NewFromConfig(config)
}

// publishWithGo makes the calls that Watermill relies on. It builds the topic's ARN itself, publishes to TargetArn,
// creates the topic after NotFound, names the queue like the topic, and repeats Subscribe.
func publishWithGo(t *testing.T, url string) {
	ctx := t.Context()
	snsClient, sqsClient := goClients(url)
	message := &sns.PublishInput{
		TargetArn: new(topicARNPrefix + "go"), Message: new("event"),
		MessageAttributes: map[string]types.MessageAttributeValue{"_uuid": {DataType: new("String"), StringValue: new("17")}},
	}
	if _, err := snsClient.Publish(ctx, message); !errors.As(err, new(*types.NotFoundException)) {
		t.Fatalf("publishing to a missing topic: got %v, want NotFound", err)
	}
	topic, err := snsClient.CreateTopic(ctx, &sns.CreateTopicInput{Name: new("go")})
	must(t, err)
	expectEqual(t, "the topic's ARN", []string{*topic.TopicArn}, []string{*message.TargetArn})
	_, err = snsClient.Publish(ctx, &sns.PublishInput{TargetArn: topic.TopicArn, Message: new("before the subscription")})
	must(t, err)

	queue, err := sqsClient.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("go")})
	must(t, err)
	for range 2 {
		_, err = snsClient.Subscribe(ctx, &sns.SubscribeInput{
			TopicArn: topic.TopicArn, Protocol: new("sqs"), Endpoint: new("arn:aws:sqs:us-east-1:000000000000:go"),
			Attributes: map[string]string{"RawMessageDelivery": "true"},
		})
		must(t, err)
	}
	_, err = snsClient.Publish(ctx, message)
	must(t, err)

	out, err := sqsClient.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
		QueueUrl: queue.QueueUrl, WaitTimeSeconds: 20, MaxNumberOfMessages: 10, MessageAttributeNames: []string{"All"},
	})
	must(t, err)
	var received []string
	for _, m := range out.Messages {
		received = append(received, *m.Body+" "+aws.ToString(m.MessageAttributes["_uuid"].StringValue))
	}
	expectEqual(t, "received", received, []string{"event 17"})
}

// restartTomodachi expects the second run of the service to update its filter policy and to remove a topic's KMS key.
// tomodachi cannot update a FIFO topic, because it also tries to set FifoTopic, which SNS accepts only at creation.
func restartTomodachi(t *testing.T, url string, env []string) {
	runTomodachi(t, env, "red")
	snsClient, _ := goClients(url)
	arn := topicARNPrefix + "paint"
	_, err := snsClient.SetTopicAttributes(t.Context(), &sns.SetTopicAttributesInput{
		TopicArn: &arn, AttributeName: new("KmsMasterKeyId"), AttributeValue: new("alias/aws/sns"),
	})
	must(t, err)

	runTomodachi(t, env, "blue")
	topic, err := snsClient.GetTopicAttributes(t.Context(), &sns.GetTopicAttributesInput{TopicArn: &arn})
	must(t, err)
	if key := topic.Attributes["KmsMasterKeyId"]; key != "" {
		t.Errorf("the topic still has the key %s", key)
	}
}

// runTomodachi runs the service until it has handled its own messages.
func runTomodachi(t *testing.T, env []string, color string) {
	tools, python, _ := installed(t)
	service := command{
		args: []string{python + "/python", "-m", "tomodachi", "run", "--production", "--logger", "json", "sns/with_tomodachi.py"},
		env:  slices.Concat(env, []string{"PYTHONPATH=" + tools + "/tomodachi", "COLOR=" + color}),
	}.start(t)
	service.awaitOutput("painted " + color)
	service.awaitOutput("step coat")
	service.stop()
	expectEqual(t, "filtered messages", service.linesAfter("painted "), []string{color})
	expectEqual(t, "FIFO messages", service.linesAfter("step "), []string{"sand", "prime", "coat"})
}
