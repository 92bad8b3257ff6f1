package cost

import (
	"math"
	"time"
)

// Rival is the cost of the same load on another service.
type Rival struct {
	Name string `json:"name"`
	// PerMillion is in dollars per million messages at the workload's rate, including their share of Monthly. PerGB is
	// per 10^9 bytes of bodies. Monthly is the fixed cost. All are zero if Beyond is set.
	PerMillion float64 `json:"usd_per_million_messages"`
	PerGB      float64 `json:"usd_per_gb"`
	Monthly    float64 `json:"usd_per_month_fixed"`
	// Beyond reports that the load exceeds the service's capacity.
	Beyond bool `json:"beyond_capacity,omitempty"`
}

// The names of the rivals that Advise compares with.
const (
	sqsStandard            = "SQS standard"
	sqsFIFO                = "SQS FIFO"
	snsWithSQS             = "SNS with SQS"
	kinesisOnDemandName    = "Kinesis on demand"
	kinesisProvisionedName = "Kinesis provisioned"
)

const (
	sqsBatch = 10
	sqsChunk = 64 << 10
	// sqsCallBytes and snsCallBytes bound the bodies of a batch.
	sqsCallBytes = 1 << 20
	snsCallBytes = 256 << 10

	kinesisRound     = 1 << 10
	kinesisPutUnit   = 25 << 10
	kinesisMaxRecord = 1 << 20
	// kinesisLimit and mskLimit are the services' maximum message sizes.
	kinesisLimit, mskLimit = 10 << 20, 8 << 20
	shardIn                = 1 << 20
	shardOut               = 2 << 20
	shardRecords           = 1000

	// mskBrokers is the minimum size of a provisioned cluster. mskSmallIn is the assumed capacity of two of the
	// smallest brokers, in bytes per second; AWS does not guarantee it.
	mskBrokers    = 2
	mskSmallIn    = 4e6
	mskReplicas   = 2
	mskPartitions = 1
	// mskMinGB is the minimum storage per broker.
	mskMinGB = 10
	// mskServerlessIn is the maximum ingress of a serverless cluster.
	mskServerlessIn = 200e6
	// A serverless cluster has at most mskServerlessPartitions. AWS recommends at most mskSmallPartitions for a small broker,
	// which here holds a replica of each.
	mskServerlessPartitions = 2400
	mskSmallPartitions      = 300
)

// Rivals prices a workload on other services, each in its cheapest usage: SQS with batches of up to ten, and Kinesis
// with the messages of a batch aggregated into one record.
func Rivals(w Workload) []Rival {
	w.Groups *= w.consumedTopics()
	w.Replays *= w.consumedTopics()
	topics := float64(w.topics())
	bytes := topics * w.Rate * float64(w.Size) // per second, in one cluster
	partitions := w.topics() * mskPartitions * w.Segments
	out := []Rival{
		{Name: sqsStandard, PerMillion: sqs(w, sqsRequest*million)},
		{Name: sqsFIFO, PerMillion: sqs(w, fifo*million)},
		kinesisOnDemand(w), kinesisProvisioned(w),
		{
			Name: "MSK serverless", Monthly: hoursPerMonth * (mskHour/topics + float64(mskPartitions*w.Segments)*partitionHour),
			PerMillion: million * float64(w.Size) / gb * (mskIn + w.readers()*mskOut + months(w)*mskGB),
			Beyond:     bytes > mskServerlessIn || partitions > mskServerlessPartitions || w.Size > mskLimit,
		},
		{
			Name:    "MSK, 2 x kafka.t3.small",
			Monthly: mskBrokers * (hoursPerMonth*brokerHour + math.Max(mskMinGB, bytes*w.lifetime().Seconds()*mskReplicas/mskBrokers/gb)*mskGB) / topics,
			Beyond:  bytes > mskSmallIn || partitions > mskSmallPartitions || w.Size > mskLimit,
		},
		{Name: snsWithSQS, PerMillion: sns(w)},
	}
	for i := range out {
		r := &out[i]
		if r.Beyond {
			r.PerMillion, r.Monthly = 0, 0
			continue
		}
		r.Monthly *= topics
		r.PerMillion += r.Monthly / w.totalMillions()
		r.PerGB = r.PerMillion / (million * float64(w.Size)) * decimalGB
	}
	return out
}

func months(w Workload) float64 { return w.lifetime().Hours() / hoursPerMonth }

// monthsBetween returns how many months a message is retained between two ages, given in days. Kinesis includes the
// first day in its price.
func monthsBetween(w Workload, from, to float64) float64 {
	return max(0, min(w.lifetime().Hours()/24, to)-from) / daysPerMonth
}

