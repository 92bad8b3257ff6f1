package server_test

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// tenantServer has a default backlog limit of 1000 bytes, and a tenant whose token and key may have two topics.
type tenantServer struct {
	*server.Server
	t                *testing.T
	access           server.Access
	operator, tenant *client.Client
	aws              aws.Config
	http             *http.Client
	free             atomic.Int64
	log              refusalCounter
}

// refusalCounter counts the log lines of failed requests.
type refusalCounter struct{ atomic.Int64 }

func (c *refusalCounter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "msg=request ") {
		c.Add(1)
	}
	return len(line), nil
}

func withTenant(t *testing.T, test func(*testing.T, *tenantServer)) {
	faketime.Test(t, func(t *testing.T) {
		s, memory := &tenantServer{t: t}, newNetwork(t)
		s.http = memory.client
		s.free.Store(100e6)
		keys, err := sqsauth.Parse("keys", "[shop]\naws_access_key_id=id\naws_secret_access_key=secret\nrights=admin\nprefixes=shop-\nmax_topics=2")
		succeeds(t)(nil, err)
		s.access = server.Access{Token: "operator", Keys: keys, Tokens: []rest.Token{
			{Name: "shop", Secret: "shop", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"shop-", "shop-a"}, MaxTopics: 2},
		}}
		s.Server = start(t, server.Options{
			Config:   server.Config{Access: s.access, MaxBacklogBytes: 1000, Logger: slog.New(slog.NewTextHandler(&s.log, nil))},
			Listener: memory.listen(),
			Disk:     diskspace.New(t.TempDir(), diskspace.Options{Measure: func(string) (int64, int64, error) { return 100e6, s.free.Load(), nil }}),
		})
		s.operator, err = client.New(s.URL(), client.Options{HTTPClient: memory.client, Token: "operator"})
		succeeds(t)(nil, err)
		s.tenant, err = client.New(s.URL(), client.Options{HTTPClient: memory.client, Token: "shop"})
		succeeds(t)(nil, err)
		s.aws = aws.Config{
			Region: "us-east-1", BaseEndpoint: new(s.URL()), HTTPClient: memory.client, RetryMaxAttempts: 1,
			Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
				return aws.Credentials{AccessKeyID: "id", SecretAccessKey: "secret"}, nil
			}),
		}
		test(t, s)
	})
}

func (s *tenantServer) send(topic string, size int) ([]client.Result, error) {
	return s.operator.Produce(s.t.Context(), topic, []client.Message{{Body: make([]byte, size)}}, client.Guard{})
}

func (s *tenantServer) wantStored(topic string, want uint64) {
	s.t.Helper()
	got, err := s.operator.GetTopic(s.t.Context(), topic)
	succeeds(s.t)(nil, err)
	if got.Messages.Stored != want {
		s.t.Errorf("%s has %d messages, want %d", topic, got.Messages.Stored, want)
	}
}

func failsWith(t *testing.T, text string) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want an error with %q", err, text)
		}
	}
}

func TestFullTopicIsReported(t *testing.T) {
	withTenant(t, func(t *testing.T, s *tenantServer) {
		ctx, ok := t.Context(), succeeds(t)
		wantReported := func(subscription string) {
			t.Helper()
			time.Sleep(5 * time.Second)
			o, err := s.operator.Overview(ctx, client.OverviewOptions{Filter: "errors"})
			ok(nil, err)
			if len(o.Rows) != 1 || o.Rows[0].Subscription != subscription || o.Rows[0].Problems[0].Code != wire.ProblemBacklogFull {
				t.Errorf("got %+v", o.Rows)
			}
		}
		ok(s.operator.CreateTopic(ctx, "t", client.TopicConfig{}))
		ok(s.send("t", 1000))
		_, err := s.send("t", 1)
		if e, _ := errors.AsType[*client.APIError](err); !errors.Is(err, client.ErrThrottled) || e.Field != "max_backlog_bytes" || !e.Retryable || e.Limit != 1000.0 {
			t.Errorf("got %#v", err)
		}
		wantReported("")
		ok(s.operator.CreateSubscription(ctx, "t", "slow", client.SubscriptionConfig{}))
		ok(s.operator.CreateSubscription(ctx, "t", "done", client.SubscriptionConfig{}))
		ok(s.operator.PurgeSubscription(ctx, "t", "done"))
		wantReported("slow")
	})
}

