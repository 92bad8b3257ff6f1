//go:build postgres

package minio

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const adminToken, sendToken = "admin-token-of-the-test", "send-token-of-the-test"

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// MinIO sends the events of one folder with its auth_token, and those of another with the credentials in its URL.
func TestMinIOSendsBucketEvents(t *testing.T) {
	ctx := t.Context()
	server, err := local.Start(ctx, local.Options{
		Dir: t.TempDir(), Listen: "127.0.0.1:0", Token: adminToken,
		Tokens: []local.Token{{Name: "minio", Secret: sendToken, Rights: []httpapi.Right{httpapi.RightSend}, Prefixes: []string{"minio."}}},
	})
	check(t, err)
	t.Cleanup(func() { check(t, server.Close(context.Background())) })
	c, err := client.New(server.URL(), client.Options{Token: adminToken})
	check(t, err)
	defer c.Close()

	bucket := servers.MinIO(t,
		"MINIO_NOTIFY_WEBHOOK_ENABLE_bearer=on",
		"MINIO_NOTIFY_WEBHOOK_ENDPOINT_bearer="+server.URL()+"/v1/topics/minio.bearer/raw?key=events",
		"MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_bearer="+sendToken,
		"MINIO_NOTIFY_WEBHOOK_QUEUE_DIR_bearer="+t.TempDir(),
		"MINIO_NOTIFY_WEBHOOK_ENABLE_basic=on",
		"MINIO_NOTIFY_WEBHOOK_ENDPOINT_basic="+strings.Replace(server.URL(), "//", "//minio:"+sendToken+"@", 1)+"/v1/topics/minio.basic/raw?key=events",
	)
	objects := s3.New(s3.Options{
		Region: bucket.Region, BaseEndpoint: &bucket.Endpoint, UsePathStyle: true,
		Credentials: credentials.NewStaticCredentialsProvider(bucket.AccessKey, bucket.SecretKey, ""),
	})
	targets := []string{"bearer", "basic"}
	var rules types.NotificationConfiguration
	for _, target := range targets {
		rules.QueueConfigurations = append(rules.QueueConfigurations, types.QueueConfiguration{
			QueueArn: new("arn:minio:sqs::" + target + ":webhook"),
			Events:   []types.Event{types.EventS3ObjectCreated, types.EventS3ObjectRemoved},
			Filter: &types.NotificationConfigurationFilter{
				Key: &types.S3KeyFilter{FilterRules: []types.FilterRule{{Name: types.FilterRuleNamePrefix, Value: new(target + "/")}}},
			},
		})
	}
	// MinIO already serves buckets while it registers its notification targets.
	wait.For(t, "MinIO to register the webhooks", func() bool {
		_, err = objects.PutBucketNotificationConfiguration(ctx, &s3.PutBucketNotificationConfigurationInput{
			Bucket: &bucket.Name, NotificationConfiguration: &rules,
		})
		return err == nil || !strings.Contains(err.Error(), "destination ARN does not exist")
	})
	check(t, err)

	for _, target := range targets {
		topic, object := "minio."+target, target+"/café 1.txt"
		_, err = c.CreateTopic(ctx, topic, client.TopicConfig{})
		check(t, err)
		_, err = c.CreateSubscription(ctx, topic, "worker", client.SubscriptionConfig{VisibilityTimeout: client.Seconds(time.Hour)})
		check(t, err)
		_, err = objects.PutObject(ctx, &s3.PutObjectInput{Bucket: &bucket.Name, Key: &object, Body: strings.NewReader("hello")})
		check(t, err)
		_, err = objects.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &bucket.Name, Key: &object})
		check(t, err)

		path := bucket.Name + "/" + object
		want := []string{"s3:ObjectCreated:Put " + path, "s3:ObjectRemoved:Delete " + path}
		if got := receiveEvents(t, c, topic, len(want)); !slices.Equal(got, want) {
			t.Errorf("%s: got the events %q, want %q", topic, got, want)
		}
	}
}

// receiveEvents waits for n events, and returns their names and objects. It sorts them, because MinIO promises no order.
func receiveEvents(t *testing.T, c *client.Client, topic string, n int) (events []string) {
	t.Helper()
	wait.For(t, "the events in "+topic, func() bool {
		messages, err := c.Claim(t.Context(), topic, "worker", client.ClaimOptions{Wait: time.Second})
		check(t, err)
		for _, m := range messages {
			var event struct{ EventName, Key string }
			check(t, json.Unmarshal(m.Body, &event))
			if headers := m.Headers(); len(headers) != 1 || headers["content-type"] != "application/json" || string(m.Key) != "events" {
				t.Errorf("got the key %q and the headers %v, want the key from the URL and only the content type", m.Key, headers)
			}
			events = append(events, event.EventName+" "+event.Key)
		}
		return len(events) >= n
	})
	slices.Sort(events)
	return events
}
