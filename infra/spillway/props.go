package spillway

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/aws-cdk-go/awscdk/v2/awskms"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslogs"
	"github.com/aws/aws-cdk-go/awscdk/v2/awssns"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/aws/warming"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Function names one of the functions, and the directory of its code.
type Function string

// The functions.
const (
	Produce   Function = "produce"
	Consume   Function = "consume"
	Leader    Function = "leader"
	Compactor Function = "compactor"
	SQS       Function = "sqs"
	// Provider applies Declarations. Whoever may invoke it is an administrator, and the construct grants that to nobody.
	Provider Function = "provider"
)

// Functions returns all functions, ordered so that each precedes those whose environment refers to it.
func Functions() []Function { return []Function{Leader, Consume, Produce, SQS, Compactor, Provider} }

// monitoredFunctions leaves out Provider, whose failures fail a deployment instead.
func monitoredFunctions() []Function { return []Function{Leader, Consume, Produce, SQS, Compactor} }

// Architecture is the architecture that the functions are built for.
type Architecture string

// The architectures, by their names in Go.
const (
	ARM64 Architecture = "arm64"
	AMD64 Architecture = "amd64"
)

// Props are the settings of a deployment. Only CodeDir is required.
type Props struct {
	// CodeDir is the directory with NAME/bootstrap of each function, as built into "build" by
	// `go run github.com/spillway-mq/spillway/tools/functions`.
	CodeDir string
	// Architecture is the architecture that the functions were built for. The default is ARM64.
	Architecture Architecture
	// Preset selects the defaults of RecoveryDays, FunctionURLs, AccessLog, Alarms and the functions' memory. The
	// default is PresetStandard. PresetLean costs less and gives up point-in-time restore.
	Preset Preset

	// Existing, if set, names the bucket and table of an earlier deployment to use instead of
	// new ones. They are not modified, except for the bucket's CORS rules, so the other settings of bucket and table have no effect.
	Existing *Existing
	// DestroyData deletes bucket, table and log groups with the stack. By default they are retained.
	DestroyData bool
	// UploadExpiry deletes objects under uploads/ after this time, a multiple of 24 h; 0 means never. Messages that were
	// submitted by reference need their upload, so a time shorter than the retention of any topic loses acknowledged
	// messages. The compactor deletes abandoned uploads in any case.
	UploadExpiry time.Duration
	// RecoveryDays is the table's point-in-time recovery window, 1 to 35 days. The bucket keeps deleted objects for the
	// same time. With NoRecovery nothing can be restored, and an existing restore window ends for good. The default is 35,
	// or NoRecovery with PresetLean.
	RecoveryDays int
	// TableCapacity, if set, provisions the table's throughput. By default the table is billed on demand.
	TableCapacity *TableCapacity
	// WarmWriteUnits, if set, warms the table for this many write units a second, for a one-time charge. It is at least
	// 4,000, which a new table has, and cannot be combined with TableCapacity. DynamoDB also raises a table's warm throughput
	// as traffic grows, and refuses to lower it: changing this to less than the table has fails the deployment.
	WarmWriteUnits int

	// EncryptionKey, if set, is a symmetric KMS key in the stack's region that encrypts the table, the bucket and the logs.
	// Every write to the bucket names it, so with Existing it encrypts the logs and new objects. The policy of an imported key
	// must allow CloudWatch Logs (docs/reference/aws.md).
	EncryptionKey awskms.IKey
	// PreviousEncryptionKeys are further keys that the functions may use, because objects stay encrypted with the key under
	// which they were written. To change the key of a deployed stack, first deploy with the new key in this list, and then
	// swap the two. The stack refuses an update that changes both EncryptionKey and the set of all keys.
	PreviousEncryptionKeys []awskms.IKey

	// JWT, if set, authorizes requests with bearer tokens. If it is nil, the API uses IAM (SigV4).
	JWT *JWT
	// SQSKeys is the complete ARN of a secret in the stack's region with the keys that may call the SQS API. Without it that API has
	// no routes.
	SQSKeys string
	// CORSOrigins lists the origins that may call the API and use presigned URLs from a browser.
	CORSOrigins []string
	// UploadOrigins lists further origins that may use presigned URLs, but not the API. Their rule is added last, so unlike
	// CORSOrigins they may depend on a function that has a grant, as the domain of a CloudFront distribution in front of it does.
	UploadOrigins []string
	// RateLimit (requests a second, steady) and BurstLimit bound each route of the native API separately; 2000 and 1250 if 0.
	RateLimit, BurstLimit float64
	// SQSRateLimit and SQSBurstLimit bound each route of the SQS API. All actions share one route, and not all clients retry API
	// Gateway's 429, so set them to the account's quota. If 0 they are the smallest default quota of a region, 2500 and 1250, or
	// RateLimit and BurstLimit if those are higher.
	SQSRateLimit, SQSBurstLimit float64
	// AccessLog logs every request to API Gateway. The default is true, or false with PresetLean.
	AccessLog *bool

	// FunctionURLs also serves the APIs at Lambda function URLs, which have no charge per request. The native API's URL
	// requires IAM, even with JWT, and accepts FunctionURLAdmins and the grantees of the Grant methods. The SQS API has a
	// URL only with SQSKeys. The rate limits and the access log do not apply to the URLs; Consume.Concurrency and
	// SQS.Concurrency bound their cost. Turning the URLs off deletes them, and turning them on again creates different
	// ones. API Gateway keeps its address either way. The default is false, or true with PresetLean.
	//
	// New returns an error in a region without function URLs, unless the environment has SPILLWAY_SKIP_REGION_CHECK=true.
	FunctionURLs *bool
	// FunctionURLAdmins lists the ARNs of the roles and users that may call every route at the native API's URL. A name
	// may contain the wildcards * and ?. Their own policies must allow lambda:InvokeFunctionUrl and lambda:InvokeFunction
	// on the consume function. The entry "*" stands for everyone with those permissions, and cannot be combined with the
	// Grant methods. Other callers can use the URL only as far as a Grant method allows.
	FunctionURLAdmins []string
	// ForwardAdmins lists, in the same form, who may name any topic as the destination of a forward, as a result topic or as a
	// completion topic. IAM cannot authorize the destination, because it is in the request's body. Other IAM callers need
	// GrantProduce for the destination, unless they are FunctionURLAdmins at the function URL.
	ForwardAdmins []string
	// PermissionsBoundary, if set, is the permissions boundary of every role of the deployment. It must allow what the
	// functions do (docs/reference/aws.md). With DestroyData it also applies to the role that empties buckets, which the
	// CDK shares among the buckets of a stack.
	PermissionsBoundary awsiam.IManagedPolicy

	// These fields tune one function each. The zero value selects the defaults.
	Produce, Consume, SQS, Leader, Compactor FunctionProps
	// FanOutMemoryMiB is the memory of Spillway.FanOut, from 128 to 10,240; 3,008 if 0. It limits how fast one topic can
	// deliver to its forwards and SNS subscribers. If it does not exceed the memory of Consume, that function does all the work.
	FanOutMemoryMiB int
	// MaxMemoryMiB, if set, limits the memory of every function, from 512 to 10,240. Some new AWS accounts allow only 512.
	// It lowers the defaults that exceed it. Setting a function's memory above it is an error.
	MaxMemoryMiB int
	// Compact tunes the compactor, for test deployments: "age=1m,grace=1m,target=4096".
	// Empty takes the defaults.
	Compact string
	// DefaultRetention applies to topics that are created without a retention, as in "7d", "100GB" or
	// "7d,100GB,consumed=1h". The default is "forever".
	DefaultRetention string
	// DefaultMaxBacklogBytes is the backlog limit of topics and queues that are created without one, as in "10GB". The default
	// is "0", which means no limit.
	DefaultMaxBacklogBytes string
	// ProducerLinger asks Go producers with default options to let each batch wait this long for more messages, which
	// saves requests. It is at most 1 second, and 5 ms if 0. With a negative value, nothing is announced.
	ProducerLinger time.Duration
	// PollPause asks consumers with default options to use short polls on a quiet subscription, at most this far apart,
	// because Lambda bills the time that a long poll waits. The first message after a quiet period can wait this long. It
	// is at most 1 minute. The default is 5 seconds, and NoPollPause turns the pauses off.
	PollPause time.Duration
	// PollPauseAfter is how long a consumer keeps using long polls after its start and after each message, before PollPause
	// applies. It is at most 1 hour. The default, and any negative value, means PollPauseAtOnce.
	PollPauseAfter time.Duration
	// WebhookAllow lists networks, such as "10.0.0.0/8", that webhooks may reach even if they are private or without
	// TLS.
	WebhookAllow []string
	// LogLevel is the functions' lowest level: debug, info, warn or error; info if empty.
	LogLevel string
	// LogRetention is how long logs are kept, also after the stack is deleted; awslogs.RetentionDays_ONE_MONTH if empty.
	LogRetention awslogs.RetentionDays
	// Tracing sends traces to X-Ray.
	Tracing bool

	// AlarmTopic, if set, is notified of alarms.
	AlarmTopic awssns.ITopic
	// OldestMessageAge is the max_latency of the subscriptions that declare none, at least a minute;
	// 15 minutes if 0.
	OldestMessageAge time.Duration
	// SubscriptionAges adds age alarms for single subscriptions, keyed by TOPIC/SUBSCRIPTION. Each costs a metric and
	// an alarm.
	SubscriptionAges map[string]time.Duration
	// Alarms selects the alarms, besides those of SubscriptionAges. The default is AlarmsAll, or AlarmsEssential with
	// PresetLean.
	Alarms AlarmSet
	// Metrics selects how the functions write metrics. The default is MetricsBulk.
	Metrics MetricsMode
	// Dashboard adds a dashboard: each one beyond the third of an account costs $3 a month. The default is false.
	Dashboard *bool
}