func TestRefusedSendsAreLoggedOnceAMinute(t *testing.T) {
	withTenant(t, func(t *testing.T, s *tenantServer) {
		ctx, ok := t.Context(), succeeds(t)
		queues, topics, body := sqs.NewFromConfig(s.aws), sns.NewFromConfig(s.aws), new(strings.Repeat("x", 1000))
		q, err := queues.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("shop-q")})
		ok(nil, err)
		topic, err := topics.CreateTopic(ctx, &sns.CreateTopicInput{Name: new("shop-t")})
		ok(nil, err)
		endpoint := strings.NewReplacer(":sns:", ":sqs:", "shop-t", "shop-q").Replace(*topic.TopicArn)
		ok(topics.Subscribe(ctx, &sns.SubscribeInput{TopicArn: topic.TopicArn, Protocol: new("sqs"), Endpoint: &endpoint}))
		ok(s.operator.CreateTopic(ctx, "t", client.TopicConfig{}))
		publish := &sns.PublishInput{TopicArn: topic.TopicArn, Message: body}

		once, err := client.New(s.URL(), client.Options{HTTPClient: s.http, Token: "operator", Retry: client.RetryPolicy{Attempts: 1}})
		ok(nil, err)
		wantLines := func(cause string, want int64) {
			t.Helper()
			time.Sleep(time.Minute)
			refused := failsWith(t, cause)
			for range 3 {
				refused(once.Produce(ctx, "t", []client.Message{{}}, client.Guard{}))
				refused(once.Produce(ctx, "shop-q", []client.Message{{}}, client.Guard{}))
				refused(queues.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: q.QueueUrl, MessageBody: body}))
				refused(topics.Publish(ctx, publish))
			}
			if got := s.log.Swap(0); got != want {
				t.Errorf("%s: got %d lines, want %d", cause, got, want)
			}
		}
		s.free.Store(1e6)
		wantLines("full", 3) // one for each route

		s.free.Store(100e6)
		ok(s.send("t", 1000))
		ok(s.send("shop-q", 1000))
		ok(topics.Publish(ctx, publish))
		wantLines("max_backlog_bytes", 4) // one for each route and topic
		wantLines("max_backlog_bytes", 4)
	})
}

func TestForwardsAndSchedulesWaitForRoom(t *testing.T) {
	for _, cause := range []string{"max_backlog_bytes", "disk is full"} {
		withTenant(t, func(t *testing.T, s *tenantServer) {
			ctx, ok, c := t.Context(), succeeds(t), s.operator
			for _, name := range []string{"from", "to", "dead"} {
				ok(c.CreateTopic(ctx, name, client.TopicConfig{}))
			}
			ok(c.CreateSubscription(ctx, "from", "s", client.SubscriptionConfig{
				Ordering: new(wire.OrderingKey), MaxDeliveries: new(1), DeadLetterTopic: new("dead"),
			}))
			ok(s.send("from", 1))
			ok(s.send("to", 1000))
			unlimited := client.TopicPatch{MaxBacklogBytes: new(int64)}
			if cause == "disk is full" {
				ok(c.UpdateTopic(ctx, "to", unlimited))
				s.free.Store(1e6)
				time.Sleep(time.Second)
			}
			ok(c.SetTrigger(ctx, "from", "s", client.TriggerConfig{Forward: &client.Forward{Topic: "to"}}))
			ok(c.SetSchedule(ctx, "to", "tick", client.ScheduleConfig{Cron: "* * * * *"}))
			time.Sleep(3*time.Minute + 5*time.Second)
			s.wantStored("to", 1)
			schedule, err := c.GetSchedule(ctx, "to", "tick")
			ok(nil, err)
			sub, err := c.GetSubscription(ctx, "from", "s")
			ok(nil, err)
			if p := append(sub.Status.Problems, wire.Problem{})[0]; !strings.Contains(p.Detail, cause) || !strings.Contains(schedule.LastError, cause) {
				t.Errorf("the forward has %+v, and the schedule %q", p, schedule.LastError)
			}

			s.free.Store(100e6)
			ok(c.UpdateTopic(ctx, "to", unlimited))
			time.Sleep(40 * time.Second)
			s.wantStored("to", 1+1+3)
			s.wantStored("dead", 0)
			if schedule, err = c.GetSchedule(ctx, "to", "tick"); err != nil || schedule.LastError != "" {
				t.Errorf("got %+v, %v", schedule, err)
			}
		})
	}
}

