package host

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/cputime"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// FromEnvironment reads a function's configuration. If a variable is missing or invalid, the error names it.
//
// SPILLWAY_TABLE, SPILLWAY_BUCKET and AWS_REGION are required. SPILLWAY_LOG_LEVEL (debug, info, warn or error; default
// info), SPILLWAY_AGES (TOPIC/SUBSCRIPTION,…), SPILLWAY_DEFAULT_RETENTION (see topics.ParseRetention), SPILLWAY_LEADER,
// SPILLWAY_DISPATCHER, SPILLWAY_FAN_OUT, SPILLWAY_ACCOUNT, SPILLWAY_WEBHOOK_ALLOW, SPILLWAY_SQS_KEYS, SPILLWAY_GRANTS,
// SPILLWAY_DEFAULT_MAX_BACKLOG_BYTES (see topics.ParseMaxBacklog), SPILLWAY_KMS_KEY (an ARN),
// SPILLWAY_LONGEST_CALL (up to 14m), SPILLWAY_PRODUCER_LINGER (0s to 1s; default 5ms), SPILLWAY_POLL_PAUSE (0s to 1m; default 5s) and
// SPILLWAY_POLL_PAUSE_AFTER (0s to 1h; default 0s) are optional. The standard AWS variables supply the credentials, CA
// bundle, endpoints, memory size and Lambda runtime API.
//
// SPILLWAY_FUNCTION_URL=true lets the consume and sqs functions serve their URLs, and SPILLWAY_URL_ADMINS lists who
// needs no grant there. SPILLWAY_FORWARD_ADMINS lists who needs none for the destination of a forward.
// SPILLWAY_CREATED_STORES=true tells the compactor that its stack has created the table and the bucket.
func FromEnvironment(function string, getenv func(string) string) (Config, error) {
	c := Config{Function: function}
	for name, field := range map[string]*string{"SPILLWAY_TABLE": &c.Table, "SPILLWAY_BUCKET": &c.Bucket, "AWS_REGION": &c.AWS.Region} {
		*field = getenv(name)
		if *field == "" {
			return c, queue.Invalid(name, nil, "is not set")
		}
	}
	if level := getenv("SPILLWAY_LOG_LEVEL"); level != "" {
		if err := c.LogLevel.UnmarshalText([]byte(level)); err != nil {
			return c, queue.Invalid("SPILLWAY_LOG_LEVEL", nil, "must be debug, info, warn or error")
		}
	}
	var err error
	if c.ProducerLinger, err = readDuration(getenv, "SPILLWAY_PRODUCER_LINGER", "5ms", wire.MaxLinger); err != nil {
		return c, err
	}
	defaults := preset.Defaults(preset.Standard)
	if c.PollPause, err = readDuration(getenv, "SPILLWAY_POLL_PAUSE", defaults.PollPause.String(), wire.MaxPollPause); err != nil {
		return c, err
	}
	if c.PollPauseAfter, err = readDuration(getenv, "SPILLWAY_POLL_PAUSE_AFTER", defaults.PollPauseAfter.String(), wire.MaxPollPauseAfter); err != nil {
		return c, err
	}
	if c.LongestCall, err = readDuration(getenv, "SPILLWAY_LONGEST_CALL", "0s", trigger.MaxTimeout); err != nil {
		return c, err
	}
	if c.Metrics, err = readMetricsConfig(getenv); err != nil {
		return c, err
	}
	if c.MaxBacklogBytes, err = topics.ParseMaxBacklog(getenv("SPILLWAY_DEFAULT_MAX_BACKLOG_BYTES")); err != nil {
		return c, queue.Invalid("SPILLWAY_DEFAULT_MAX_BACKLOG_BYTES", nil, "must be a size, as in 10GB")
	}
	// CloudFormation cannot fully validate this value. Failing to start would take the API down, so New only logs the
	// error.
	c.Retention, c.retentionErr = topics.ParseRetention(getenv("SPILLWAY_DEFAULT_RETENTION"))
	if c.retentionErr != nil {
		c.Retention = topics.Retention{}
	}
	if ages := getenv("SPILLWAY_AGES"); ages != "" {
		c.Ages = strings.Split(ages, ",")
	}
	c.Leader, c.LambdaURL = getenv("SPILLWAY_LEADER"), invoke.Endpoint(getenv)
	c.SQSKeys, c.SecretsURL = getenv("SPILLWAY_SQS_KEYS"), cmp.Or(getenv("AWS_ENDPOINT_URL_SECRETS_MANAGER"), getenv("AWS_ENDPOINT_URL"))
	c.GrantsPath, c.ParametersURL = getenv("SPILLWAY_GRANTS"), cmp.Or(getenv("AWS_ENDPOINT_URL_SSM"), getenv("AWS_ENDPOINT_URL"))
	c.Dispatcher = getenv("SPILLWAY_DISPATCHER")
	if function == "consume" {
		c.Dispatcher = getenv("AWS_LAMBDA_FUNCTION_NAME")
		c.FanOut, c.CPUTime = getenv("SPILLWAY_FAN_OUT"), cputime.Used
	}
	c.Account, c.WebhookAllow = getenv("SPILLWAY_ACCOUNT"), strings.Split(getenv("SPILLWAY_WEBHOOK_ALLOW"), ",")
	c.KMSKey = getenv("SPILLWAY_KMS_KEY")
	c.FunctionURL = getenv("SPILLWAY_FUNCTION_URL") == "true" && (function == "consume" || function == "sqs")
	c.CreatedStores = getenv("SPILLWAY_CREATED_STORES") == "true"
	c.URLAdmins = getenv("SPILLWAY_URL_ADMINS")
	c.ForwardAdmins = getenv("SPILLWAY_FORWARD_ADMINS")
	c.RuntimeAPI = getenv("AWS_LAMBDA_RUNTIME_API")
	c.MemoryMiB, _ = strconv.Atoi(getenv("AWS_LAMBDA_FUNCTION_MEMORY_SIZE")) // unset outside Lambda
	err = c.readAWS(getenv)
	return c, err
}

