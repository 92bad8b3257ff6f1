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

const (
	sqsBatch = 10
	sqsChunk = 64 << 10
	// sqsCallBytes bounds the bodies of a batch.
	sqsCallBytes = 1 << 20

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
)

// Rivals prices a workload on other services, each in its cheapest usage: SQS with batches of up to ten, and Kinesis
// with the messages of a batch aggregated into one record.
func Rivals(w Workload) []Rival {
	perMonth := w.Rate * hoursPerMonth * 3600 // messages
	bytes := w.Rate * float64(w.Size)         // per second
	out := []Rival{
		{Name: "SQS standard", PerMillion: sqs(w, sqsRequest*million)},
		{Name: "SQS FIFO", PerMillion: sqs(w, fifo*million)},
		kinesisOnDemand(w), kinesisProvisioned(w),
		{
			Name: "MSK serverless", Monthly: hoursPerMonth * (mskHour + float64(mskPartitions*w.Segments)*partitionHour),
			PerMillion: million * float64(w.Size) / gb * (mskIn + float64(w.Groups)*mskOut + months(w)*mskGB),
			Beyond:     bytes > mskServerlessIn || w.Size > mskLimit,
		},
		{
			Name:    "MSK, 2 x kafka.t3.small",
			Monthly: mskBrokers * (hoursPerMonth*brokerHour + math.Max(mskMinGB, bytes*w.Keep.Seconds()*mskReplicas/mskBrokers/gb)*mskGB),
			Beyond:  bytes > mskSmallIn || w.Size > mskLimit,
		},
	}
	for i := range out {
		r := &out[i]
		if r.Beyond {
			r.PerMillion, r.Monthly = 0, 0
			continue
		}
		r.PerMillion += r.Monthly / perMonth * million
		r.PerGB = r.PerMillion / (million * float64(w.Size)) * decimalGB
	}
	return out
}

func months(w Workload) float64 { return w.Keep.Hours() / hoursPerMonth }

// monthsBetween returns how many months a message is retained between two ages, given in days. Kinesis includes the
// first day in its price.
func monthsBetween(w Workload, from, to float64) float64 {
	return max(0, min(w.Keep.Hours()/24, to)-from) / daysPerMonth
}

func ceil(n, unit float64) float64 { return math.Ceil(n / unit) }

// sqs prices one queue per group, with a send, a receive and a delete for each batch. An oversized body goes through
// S3, as with AWS's extended client, and is deleted once received.
func sqs(w Workload, usd float64) float64 {
	if w.Size > sqsCallBytes {
		w.Size = presignedBytes
		return sqs(w, usd) + requests().Puts + float64(w.Groups)*requests().Gets
	}
	n := min(w.Batch, sqsBatch, max(1, sqsCallBytes/w.Size))
	chunks := math.Max(1, ceil(float64(n*w.Size), sqsChunk))
	return float64(w.Groups) * (2*chunks + 1) / float64(n) * usd
}

// kinesisRecord returns the number of messages aggregated into one Kinesis record, and the record's size.
func kinesisRecord(w Workload) (n, bytes float64) {
	joined := min(w.Batch, max(1, kinesisMaxRecord/w.Size))
	return float64(joined), float64(joined * w.Size)
}

func kinesisOnDemand(w Workload) Rival {
	n, bytes := kinesisRecord(w)
	perMessage := ceil(bytes, kinesisRound) * kinesisRound / n
	return Rival{
		Name: "Kinesis on demand", Monthly: hoursPerMonth * streamHour,
		PerMillion: million * perMessage / gb * (kinesisIn + float64(w.Groups)*kinesisOut + monthsBetween(w, 1, 7)*kinesisWeekGB + monthsBetween(w, 7, math.Inf(1))*kinesisLongGB),
		Beyond:     w.Size > kinesisLimit,
	}
}

// kinesisProvisioned prices exactly the shards that the load needs for writes and reads, with no spare capacity.
func kinesisProvisioned(w Workload) Rival {
	n, bytes := kinesisRecord(w)
	records := w.Rate / n
	shards := math.Max(1, math.Max(ceil(records, shardRecords), math.Max(ceil(records*bytes, shardIn), ceil(float64(w.Groups)*records*bytes, shardOut))))
	perHour := shardHour
	if w.Keep > 24*time.Hour {
		perHour += shardWeekHour
	}
	return Rival{
		Name: "Kinesis provisioned", Monthly: hoursPerMonth * shards * perHour, Beyond: w.Size > kinesisLimit,
		PerMillion: million * (ceil(bytes, kinesisPutUnit)/n*kinesisPut + float64(w.Size)/gb*monthsBetween(w, 7, math.Inf(1))*kinesisLongGB),
	}
}
