package doctor

import "time"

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
	// Unasked means that the lookup was skipped because an input is missing; Text says which.
	Unasked
)

// Trouble is why a fact has no value.
type Trouble struct {
	Kind TroubleKind
	// Text is one line.
	Text string
}

// Fact is the result of a lookup. Value is valid if Trouble is nil.
type Fact[T any] struct {
	Value   T
	Trouble *Trouble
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
)

// Facts are what is known of a deployment. Maps have an entry for each Function that the fact is about.
type Facts struct {
	// Now is when the facts were found.
	Now time.Time
	// Program is this program's version.
	Program string

	Region string
	Caller Fact[Caller]
	// Skew is how far AWS's clock is ahead of the local one.
	Skew  Fact[time.Duration]
	Stack Fact[Stack]

	API API

	TableName string
	Table     Fact[Table]
	// TTL is the attribute by which records expire; empty if they do not.
	TTL Fact[string]
	// Backups: point-in-time recovery is on.
	Backups Fact[bool]

	BucketName string
	Bucket     Fact[struct{}]
	// Pair is the reason why the bucket does not belong to the table; empty if there is none.
	Pair Fact[string]
	// Blocked reports whether all four public access blocks are on.
	Blocked    Fact[bool]
	Encryption Fact[string]
	Lifecycle  Fact[[]Rule]
	// Versions: the bucket keeps deleted objects.
	Versions Fact[bool]
	// Policy is the bucket's policy, in JSON.
	Policy Fact[string]

	Functions map[Function]Fact[Lambda]
	// Concurrency is the account's unreserved Lambda concurrency.
	Concurrency Fact[int]
	Schedules   map[Function]Fact[Schedule]
	// LeaderRan is when the leader last logged a scheduled run, or zero if it did not within LogWindow of Now.
	LeaderRan Fact[time.Time]
	// Alarms holds the stack's alarms, keyed by logical ID suffix, such as "LeaderNotRun".
	Alarms Fact[map[string]Alarm]

	// Refused lists the permissions that each function lacks.
	Refused map[Function]Fact[[]Permission]
	// Invoke: IAM lets the caller call the API.
	Invoke Fact[bool]
}

// LogWindow is how far back LeaderRan looks.
const LogWindow = 15 * time.Minute

// Caller is the AWS identity that runs the checks.
type Caller struct{ Account, ARN string }

// Stack is the CloudFormation stack.
type Stack struct {
	Name, Status string
	// Version is what the stack says that it was deployed from.
	Version string
	// Changed is when it was last deployed.
	Changed time.Time
}

// API holds the results of probing the API.
type API struct {
	URL string
	// Same: it serves the same OpenAPI document as this program has.
	Same Fact[bool]
	// Answers holds the error that each function returned to its probe; empty if it responded as expected.
	Answers map[Function]Fact[string]
	// Growth describes the topics without a retention limit.
	Growth Fact[Growth]
}

// Growth sums up the topics that grow without bound.
type Growth struct {
	Topics int
	Bytes  uint64
	// Largest is the one that keeps the most.
	Largest string
	// Partial reports that not all topics were inspected.
	Partial bool
}

// Table describes the DynamoDB table.
type Table struct {
	// Keys is the key schema; "pk:S HASH, sk:S RANGE" for a Spillway table.
	Keys               string
	Status             string
	OnDemand           bool
	DeletionProtection bool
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
	Name, ARN, Role    string
	State, StateReason string
	LastUpdate         string
	Runtime, Arch      string
	Timeout            time.Duration
	LogGroup           string
	Table, Bucket      string
}

// Schedule describes an EventBridge schedule.
type Schedule struct {
	Name, State, Rate string
	Target, Input     string
}

// Alarm describes a CloudWatch alarm.
type Alarm struct {
	Name, State string
	// ActionsOn reports whether the alarm's actions are enabled.
	ActionsOn bool
}

// Permission is a right that is missing.
type Permission struct{ Action, Resource string }