// TableCapacity is the provisioned throughput of the table. It does not scale: DynamoDB bills it whether or not it is
// used, and throttles requests beyond it.
type TableCapacity struct {
	// Read and Write are capacity units, at least 1 each.
	Read, Write int
}

// JWT configures which tokens the API accepts.
type JWT struct {
	// Issuer is the https URL whose /.well-known/openid-configuration names the keys.
	Issuer string
	// Audience lists the accepted values of a token's aud (or client_id).
	Audience []string
	// Scopes, if not empty, requires a token to have at least one of these scopes.
	Scopes []string
}

// Existing names a bucket and table to adopt.
type Existing struct {
	BucketName, TableName string
}

// FunctionProps tunes one function.
type FunctionProps struct {
	// MemoryMiB is 128 to 10,240; 0 selects the function's default. Lambda allocates CPU in proportion to memory.
	MemoryMiB int
	// Timeout is 1 second to 15 minutes; the function's default if 0.
	Timeout time.Duration
	// Concurrency is the reserved concurrency of the function, which is also its maximum; 0 means no limit. New accounts
	// with a limit of 10 cannot reserve any, and the deployment fails.
	Concurrency int
}

// defaults returns f's default settings. The memory of produce, consume and sqs comes from the preset.
//
// HTTP APIs time out after 30 s, so produce has a shorter timeout. Consume needs a long one to dispatch triggers, and
// limits HTTP requests itself. The leader and the compactor, which run every minute and every five minutes, time out
// before their next run. Runs may still start early or twice, so a lease lets only one of them work.
func (f Function) defaults() FunctionProps {
	switch f {
	case Leader:
		return FunctionProps{MemoryMiB: 256, Timeout: 55 * time.Second}
	case Consume:
		return FunctionProps{Timeout: maxTimeout}
	case Compactor:
		return FunctionProps{MemoryMiB: 1024, Timeout: 270 * time.Second}
	case Provider:
		return FunctionProps{MemoryMiB: 1024, Timeout: maxTimeout}
	default:
		return FunctionProps{Timeout: 29 * time.Second}
	}
}

