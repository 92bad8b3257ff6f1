package cost

import "github.com/spillway-mq/spillway/internal/store/meter"

// Region and Date are where and when the prices are of.
const (
	Region = "us-east-1"
	Date   = "November 2026"
)

// List prices in US dollars; those of requests to DynamoDB and S3 are internal/store/meter's. No price page could be read
// live when they were collected, so each group says what it was checked against.
const (
	// Stored copies of the price pages, of 2026, say the same.
	apiRequest = 1.00 / million // API Gateway, HTTP API, each 512 KB of a request: aws.amazon.com/api-gateway/pricing
	schedule   = 1.00 / million // an invocation by EventBridge Scheduler: aws.amazon.com/eventbridge/pricing
	logGB      = 0.50           // taken in by CloudWatch Logs: aws.amazon.com/cloudwatch/pricing
	metric     = 0.30           // CloudWatch, a month, as the two below
	alarm      = 0.10
	dashboard  = 3.00
	sqsRequest = 0.40 / million // each 64 KB of a request: aws.amazon.com/sqs/pricing
	fifo       = 0.50 / million // the same of a FIFO queue
	shardHour  = 0.015          // Kinesis provisioned: aws.amazon.com/kinesis/data-streams/pricing; a third party's page

	// Design notes of this project.
	lambdaCall = 0.20 / million // aws.amazon.com/lambda/pricing
	lambdaGBs  = 0.0000133334   // a GB-second on arm64

	// NOT verified: from memory of the price pages. Of the first two a third party tells other figures.
	kinesisIn     = 0.08 // a GB, on demand
	kinesisOut    = 0.04
	streamHour    = 0.04            // Kinesis on demand
	kinesisPut    = 0.014 / million // each 25 KB of a record, provisioned
	tableGB       = 0.25            // DynamoDB, a month, and 0.20 of it again for point-in-time recovery
	backupGB      = 0.20
	objectGB      = 0.023 // S3 Standard, a month
	logKeptGB     = 0.03  // CloudWatch Logs, a month
	secretMonth   = 0.40  // Secrets Manager
	kinesisWeekGB = 0.10  // on demand, a month, for what is kept from the second to the seventh day
	shardWeekHour = 0.02  // provisioned, for a shard that keeps more than a day
	kinesisLongGB = 0.023 // both, a month, after the seventh day
	mskHour       = 0.75  // MSK serverless, a cluster: aws.amazon.com/msk/pricing
	partitionHour = 0.0015
	mskIn         = 0.10 // a GB
	mskOut        = 0.05
	mskGB         = 0.10   // storage, a month
	brokerHour    = 0.0456 // kafka.t3.small
)

// requests are the prices of a million requests to the stores.
func requests() meter.Prices { return meter.USEast1() }

const (
	million       = 1e6
	hoursPerMonth = 730
	daysPerMonth  = hoursPerMonth / 24.0
	// gb is the gigabyte of AWS's prices. Prices for a gigabyte of bodies are given for decimalGB.
	gb        = 1 << 30
	decimalGB = 1e9
)
