package cost_test

import (
	"math"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
)

// about compares with a tolerance for the framing of bodies and for a run's last messages.
func about(t *testing.T, what string, got, want float64) {
	t.Helper()
	if math.Abs(got-want) > 0.02*want {
		t.Errorf("%s: %.6g, want about %.6g", what, got, want)
	}
}

// inBucket is what a million bodies of a size cost in S3 for some days.
func inBucket(size, days float64) float64 { return 1e6 * size / (1 << 30) * 0.023 * days * 24 / 730 }

// A batch remains as a noncurrent version after compaction, and so does its merged copy after retention.
func TestDeletedVersionsAreBilled(t *testing.T) {
	b := bill(t, workload(1, 100_000))
	about(t, "versions", part(t, b, "deleted versions").Total, 2*inBucket(100_000, 35))
	about(t, "kept bytes", part(t, b, "kept bytes").Total, inBucket(100_000, 7+2.33/24))
	near(t, "metrics of produce and consume", b.InUse, 12*0.30)
}

// TestRetentionLeavesPayloadsToTTL: with a short retention no small payload is deleted, and each is stored twice.
func TestRetentionLeavesPayloadsToTTL(t *testing.T) {
	u := bill(t, workload(1, 1000)).Usage
	if n := u.Compact.Meter.Ops("delete payload") + u.Retention.Meter.Ops("delete payload"); n != 0 {
		t.Errorf("%d payloads were deleted", n)
	}
	if u.ExpiringBytes < 1000*u.Messages || u.ObjectBytes < 1000*u.Messages || u.Retention.Meter.Total().WriteUnits == 0 {
		t.Errorf("%d messages leave %d bytes in the table and %d in the bucket; retention:\n%s", u.Messages, u.ExpiringBytes, u.ObjectBytes, u.Retention.Meter)
	}
}

func TestReferences(t *testing.T) {
	b := bill(t, workload(1, 10_000_000))
	near(t, "uploads, references, claims and acks", part(t, b, "API Gateway requests").Total, 4*1.00)
	near(t, "the client's put", part(t, b, "S3 puts").Produce, 5)
	near(t, "the client's get", part(t, b, "S3 gets").Consume, 0.40)
	near(t, "uploads are never copied", part(t, b, "deleted versions").Total, inBucket(10_000_000, 35))
	if got := part(t, b, "sweeps for orphans").Total; got < 0.125 || got > 3 {
		t.Errorf("sweeps cost %.2f, want a few queries for each upload", got)
	}
}

func TestPiggybackedAcks(t *testing.T) {
	w := workload(10, 1000)
	w.PiggybackAcks = true
	u := bill(t, w).Usage
	if calls := u.Produce.Calls; u.Consume.Calls != calls+1 || u.Consume.Meter.Ops("settle") != 1 {
		t.Errorf("%d requests consume %d batches:\n%s", u.Consume.Calls, calls, u.Consume.Meter)
	}
}

func TestSQSAPI(t *testing.T) {
	w := workload(100, 1000)
	w.API, w.Keep = cost.SQS, cost.QueueKeep
	standard := bill(t, w)
	near(t, "three requests for ten messages", part(t, standard, "API Gateway requests").Total, 3*1.00/10)
	near(t, "one function's metrics and the secret", standard.InUse, 6*0.30+0.40)
	w.Keyed = true
	extra := part(t, bill(t, w), "DynamoDB writes").Produce - part(t, standard, "DynamoDB writes").Produce
	if extra < 0.625 {
		t.Errorf("a FIFO queue's sends cost %.2f more in writes, want at least a unit for each deduplication ID", extra)
	}
}
