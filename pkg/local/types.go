package local

import (
	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// Options and Restorer use the types below, which are defined in internal packages. These aliases name them for other modules.

// Types for configuring a server.
type (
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
	// RecordStore is the metadata store that a Reviewer and a Guard receive. Its methods and records are not API.
	RecordStore = meta.Store
)

// Types for triggers.
type (
	// TriggerOptions configures the Lambda functions, webhooks and commands that triggers may call.
	TriggerOptions = target.Options
	// TriggerCommand handles the messages of a trigger in this process. If its writer is nil, the batch has one
	// message, and input is that message's whole body. Otherwise input is an event with all messages.
	TriggerCommand = target.Command
	// TriggerBatch is the messages of one call of a TriggerCommand.
	TriggerBatch = trigger.Batch
	// TriggerMessage is one message of a TriggerBatch.
	TriggerMessage = trigger.Message
	// LambdaClient invokes Lambda functions for triggers.
	LambdaClient = invoke.Client
)

// NewLambdaClient returns a client for TriggerOptions.Lambda. An empty endpoint means the region's, which test mode refuses.
func NewLambdaClient(config aws.Config, endpoint string) *LambdaClient {
	return invoke.New(config, endpoint)
}

// Types for Backup and Restorer.
type (
	// BackupSummary has the time and size of a backup.
	BackupSummary = backup.Summary
	// RenewReport counts the Topics that a restore has given new segments, and lists those that are too Damaged for that.
	RenewReport = scale.RenewReport
	// DamagedTopic names a Topic that a restore could not give new segments, and the Reason.
	DamagedTopic = scale.DamagedTopic
)
