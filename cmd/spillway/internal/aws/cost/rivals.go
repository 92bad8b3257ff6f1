package cost

import (
	"math"
	"time"
)

// Rival is what the same load costs elsewhere.
type Rival struct {
	Name string `json:"name"`
	// PerMillion is dollars for a million messages at the workload's rate, its part of Monthly included;
	// PerGB for 10^9 bytes of bodies. Monthly is what is paid however little comes. Not set where Beyond.
	PerMillion float64 `json:"usd_per_million_messages"`
	PerGB      float64 `json:"usd_per_gb"`
	Monthly    float64 `json:"usd_per_month_fixed"`
	// Beyond: the load is more than this one bears.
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
	// kinesisLimit and mskLimit are the largest messages that the services take.
	kinesisLimit, mskLimit = 10 << 20, 8 << 20
	shardIn                = 1 << 20
	shardOut               = 2 << 20
	shardRecords           = 1000

	// mskBrokers is the least that a provisioned cluster has; mskSmallIn what two brokers of the smallest
	// kind are taken to bear, in bytes a second (an assumption, no promise of AWS).
	mskBrokers    = 2
	mskSmallIn    = 4e6
	mskReplicas   = 2
	mskPartitions = 1
	// mskLeastGB is the storage of each broker at least.
	mskLeastGB = 10
	// mskServerlessIn is the most that a serverless cluster takes in.
	mskServerlessIn = 200e6
)

// Rivals bills a workload elsewhere. Each is taken at its best: SQS in full batches of ten, or of what the
// batch has; Kinesis with the messages of a batch joined into one record.
func Rivals(w Workload) []Rival {
	perMonth := w.Rate * hoursPerMonth * 3600 // messages
	bytes := w.Rate * float64(w.Size)         // a second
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
			Monthly: mskBrokers * (hoursPerMonth*brokerHour + math.Max(mskLeastGB, bytes*w.Keep.Seconds()*mskReplicas/mskBrokers/gb)*mskGB),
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

// monthsBetween is how long a message is kept between two ages in days. Kinesis includes one day in its price.
func monthsBetween(w Workload, from, to float64) float64 {
	return max(0, min(w.Keep.Hours()/24, to)-from) / daysPerMonth
}

func ceil(n, unit float64) float64 { return math.Ceil(n / unit) }

// sqs is a queue for each group: a send, a receive and a delete for each batch, each group.
// A larger body goes through S3, as with AWS's extended client, and is deleted when it was received.
func sqs(w Workload, usd float64) float64 {
	if w.Size > sqsCallBytes {
		w.Size = presignedBytes
		return sqs(w, usd) + requests().Puts + float64(w.Groups)*requests().Gets
	}
	n := min(w.Batch, sqsBatch, max(1, sqsCallBytes/w.Size))
	chunks := math.Max(1, ceil(float64(n*w.Size), sqsChunk))
	return float64(w.Groups) * (2*chunks + 1) / float64(n) * usd
}

// rec is how many messages are joined into one Kinesis record, and its bytes.
func rec(w Workload) (n, bytes float64) {
	joined := min(w.Batch, max(1, kinesisMaxRecord/w.Size))
	return float64(joined), float64(joined * w.Size)
}

func kinesisOnDemand(w Workload) Rival {
	n, bytes := rec(w)
	perMessage := ceil(bytes, kinesisRound) * kinesisRound / n
	return Rival{
		Name: "Kinesis on demand", Monthly: hoursPerMonth * streamHour,
		PerMillion: million * perMessage / gb * (kinesisIn + float64(w.Groups)*kinesisOut + monthsBetween(w, 1, 7)*kinesisWeekGB + monthsBetween(w, 7, math.Inf(1))*kinesisLongGB),
		Beyond:     w.Size > kinesisLimit,
	}
}

// kinesisProvisioned has as many shards as the load needs, in and out, and no room beside.
func kinesisProvisioned(w Workload) Rival {
	n, bytes := rec(w)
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