// function returns f's settings with the defaults filled in.
func (p *Props) function(f Function) FunctionProps {
	set := map[Function]FunctionProps{Produce: p.Produce, Consume: p.Consume, SQS: p.SQS, Leader: p.Leader, Compactor: p.Compactor}[f]
	def := f.defaults()
	set.MemoryMiB, set.Timeout = cmp.Or(set.MemoryMiB, p.capMemory(def.MemoryMiB)), cmp.Or(set.Timeout, def.Timeout)
	return set
}

// capMemory limits a memory size to MaxMemoryMiB. It ignores a limit that is too low, which validateMemory reports.
func (p *Props) capMemory(mib int) int {
	if p.MaxMemoryMiB < preset.LowestMaxMemoryMiB {
		return mib
	}
	return min(mib, p.MaxMemoryMiB)
}

// complete fills in the defaults and validates p.
func (p *Props) complete() (*Props, error) {
	if p == nil {
		return nil, errors.New("spillway: props are missing")
	}
	c := *p
	c.applyPreset()
	c.Architecture = cmp.Or(c.Architecture, ARM64)
	c.FanOutMemoryMiB = cmp.Or(c.FanOutMemoryMiB, c.capMemory(preset.FanOutMemoryMiB))
	c.LogLevel = cmp.Or(c.LogLevel, "info")
	c.DefaultRetention = cmp.Or(c.DefaultRetention, amount.Forever)
	c.DefaultMaxBacklogBytes = cmp.Or(c.DefaultMaxBacklogBytes, "0")
	c.LogRetention = cmp.Or(c.LogRetention, awslogs.RetentionDays_ONE_MONTH)
	c.RateLimit, c.BurstLimit = cmp.Or(c.RateLimit, 2000), cmp.Or(c.BurstLimit, smallestBurstQuota)
	c.SQSRateLimit = cmp.Or(c.SQSRateLimit, max(c.RateLimit, smallestRateQuota))
	c.SQSBurstLimit = cmp.Or(c.SQSBurstLimit, max(c.BurstLimit, smallestBurstQuota))
	c.ProducerLinger = max(cmp.Or(c.ProducerLinger, 5*time.Millisecond), 0)
	c.OldestMessageAge = cmp.Or(c.OldestMessageAge, 15*time.Minute)
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("spillway: %w", err)
	}
	return &c, nil
}