func TestDeadLettersAndRedrivesPassTheLimits(t *testing.T) {
	withTenant(t, func(t *testing.T, s *tenantServer) {
		ctx, ok, c := t.Context(), succeeds(t), s.operator
		for _, name := range []string{"t", "dead"} {
			ok(c.CreateTopic(ctx, name, client.TopicConfig{}))
			ok(c.CreateSubscription(ctx, name, "idle", client.SubscriptionConfig{}))
			ok(s.send(name, 1000))
		}
		s.free.Store(1e6)
		ok(c.CreateSubscription(ctx, "t", "s", client.SubscriptionConfig{MaxDeliveries: new(1), DeadLetterTopic: new("dead")}))
		ok(c.Claim(ctx, "t", "s", client.ClaimOptions{}))
		time.Sleep(time.Minute)
		ok(c.Claim(ctx, "t", "s", client.ClaimOptions{}))
		s.wantStored("dead", 2)
		ok(c.StartRedrive(ctx, "dead", client.RedriveRequest{To: "t"}))
		time.Sleep(10 * time.Second)
		s.wantStored("t", 3)
	})
}

func TestLimitsThroughSQSAndSNS(t *testing.T) {
	withTenant(t, func(t *testing.T, s *tenantServer) {
		ctx, ok := t.Context(), succeeds(t)
		queues, topics, body := sqs.NewFromConfig(s.aws), sns.NewFromConfig(s.aws), new(strings.Repeat("x", 1000))
		isRetried := func(_ any, err error) {
			t.Helper()
			failsWith(t, "max_backlog_bytes of 1.00 kB")(nil, err)
			if !retry.NewStandard().IsErrorRetryable(err) {
				t.Errorf("the SDK does not retry %v", err)
			}
		}
		q, err := queues.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("shop-q")})
		ok(nil, err)
		topic, err := topics.CreateTopic(ctx, &sns.CreateTopicInput{Name: new("shop-t")})
		ok(nil, err)
		failsWith(t, "max_topics of 2")(queues.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("shop-more")}))
		failsWith(t, "TopicLimitExceeded")(topics.CreateTopic(ctx, &sns.CreateTopicInput{Name: new("shop-more")}))
		ok(queues.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("shop-q")}))

		send := &sqs.SendMessageInput{QueueUrl: q.QueueUrl, MessageBody: body}
		ok(queues.SendMessage(ctx, send))
		isRetried(queues.SendMessage(ctx, send))
		endpoint := strings.NewReplacer(":sns:", ":sqs:", "shop-t", "shop-q").Replace(*topic.TopicArn)
		ok(topics.Subscribe(ctx, &sns.SubscribeInput{TopicArn: topic.TopicArn, Protocol: new("sqs"), Endpoint: &endpoint}))
		publish := &sns.PublishInput{TopicArn: topic.TopicArn, Message: body}
		ok(topics.Publish(ctx, publish))
		time.Sleep(2 * time.Minute)
		isRetried(topics.Publish(ctx, publish))
		s.wantStored("shop-q", 1)

		ok(s.operator.PurgeTopic(ctx, "shop-q"))
		time.Sleep(40 * time.Second)
		s.wantStored("shop-q", 1) // the notification that has waited
		ok(topics.Publish(ctx, publish))
	})
}