func ceil(n, unit float64) float64 { return math.Ceil(n / unit) }

// readers returns how often each message is read.
func (w *Workload) readers() float64 { return float64(w.Groups + w.Replays) }

// batchRequests returns the billed requests per message if each request has up to the given messages and bytes.
func batchRequests(w Workload, messages, callBytes int) float64 {
	n := min(messages, sqsBatch, max(1, callBytes/w.Size))
	return ceil(float64(n*w.Size), sqsChunk) / float64(n)
}

// sqsConsumeRequests returns the billed requests per message for receiving and deleting it. Like Spillway's workers, those
// of SQS receive the messages that have arrived since their previous receive.
func sqsConsumeRequests(w Workload) float64 {
	messages := float64(max(w.Batch, w.Claim))
	if w.Claim == 0 && w.Workers > 0 {
		messages = max(messages, w.Rate*w.claimCycle().Seconds()/float64(w.Workers))
	}
	messages = min(messages, sqsBatch, float64(max(1, sqsCallBytes/w.Size)))
	return (ceil(messages*float64(w.Size), sqsChunk) + 1) / messages
}

// sqsEmptyPolls returns the long polls per message that end empty, for the workers of all groups. Each batch that arrives
// ends one poll early.
func sqsEmptyPolls(w Workload) float64 {
	perSecond := max(0, float64(w.Workers)/longPoll-w.Rate/float64(w.Batch))
	return float64(w.Groups) * perSecond / w.Rate
}

// sqs prices one queue per group, with a send, a receive and a delete for each batch. A queue cannot replay, so a replay
// sends the messages again. An oversized body goes through S3, as with AWS's extended client, and is deleted once received.
func sqs(w Workload, usd float64) float64 {
	if w.Size > sqsCallBytes {
		w.Size = presignedBytes
		return sqs(w, usd) + requests().Puts + w.readers()*requests().Gets
	}
	queues := max(w.readers(), 1) // messages that nobody reads are still sent
	return (queues*batchRequests(w, w.Batch, sqsCallBytes) + w.readers()*sqsConsumeRequests(w) + sqsEmptyPolls(w)) * usd
}

// sns prices a topic that delivers to one standard queue per group, at no charge for the delivery. Replays and oversized
// bodies are priced as in sqs.
func sns(w Workload) float64 {
	if w.Size > snsCallBytes {
		w.Size = presignedBytes
		return sns(w) + requests().Puts + w.readers()*requests().Gets
	}
	sends := batchRequests(w, w.Batch, snsCallBytes)*snsRequest + float64(w.Replays)*batchRequests(w, w.Batch, sqsCallBytes)*sqsRequest
	return (sends + (w.readers()*sqsConsumeRequests(w)+sqsEmptyPolls(w))*sqsRequest) * million
}

// kinesisRecord returns the number of messages aggregated into one Kinesis record, and the record's size.
func kinesisRecord(w Workload) (n, bytes float64) {
	joined := min(w.Batch, max(1, kinesisMaxRecord/w.Size))
	return float64(joined), float64(joined * w.Size)
}

func kinesisOnDemand(w Workload) Rival {
	n, bytes := kinesisRecord(w)
	perMessage := ceil(bytes, kinesisRound) * kinesisRound / n
	retained := monthsBetween(w, 1, 7)*kinesisWeekGB + monthsBetween(w, 7, math.Inf(1))*kinesisLongGB
	return Rival{
		Name: kinesisOnDemandName, Monthly: hoursPerMonth * streamHour,
		PerMillion: million * perMessage / gb * (kinesisIn + w.readers()*kinesisOut + retained),
		Beyond:     w.Size > kinesisLimit,
	}
}

// kinesisProvisioned prices exactly the shards that the load needs for writes and reads, with no spare capacity.
func kinesisProvisioned(w Workload) Rival {
	n, bytes := kinesisRecord(w)
	records := w.Rate / n
	shards := max(1, ceil(records, shardRecords), ceil(records*bytes, shardIn), ceil(w.readers()*records*bytes, shardOut))
	perHour := shardHour
	if w.lifetime() > 24*time.Hour {
		perHour += shardWeekHour
	}
	return Rival{
		Name: kinesisProvisionedName, Monthly: hoursPerMonth * shards * perHour, Beyond: w.Size > kinesisLimit,
		PerMillion: million * (ceil(bytes, kinesisPutUnit)/n*kinesisPut + float64(w.Size)/gb*monthsBetween(w, 7, math.Inf(1))*kinesisLongGB),
	}
}