// readDuration parses a variable that holds a duration from 0 to limit.
func readDuration(getenv func(string) string, name, defaultValue string, limit time.Duration) (time.Duration, error) {
	d, err := time.ParseDuration(cmp.Or(getenv(name), defaultValue))
	if err != nil || d < 0 || d > limit {
		return 0, queue.Invalid(name, nil, "must be a duration from 0s to %v", limit)
	}
	return d, nil
}

// readAWS builds the AWS configuration from the environment. It avoids the SDK's config package, which links four
// service clients for credential sources that Lambda never uses. They would make up a seventh of the binary and slow
// every cold start.
func (c *Config) readAWS(getenv func(string) string) error {
	c.AWS.Credentials = environment(getenv)
	c.AWS.ConfigSources = []any{endpoints(getenv)}
	if url := getenv("AWS_ENDPOINT_URL"); url != "" {
		c.AWS.BaseEndpoint = &url
	}
	client := cloud.HTTPClient()
	if bundle := getenv("AWS_CA_BUNDLE"); bundle != "" {
		pem, err := os.ReadFile(bundle)
		roots := x509.NewCertPool()
		if err != nil || !roots.AppendCertsFromPEM(pem) {
			return queue.Invalid("AWS_CA_BUNDLE", nil, "must name a readable certificate file")
		}
		client = client.WithTransportOptions(func(t *http.Transport) {
			t.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
		})
	}
	c.AWS.HTTPClient = client
	return nil
}

// environment provides the credentials of the function's role. Lambda puts them into the environment and restarts the process
// before they expire.
type environment func(string) string

// Retrieve implements aws.CredentialsProvider.
func (e environment) Retrieve(context.Context) (aws.Credentials, error) {
	c := aws.Credentials{
		AccessKeyID: e("AWS_ACCESS_KEY_ID"), SecretAccessKey: e("AWS_SECRET_ACCESS_KEY"),
		SessionToken: e("AWS_SESSION_TOKEN"), Source: "environment",
	}
	if c.AccessKeyID == "" || c.SecretAccessKey == "" {
		return c, &queue.Error{Op: "read credentials", Kind: queue.KindDenied, Code: queue.CodeUnauthorized, Message: "AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY is not set"}
	}
	return c, nil
}

// endpoints supplies per-service endpoints to the SDK, for emulators and tests.
type endpoints func(string) string

// GetServiceBaseEndpoint implements the interface that the SDK looks for in aws.Config.ConfigSources. The id is
// "DynamoDB" or "S3".
func (e endpoints) GetServiceBaseEndpoint(_ context.Context, id string) (string, bool, error) {
	url := e("AWS_ENDPOINT_URL_" + strings.ToUpper(id))
	return url, url != "", nil
}