const (
	day = 24 * time.Hour
	// maxTimeout is Lambda's limit.
	maxTimeout = 15 * time.Minute
	// API Gateway's default quotas in the regions where they are lowest. A route's limits may not exceed the account's.
	smallestRateQuota, smallestBurstQuota = 2500, 1250
)

// validate checks p and reports all errors at once.
func (p *Props) validate() error {
	errs := []error{p.validateKeys()}
	want := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	want(p.CodeDir != "", "CodeDir is missing")
	want(p.Architecture == ARM64 || p.Architecture == AMD64, "Architecture must be %s or %s, not %q", ARM64, AMD64, p.Architecture)
	switch p.LogLevel {
	case "debug", "info", "warn", "error":
	default:
		want(false, "LogLevel must be debug, info, warn or error, not %q", p.LogLevel)
	}
	want(p.UploadExpiry >= 0 && p.UploadExpiry%day == 0, "UploadExpiry must be a number of whole days, not %v", p.UploadExpiry)
	p.validateCostSettings(want)
	if _, err := topics.ParseRetention(p.DefaultRetention); err != nil {
		want(false, "DefaultRetention: %w", err)
	}
	if _, err := topics.ParseMaxBacklog(p.DefaultMaxBacklogBytes); err != nil {
		want(false, "DefaultMaxBacklogBytes: %w", err)
	}
	if _, err := target.ParseNetworks(p.WebhookAllow); err != nil {
		want(false, "WebhookAllow: %w", err)
	}
	want(p.ProducerLinger <= wire.MaxLinger, "ProducerLinger must be at most %v, not %v", wire.MaxLinger, p.ProducerLinger)
	want(p.RateLimit > 0 && p.BurstLimit > 0, "RateLimit and BurstLimit must be positive")
	want(p.SQSRateLimit > 0 && p.SQSBurstLimit > 0, "SQSRateLimit and SQSBurstLimit must be positive")
	want(p.OldestMessageAge >= time.Minute, "OldestMessageAge must be at least a minute, not %v", p.OldestMessageAge)
	for name, age := range p.SubscriptionAges {
		topic, subscription, _ := strings.Cut(name, "/")
		want(queue.ValidateTopicName("topic", topic) == nil && queue.ValidateSubscriptionName("subscription", subscription) == nil && age >= time.Minute,
			"SubscriptionAges must map TOPIC/SUBSCRIPTION to at least a minute, not %s with %v", name, age)
	}
	want(p.SQSKeys == "" || isSecret(p.SQSKeys), "SQSKeys must be the complete ARN of a secret, which ends in a hyphen and 6 characters")
	if p.JWT != nil {
		want(p.JWT.Issuer != "", "JWT.Issuer is missing")
		want(len(p.JWT.Audience) > 0, "JWT.Audience is missing")
	}
	if e := p.Existing; e != nil {
		want(e.BucketName != "" && e.TableName != "", "Existing must name both a bucket and a table, or be nil")
		want(!strings.HasSuffix(e.BucketName, "--x-s3"), "Existing: %s is a directory bucket (S3 Express One Zone), which cannot be used", e.BucketName)
		want(!p.DestroyData, "DestroyData with Existing: only the deployment that created the data can destroy it")
	}
	p.validateMemory(want)
	for _, f := range Functions() {
		s := p.function(f)
		want(s.Timeout >= time.Second && s.Timeout <= maxTimeout, "%s: Timeout must be 1s to 15m, not %v", f, s.Timeout)
		want(s.Concurrency >= 0, "%s: Concurrency must be a number of instances, or 0, not %d", f, s.Concurrency)
	}
	return errors.Join(errs...)
}