func TestTokenIsLimitedToANumberOfTopics(t *testing.T) {
	withTenant(t, func(t *testing.T, s *tenantServer) {
		ctx, ok, refused, c := t.Context(), succeeds(t), failsWith(t, "max_topics of 2"), s.tenant
		ok(s.operator.CreateTopic(ctx, "other", client.TopicConfig{}))
		ok(s.operator.CreateTopic(ctx, "shop-a", client.TopicConfig{}))
		ok(c.SetLink(ctx, "shop-link", "shop-a"))
		ok(c.ForkTopic(ctx, "shop-a", "shop-b", client.ForkOptions{}))
		refused(c.CreateTopic(ctx, "shop-c", client.TopicConfig{}))
		refused(c.ForkTopic(ctx, "shop-a", "shop-c", client.ForkOptions{}))
		ok(c.CreateTopic(ctx, "shop-a", client.TopicConfig{}))
		failsWith(t, "begin with")(c.RenameTopic(ctx, "shop-b", "outside", client.RenameOptions{}))
		failsWith(t, "begin with")(c.RenameTopic(ctx, "other", "shop-c", client.RenameOptions{}))
		ok(c.RenameTopic(ctx, "shop-b", "shop-c", client.RenameOptions{}))
		ok(nil, c.DeleteTopic(ctx, "shop-c"))
		ok(c.CreateTopic(ctx, "shop-d", client.TopicConfig{}))

		s.access.Tokens[0].MaxTopics = 3
		ok(nil, s.Reload(s.access, nil, nil))
		ok(c.CreateTopic(ctx, "shop-e", client.TopicConfig{}))
	})
}

func TestTenantCannotLiftTheDefaultBacklogLimit(t *testing.T) {
	withTenant(t, func(t *testing.T, s *tenantServer) {
		ctx, ok, refused, c := t.Context(), succeeds(t), failsWith(t, "above the default"), s.tenant
		limit := func(n int64) client.TopicPatch { return client.TopicPatch{MaxBacklogBytes: &n} }
		ok(c.CreateTopic(ctx, "shop-a", client.TopicConfig{MaxBacklogBytes: new(int64(10))}))
		for _, n := range []int64{0, 1001} {
			refused(c.CreateTopic(ctx, "shop-b", client.TopicConfig{MaxBacklogBytes: &n}))
			refused(c.UpdateTopic(ctx, "shop-a", limit(n)))
		}
		failsWith(t, "max_backlog_bytes: must")(c.CreateTopic(ctx, "shop-b", client.TopicConfig{MaxBacklogBytes: new(int64(-1))}))
		ok(c.UpdateTopic(ctx, "shop-a", limit(1000)))
		ok(s.operator.UpdateTopic(ctx, "shop-a", limit(5000)))
		ok(c.UpdateTopic(ctx, "shop-a", limit(4000)))
		ok(c.CreateTopic(ctx, "shop-a", client.TopicConfig{}))
		if fork, err := c.ForkTopic(ctx, "shop-a", "shop-b", client.ForkOptions{}); err != nil || *fork.Config.MaxBacklogBytes != 1000 {
			t.Errorf("got %+v, %v", fork, err)
		}
		if topic, err := s.operator.CreateTopic(ctx, "free", client.TopicConfig{MaxBacklogBytes: new(int64)}); err != nil || topic.Config.MaxBacklogBytes != nil {
			t.Errorf("got %+v, %v", topic, err)
		}
	})
}
