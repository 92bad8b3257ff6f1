//go:build localstack

package localstack

import (
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/pkg/spillwaytest"
)

// TestImportFromSQS moves a standard and a FIFO queue of the emulator to queues of the same name on Spillway.
func TestImportFromSQS(t *testing.T) {
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	w := &deployer{endpoint: newEndpoint(t), root: root, dir: t.TempDir()}
	server := spillwaytest.Start(t)
	p := newProgram(t, w, &deployment{endpoint: w.endpoint, api: server.URL}).with("SPILLWAY_AUTH=none")
	cfg, err := config.LoadDefaultConfig(t.Context(), config.WithRegion(region), config.WithBaseEndpoint(w.url))
	if err != nil {
		t.Fatal(err)
	}
	source, target := sqs.NewFromConfig(cfg), sqs.NewFromConfig(cfg, func(o *sqs.Options) { o.BaseEndpoint = &server.URL })
	attributes := map[string]types.MessageAttributeValue{
		"price": {DataType: aws.String("Number.euro"), StringValue: aws.String("1.5")},
		"image": {DataType: aws.String("Binary"), BinaryValue: []byte{0, 0xff}},
	}
	create := func(t *testing.T, name string, settings map[string]string) string {
		for _, api := range []*sqs.Client{source, target} {
			done[*sqs.CreateQueueOutput](t)(api.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &name, Attributes: settings}))
		}
		return w.url + "/" + account + "/" + name
	}
	send := func(t *testing.T, in sqs.SendMessageInput) {
		in.MessageAttributes = attributes
		done[*sqs.SendMessageOutput](t)(source.SendMessage(t.Context(), &in))
	}
	run := func(t *testing.T, p *program, code int, topic, address string, want ...string) {
		t.Helper()
		out, diagnostics := p.run(t, code, "", "import", topic, address)
		for _, text := range want {
			if !strings.Contains(out+diagnostics, text) {
				t.Errorf("got %q, want %q", out+diagnostics, text)
			}
		}
	}
	const arnPrefix = "arn:aws:sqs:" + region + ":" + account + ":"

	t.Run("standard", func(t *testing.T) {
		const name = "import-events"
		url := create(t, name, nil)
		var want []string
		for i := range 45 {
			want = append(want, fmt.Sprintf("%02d", i))
			send(t, sqs.SendMessageInput{QueueUrl: &url, MessageBody: &want[i]})
		}
		send(t, sqs.SendMessageInput{QueueUrl: &url, MessageBody: aws.String("later"), DelaySeconds: 900})
		run(t, p, 3, "missing", url, "topic_not_found")
		run(t, p, 3, name, arnPrefix+"missing", "the queue does not exist")
		switched := p.with("AWS_ENDPOINT_URL_SQS=" + server.URL)
		run(t, switched, 2, name, arnPrefix+name, "itself")
		run(t, switched, 6, name, url, "no dedup window", "imported 45 messages", "1 of 46 messages were not imported", "0 visible, 1 delayed, 0 in flight")
		got := importedBodies(t, target, server.URL+"/"+account+"/"+name, attributes)[""]
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})

	t.Run("FIFO", func(t *testing.T) {
		const name = "import-orders.fifo"
		url := create(t, name, map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"})
		want := map[string][]string{}
		for i := range 45 {
			group, body := fmt.Sprint("group", i%3), fmt.Sprint(i)
			if i == 39 { // one more message of its group follows
				body = strings.Repeat("x", 2000)
			}
			want[group] = append(want[group], body)
			send(t, sqs.SendMessageInput{QueueUrl: &url, MessageBody: &body, MessageGroupId: &group})
		}
		targetURL := server.URL + "/" + account + "/" + name
		limit := func(size string) {
			in := &sqs.SetQueueAttributesInput{QueueUrl: &targetURL, Attributes: map[string]string{"MaximumMessageSize": size}}
			done[*sqs.SetQueueAttributesOutput](t)(target.SetQueueAttributes(t.Context(), in))
		}
		limit("1024")
		create(t, "import-dead.fifo", map[string]string{"FifoQueue": "true"})
		policy := map[string]string{"RedrivePolicy": `{"deadLetterTargetArn":"` + arnPrefix + `import-dead.fifo","maxReceiveCount":5}`}
		done[*sqs.SetQueueAttributesOutput](t)(source.SetQueueAttributes(t.Context(), &sqs.SetQueueAttributesInput{QueueUrl: &url, Attributes: policy}))
		run(t, p, 6, name, arnPrefix+name, "imported 43 messages", "too_large", "2 visible, 0 delayed, 0 in flight",
			"has a redrive policy", "remove the queue's redrive policy before")
		limit("4096")
		run(t, p, 0, name, arnPrefix+name, "imported 2 messages", "0 visible, 0 delayed, 0 in flight")
		if got := importedBodies(t, target, targetURL, attributes); !reflect.DeepEqual(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		create(t, "import-unordered", nil)
		run(t, p, 0, "import-unordered", url, "does not deliver groups in order")
	})
}

// importedBodies consumes a queue, checks the attributes of each message, and returns the bodies by group.
func importedBodies(t *testing.T, api *sqs.Client, url string, attributes map[string]types.MessageAttributeValue) map[string][]string {
	t.Helper()
	bodies := map[string][]string{}
	for {
		out, err := api.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{
			QueueUrl: &url, MaxNumberOfMessages: 10,
			MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
		})
		if err != nil {
			t.Fatal(err)
		}
		if len(out.Messages) == 0 {
			return bodies
		}
		for _, m := range out.Messages {
			_, hasTime := m.MessageAttributes["spillway-created-at"]
			delete(m.MessageAttributes, "spillway-created-at")
			if !hasTime || !reflect.DeepEqual(m.MessageAttributes, attributes) {
				t.Errorf("message %.10s: has its sent time: %v, attributes: %v", *m.Body, hasTime, m.MessageAttributes)
			}
			group := m.Attributes["MessageGroupId"]
			bodies[group] = append(bodies[group], *m.Body)
			done[*sqs.DeleteMessageOutput](t)(api.DeleteMessage(t.Context(), &sqs.DeleteMessageInput{QueueUrl: &url, ReceiptHandle: m.ReceiptHandle}))
		}
	}
}