func (p *Props) validateMemory(want func(ok bool, format string, args ...any)) {
	want(p.MaxMemoryMiB == 0 || p.MaxMemoryMiB >= preset.LowestMaxMemoryMiB && p.MaxMemoryMiB <= 10240,
		"MaxMemoryMiB must be %d to 10240, not %d", preset.LowestMaxMemoryMiB, p.MaxMemoryMiB)
	validate := func(field string, mib int) {
		want(mib >= 128 && mib <= 10240, "%s must be 128 to 10240, not %d", field, mib)
		want(mib == p.capMemory(mib), "%s must be at most MaxMemoryMiB (%d), not %d", field, p.MaxMemoryMiB, mib)
	}
	validate("FanOutMemoryMiB", p.FanOutMemoryMiB)
	for _, f := range Functions() {
		validate(string(f)+": MemoryMiB", p.function(f).MemoryMiB)
	}
}

// validateCostSettings checks the preset and the settings that lower the cost.
func (p *Props) validateCostSettings(want func(ok bool, format string, args ...any)) {
	want(p.Preset == PresetStandard || p.Preset == PresetLean, "Preset must be %s or %s, not %q", PresetStandard, PresetLean, p.Preset)
	want(p.Alarms == AlarmsAll || p.Alarms == AlarmsEssential, "Alarms must be %s or %s, not %q", AlarmsAll, AlarmsEssential, p.Alarms)
	want(p.Metrics == MetricsAll || p.Metrics == MetricsBulk, "Metrics must be %s or %s, not %q", MetricsAll, MetricsBulk, p.Metrics)
	want(p.RecoveryDays == NoRecovery || p.RecoveryDays >= 1 && p.RecoveryDays <= preset.MaxRecoveryDays,
		"RecoveryDays must be 1 to %d, not %d", preset.MaxRecoveryDays, p.RecoveryDays)
	want(p.PollPause <= wire.MaxPollPause, "PollPause must be at most %v, not %v", wire.MaxPollPause, p.PollPause)
	want(p.PollPauseAfter <= wire.MaxPollPauseAfter, "PollPauseAfter must be at most %v, not %v", wire.MaxPollPauseAfter, p.PollPauseAfter)
	if c := p.TableCapacity; c != nil {
		want(c.Read >= 1 && c.Write >= 1, "TableCapacity must have at least 1 read and 1 write unit, not %d and %d", c.Read, c.Write)
	}
	if _, err := warming.Parse(strconv.Itoa(p.WarmWriteUnits)); err != nil {
		want(false, "WarmWriteUnits %w, not %d", err, p.WarmWriteUnits)
	}
	want(p.WarmWriteUnits == 0 || p.TableCapacity == nil, "WarmWriteUnits with TableCapacity: a provisioned table is limited to its capacity")
	validateAdmins := func(field string, admins []string) {
		for _, admin := range admins {
			if err := grant.ValidateAdmin(admin); err != nil && !*awscdk.Token_IsUnresolved(admin) {
				want(false, "%s: %w", field, err)
			}
		}
	}
	validateAdmins("FunctionURLAdmins", p.FunctionURLAdmins)
	validateAdmins("ForwardAdmins", p.ForwardAdmins)
}
