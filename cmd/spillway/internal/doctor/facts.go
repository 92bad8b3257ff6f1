package doctor

import (
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/restorewindow"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ProbeTopic is a topic that does not exist. A server or function that reports it missing has read its records.
const ProbeTopic = "spillway.doctor.no-such-topic"

// OneLine returns the text of err on one line. It omits the SDK's option for a missing token, because a finding's fix names
// the flag instead.
func OneLine(err error) string {
	return strings.Join(strings.Fields(strings.ReplaceAll(err.Error(), ": set Options.Token", "")), " ")
}

// TroubleKind says why a fact has no value.
type TroubleKind int

// The kinds of trouble.
const (
	// Failed means that the lookup failed.
	Failed TroubleKind = iota
	// Absent means that the resource does not exist.
	Absent
	// Denied means that the caller lacks permission for the lookup.
	Denied
	// NotLookedUp means that the lookup was skipped because an input is missing; Text says which.
	NotLookedUp
)

// LookupError describes why a lookup produced no value.
type LookupError struct {
	Kind TroubleKind
	// Text is a one-line description.
	Text string
}

// Fact is the result of a lookup. Value is valid if Failure is nil.
type Fact[T any] struct {
	Value   T
	Failure *LookupError
}

// FactOf returns the fact for the result of a lookup.
func FactOf[T any](value T, err error) Fact[T] {
	if err != nil {
		return Fact[T]{Failure: &LookupError{Text: OneLine(err)}}
	}
	return Fact[T]{Value: value}
}

// Function names one of the functions of a deployment.
type Function string

// The functions.
const (
	Produce   Function = "produce"
	Consume   Function = "consume"
	SQS       Function = "sqs"
	Leader    Function = "leader"
	Compactor Function = "compactor"
	// FanOut is not in All, because older stacks lack it and it shares the role of Consume.
	FanOut Function = "fanout"
)

// Facts holds the results of all lookups for a deployment. Each map has an entry for every Function that the lookup
// applies to.
type Facts struct {
	// Now is when the facts were collected.
	Now time.Time
	// Program is this program's version.
	Program string

	Region string
	Caller Fact[Caller]
	// Skew is how far AWS's clock is ahead of the local one.
	Skew  Fact[time.Duration]
	Stack Fact[Stack]
	// Outputs holds the outputs of the stack, by name.
	Outputs map[string]string

	API API
	// URLs is nil if the stack has no function URLs, or is unknown.
	URLs *FunctionURLs

	TableName string
	Table     Fact[Table]
	// TTL is the name of the table's time-to-live attribute, or empty if TTL is disabled.
	TTL Fact[string]
	// RecoveryDays is the period of point-in-time recovery, or 0 if that is off.
	RecoveryDays Fact[int]
	Format       Fact[record.FormatNumber]
	// WriteLoad is looked up only if the table is Warmable.
	WriteLoad Fact[WriteLoad]

	BucketName string
	Bucket     Fact[struct{}]
	// Pair is the result of the bucket ownership check: empty if the bucket belongs to the table, otherwise the reason
	// why it does not.
	Pair Fact[string]
	Gate Fact[Gate]
	// Blocked reports whether all four public access blocks are on.
	Blocked    Fact[bool]
	Encryption Fact[string]
	// BucketKey is the KMS key of new objects: an ARN, an ID or an alias, or empty if AWS manages it.
	BucketKey string
	Lifecycle Fact[[]Rule]
	// Versions reports whether versioning is enabled, so that the bucket keeps deleted objects.
	Versions Fact[bool]
	// Kept is how long the lifecycle rules keep deleted objects, provided that versioning is enabled.
	Kept Fact[restorewindow.Bucket]
	// Policy is the bucket's policy, in JSON.
	Policy Fact[string]

	Functions map[Function]Fact[Lambda]
	// Concurrency is the account's unreserved Lambda concurrency.
	Concurrency Fact[int]
	// Reserved holds the reserved concurrency of those functions that have one.
	Reserved  Fact[map[Function]int]
	Schedules map[Function]Fact[Schedule]
	// LeaderRan is when the leader last logged a scheduled run, or zero if it did not within LogWindow of Now. With
	// Lambda.BulkMetrics, it is the last minute in which Lambda counted a successful invocation.
	LeaderRan Fact[time.Time]
	// Alarms holds the stack's alarms, keyed by logical ID suffix, such as "LeaderNotRun".
	Alarms Fact[map[string]Alarm]
	// Sources holds the stack's SQS sources, and SourceAlarms their alarms.
	Sources      []Fact[Source]
	SourceAlarms []Alarm
	Triggers     Fact[Triggers]

	// Refused lists the permissions that each function lacks.
	Refused map[Function]Fact[[]Permission]
	// Invoke reports whether IAM allows the caller to invoke the API at API Gateway.
	Invoke Fact[bool]
}

// LogWindow is how much of the leader's recent log is searched for Facts.LeaderRan.
const LogWindow = 15 * time.Minute

// Caller is the AWS identity that runs the checks.
type Caller struct{ Account, ARN string }

// Stack is the CloudFormation stack.
type Stack struct {
	// Name is the value of --stack that selects the deployment.
	Name, Status string
	// Version is the stack's Version output.
	Version string
	// Changed is when the stack was last deployed.
	Changed time.Time
	// NeedsRestore and NeedsOnDemand report that the stack's settings ask for a restore window and for on-demand capacity.
	// Both are false for a stack that does not publish its settings, such as one that embeds the construct.
	NeedsRestore, NeedsOnDemand bool
	// Manager is what deploys the stack.
	Manager deployed.Manager
	// Unmatched is set, together with the fact's Failure, if the stack exists, but has not exactly one deployment that matches.
	Unmatched *deployed.MatchError
	// HasSettings reports that the stack publishes its settings. Only then are Key, its current KMS key, and Keys, which
	// includes the previous ones, known.
	HasSettings bool
	Key         string
	Keys        []string
	// CreatedStore reports that the stack has created its table and bucket. Otherwise it does not change their settings.
	CreatedStore bool
	// EssentialAlarms reports that the stack has only the three essential alarms.
	EssentialAlarms bool
	// OtherEndpoint reports that the given endpoint is an AWS address which is not among the stack's URLs.
	OtherEndpoint bool
}

// FunctionURLs describes the function URLs of a stack.
type FunctionURLs struct {
	// AuthTypes holds the auth type of each URL that the stack declares: that of Consume, and possibly that of SQS.
	AuthTypes map[Function]Fact[string]
	// Refused lists the actions that the caller lacks to call the URL of Consume.
	Refused Fact[[]string]
}

// API holds the results of probing the API.
type API struct {
	URL string
	// Same reports whether the API serves the same OpenAPI document as this program.
	Same Fact[bool]
	// Probes holds the error that each function returned to its probe; empty if it responded as expected.
	Probes map[Function]Fact[string]
	// Setup and Topics are the facts of the production checklist.
	Setup  Fact[wire.Setup]
	Topics Fact[wire.TopicCheck]
}

// Table describes the DynamoDB table.
type Table struct {
	// Keys is the key schema; "pk:S HASH, sk:S RANGE" for a Spillway table.
	Keys               string
	Status             string
	OnDemand           bool
	DeletionProtection bool
	// KMSKey is the ARN of the table's key, or empty if DynamoDB owns it.
	KMSKey string
	// ReadUnits and WriteUnits are the provisioned capacity, unless the table is OnDemand.
	ReadUnits, WriteUnits int64
	// WarmWriteUnits is the warm write throughput, or 0 on an emulator that reports none.
	WarmWriteUnits int
	// Warming reports that the warm throughput is being raised.
	Warming bool
}

// Warmable reports whether the table has a warm throughput that limits its writes.
func (t Table) Warmable() bool { return t.OnDemand && t.WarmWriteUnits > 0 }

// LoadWindow is the period that WriteLoad covers. CloudWatch returns at most this many minutes in one response.
const LoadWindow = 24 * time.Hour

// WriteLoad describes the table's recent writes, in write units a second averaged over a minute.
type WriteLoad struct {
	// Peak is the busiest minute, and ThrottledPeak the busiest of those in which writes were throttled.
	Peak, ThrottledPeak float64
}

// Rule is a rule of the bucket's lifecycle.
type Rule struct {
	ID, Prefix string
	Enabled    bool
	// ExpireDays is when the rule deletes objects, and AbortDays when it aborts incomplete uploads; 0 means never.
	ExpireDays, AbortDays int
}

// Lambda describes a Lambda function.
type Lambda struct {
	// FanOut names the function to which this one moves busy dispatchers, if there is one.
	FanOut string

	Name, ARN, Role    string
	State, StateReason string
	LastUpdate         string
	Runtime, Arch      string
	Timeout            time.Duration
	LogGroup           string
	Table, Bucket      string
	// ServesURL reports that the function accepts requests from its function URL.
	ServesURL bool
	// BulkMetrics reports that the function logs nothing for a scheduled run without work.
	BulkMetrics bool
	// PollPause and PollPauseAfter are the values that the function announces to consumers.
	PollPause, PollPauseAfter time.Duration
}

// Schedule describes an EventBridge schedule.
type Schedule struct {
	Name, State, Rate string
	Target, Input     string
}

// Source describes the Lambda event source mapping of an SQS source.
type Source struct{ UUID, QueueARN, State string }

// Alarm describes a CloudWatch alarm.
type Alarm struct {
	Name, State string
	// ActionsOn reports whether the alarm's actions are enabled.
	ActionsOn bool
	// NoActions reports that the alarm notifies nobody when it fires.
	NoActions bool
}

// Permission is an IAM action on a resource.
type Permission struct{ Action, Resource string }
