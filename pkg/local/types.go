package local

import (
	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// The types below are defined in internal packages, which other modules cannot import. These aliases name them.

// Types for configuring a server.
type (
	// Config is the part of Options that does not concern the data folder.
	Config = server.Config
	// Access says where a server listens and who may call it. Server.Reload takes one.
	Access = server.Access
	// TLS names the PEM files of a certificate (Cert) and its key (Key). The zero value means plain HTTP.
	TLS = server.TLS
	// Token is a bearer token with a Name, a Secret and Rights, optionally limited to Prefixes of topic names. Its Grants
	// add other rights on other topics.
	Token = rest.Token
	// Grant gives a Token Rights on the topics that have one of the Names or begin with one of the Prefixes.
	Grant = rest.Grant
	// TokenTargets lists the Commands, Functions and Webhooks that a Token with prefixes may attach as triggers.
	TokenTargets = rest.Targets
	// Right is a permission of a Token.
	Right = httpapi.Right
	// Keys maps access key IDs of the SQS API to tokens. A token's Secret is the secret access key.
	Keys = sqsauth.Keys
	// Retention limits a topic's messages by Age, by Bytes, or by age once they are Consumed. Zero means no limit.
	Retention = record.Retention
)

// The rights of a Token, which package httpapi describes.
const (
	RightSend    = httpapi.RightSend
	RightProduce = httpapi.RightProduce
	RightConsume = httpapi.RightConsume
	RightRead    = httpapi.RightRead
	RightMonitor = httpapi.RightMonitor
	RightOperate = httpapi.RightOperate
	RightMetrics = httpapi.RightMetrics
	RightAdmin   = httpapi.RightAdmin
)

// Types for examining management requests.
type (
	// Reviewer examines a successful management request, and returns a warning for the client or "".
	Reviewer = server.Reviewer
	// Change names the topic, subscription or schedule that a management request has changed.
	Change = rest.Change
	// Guard examines a management request before it is executed, and returns the reason to reject it or "".
	Guard = server.Guard
	// Proposal is a management request that has not been executed yet.
	Proposal = rest.Proposal
)

// Types for triggers.
type (
	// TriggerOptions configures the Lambda functions, webhooks and commands that triggers may call.
	TriggerOptions = target.Options
	// TriggerCommand handles the messages of a trigger in this process. If its writer is nil, the batch has one
	// message, and input is that message's body or reference. Otherwise input is an event with all messages.
	TriggerCommand = target.Command
	// TriggerBatch is the messages of one call of a TriggerCommand.
	TriggerBatch = trigger.Batch
	// TriggerMessage is one message of a TriggerBatch.
	TriggerMessage = trigger.Message
	// Segment describes the segment from which a TriggerMessage was claimed.
	Segment = record.Segment
	// LambdaClient invokes Lambda functions for triggers.
	LambdaClient = invoke.Client
)

// NewLambdaClient returns a client for TriggerOptions.Lambda. An empty endpoint means the region's, which test mode refuses.
func NewLambdaClient(config aws.Config, endpoint string) *LambdaClient {
	return invoke.New(config, endpoint)
}

// Types for Check, Backup, Restore and Server.Meter.
type (
	// CheckOptions says whether Check reads all message bodies (Data) and repairs what it can (Repair).
	CheckOptions = fsck.Options
	// CheckSink receives the findings and the progress of Check.
	CheckSink = fsck.Sink
	// CheckSummary counts what Check has examined and found.
	CheckSummary = fsck.Summary
	// Finding is one problem that Check has found.
	Finding = fsck.Finding
	// FindingKind classifies a Finding.
	FindingKind = fsck.Kind
	// BackupSummary has the time and size of a backup.
	BackupSummary = backup.Summary
	// RenewReport counts the Topics that a restore has given new segments, and lists those that are too Damaged for that.
	RenewReport = scale.RenewReport
	// DamagedTopic names a Topic that a restore could not give new segments, and the Reason.
	DamagedTopic = scale.DamagedTopic
	// MeterSnapshot counts store operations.
	MeterSnapshot = meter.Snapshot
	// MeterRow counts the store operations of one kind.
	MeterRow = meter.Row
)

// The kinds of a Finding.
const (
	FindingMissing      = fsck.Missing
	FindingCorrupt      = fsck.Corrupt
	FindingUnreferenced = fsck.Unreferenced
	FindingInconsistent = fsck.Inconsistent
)

// Types for reading metadata records. The Go types of the records themselves are not API.
type (
	// Records reads the metadata records of a data folder.
	Records = overlaymeta.Base
	// RecordStore is a running server's metadata store. It implements Records. Callers must not write to it.
	RecordStore = meta.Store
	// RecordKey identifies a record by partition key and sort key.
	RecordKey = meta.Key
	// RecordRange selects records within one partition.
	RecordRange = meta.Range
	// KnownRecords are the results of an earlier query, which a store need not decode again. A store may ignore them.
	KnownRecords = meta.KnownItems
	// RecordPage is one page of the records in a RecordRange.
	RecordPage = meta.Page
	// RecordItem is a record with its version.
	RecordItem = meta.Item
)
