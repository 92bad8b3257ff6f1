package cost_test

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/internal/aws/preset"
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
	b := bill(t, merged(1, 100_000))
	about(t, "versions", part(t, b, "deleted versions").Total, 2*inBucket(100_000, 35))
	about(t, "kept bytes", part(t, b, "kept bytes").Total, inBucket(100_000, 70+2.5/24))
	near(t, "metrics of produce and consume", b.InUse, 12*0.30+b.ActiveLeader)
}

// With a short retention nothing is merged and no payload record is deleted, but each is billed until its TTL.
func TestRetentionLeavesPayloadsToTTL(t *testing.T) {
	b := bill(t, lean(1, 1000))
	u := b.Usage
	if n := u.Compact.Meter.Ops("delete payload") + u.Retention.Meter.Ops("delete payload"); n != 0 || u.ObjectBytes != 0 {
		t.Errorf("%d payloads were deleted, and %d bytes merged", n, u.ObjectBytes)
	}
	about(t, "hours in the table", u.TableByteHours/float64(u.TableBytes), 4*24+2)
	about(t, "kept bytes, without backups", part(t, b, "kept bytes").Total, 1e6*float64(u.TableBytes/u.Messages)/(1<<30)*0.25*98/730)
}

// Consumed messages are dropped after an hour, and their objects deleted a grace period later. Each step waits for a run
// of the compactor.
func TestConsumedMessagesAreBilledUntilTheirDeletion(t *testing.T) {
	u := bill(t, lean(10, 100_000)).Usage
	if hours := u.ObjectByteHours / (100_000 * float64(u.Messages)); hours < 2 || hours > 2.25 {
		t.Errorf("a body is stored for %.2f hours, want a little over 2", hours)
	}
}

func TestLeanStackPrices(t *testing.T) {
	w := lean(10, 1000)
	b, full := bill(t, w), bill(t, withPreset(w, preset.Standard))
	near(t, "gateway", part(t, b, "API Gateway requests").Total, 0)
	near(t, "versions", part(t, b, "deleted versions").Total, 0)
	near(t, "half the memory", part(t, b, "Lambda time (assumed)").Produce, part(t, full, "Lambda time (assumed)").Produce/2)
	near(t, "four metrics of one function, and three of scheduled runs", b.InUse, 7*0.30+b.ActiveLeader)
	// A bulk line has about 400 bytes, and 5 more for each of its 100 calls.
	if perCall := part(t, b, "logs").Produce * 10 / 1e6 / 0.53 * (1 << 30); perCall < 8 || perCall > 10 {
		t.Errorf("a call logs %.1f bytes, want about 9", perCall)
	}
	w = lean(1000, 1000) // one call in ten seconds, which has a line to itself
	if perCall := part(t, bill(t, w), "logs").Produce * 1000 / 1e6 / 0.53 * (1 << 30); perCall < 300 || perCall > 500 {
		t.Errorf("a rare call logs %.1f bytes, want about 400", perCall)
	}
}

// Ten messages of JSON compress enough to go into the table instead of S3. Ten of random bytes do not.
func TestOnlyCompressibleBodiesCompress(t *testing.T) {
	w := lean(10, 1000)
	random := bill(t, w)
	w.Compressible = true
	compressible := bill(t, w)
	if u := random.Usage; u.Produce.Meter.Total().Puts != u.Produce.Calls || u.WrittenObjectBytes < 1000*u.Messages {
		t.Errorf("random bytes:\n%s", u.Produce.Meter)
	}
	if u := compressible.Usage; u.Produce.Meter.Total().Puts != 0 || compressible.PerMillion >= random.PerMillion {
		t.Errorf("JSON costs %g, random bytes %g:\n%s", compressible.PerMillion, random.PerMillion, u.Produce.Meter)
	}
	t.Logf("JSON costs %.3f a million, random bytes %.3f", compressible.PerMillion, random.PerMillion)
}

func TestProvisionedCapacity(t *testing.T) {
	w := lean(10, 1000)
	w.Stack.ReadCapacity, w.Stack.WriteCapacity = 50, 40
	b := bill(t, w)
	near(t, "requests", part(t, b, "DynamoDB writes").Total+part(t, b, "DynamoDB reads").Total, 0)
	near(t, "capacity", part(t, b, "provisioned capacity").Total, (50*0.00013+40*0.00065)/(100*3600)*1e6)
	// Each of the ten calls a second writes its head and its claim, and reads both.
	for _, units := range [][2]int{{50, 20}, {20, 40}} {
		w.Stack.ReadCapacity, w.Stack.WriteCapacity = units[0], units[1]
		if _, err := estimator.Of(t.Context(), w); !errors.Is(err, cost.ErrCapacity) {
			t.Errorf("%v units: %v, want ErrCapacity", units, err)
		}
	}
}

func TestWarmingIsAdvisedForTheLoadOfAllTopics(t *testing.T) {
	w := lean(10, 1000)
	if got := bill(t, w).Warming; got != nil {
		t.Errorf("one topic: got %+v, want no warming", got)
	}
	w.Topics = 200
	b := bill(t, w)
	if b.Warming == nil {
		t.Fatal("200 topics need no warming")
	}
	units := float64(b.Warming.WarmWriteUnits)
	near(t, "write units", b.Warming.WriteUnits, part(t, b, "DynamoDB writes").Total/0.625*w.Rate*200)
	near(t, "price", b.Warming.Price, (units-4000)*0.00065)
	if spare := units - 2*b.Warming.WriteUnits; spare < 0 || spare >= 1000 {
		t.Errorf("got %+v, want twice the load, rounded up to a thousand", b.Warming)
	}
}

// An unmerged batch costs a replay one get. SQS has to send the messages again.
func TestReplays(t *testing.T) {
	w := lean(100, 1000)
	once := bill(t, w)
	w.Replays = 3
	b := bill(t, w)
	u := b.Usage
	if u.ReplayedMessages != u.Messages || u.Replay.Meter.Total().Gets != u.Produce.Calls || u.Replay.Calls != (u.Messages+999)/1000 {
		t.Errorf("%d calls replayed %d of %d messages:\n%s", u.Replay.Calls, u.ReplayedMessages, u.Messages, u.Replay.Meter)
	}
	replays := part(t, b, "replays").Total
	if least := 3 * (0.40/100 + 0.20/1000); replays < least || replays > 2*least {
		t.Errorf("three replays cost %g, want somewhat more than their gets and calls, %g", replays, least)
	}
	near(t, "the other parts", b.PerMillion-replays, once.PerMillion)
	near(t, "SQS", b.Rivals[0].PerMillion, 4*0.12)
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

func TestReferencesInParts(t *testing.T) {
	const parts = 13
	b := bill(t, workload(1, parts*8<<20))
	near(t, "the start, two signings, the completion, references, claims and acks", part(t, b, "API Gateway requests").Total, 7*1.00)
	near(t, "the start, the note, the parts, their listing and the completion", part(t, b, "S3 puts").Produce, (parts+4)*5)
	near(t, "the client's ranges", part(t, b, "S3 gets").Consume, parts*0.40)
}

// An upload that fits into a response is read and verified by the function, for a trigger and for a replay.
func TestSmallUploadsAreReadable(t *testing.T) {
	w := workload(1, 2_000_000)
	w.Replays = 1
	if u := bill(t, w).Usage; u.ReplayedMessages != u.Messages || u.Replay.Meter.Total().Gets != u.Messages {
		t.Errorf("replayed %d of %d messages:\n%s", u.ReplayedMessages, u.Messages, u.Replay.Meter)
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
	near(t, "one function's metrics and the secret", standard.InUse, 6*0.30+0.40+standard.ActiveLeader)
	w.Keyed = true
	extra := part(t, bill(t, w), "DynamoDB writes").Produce - part(t, standard, "DynamoDB writes").Produce
	if extra < 0.625 {
		t.Errorf("a FIFO queue's sends cost %.2f more in writes, want at least a unit for each deduplication ID", extra)
	}
}

// A sample that is shorter than the time between two retention passes must not be billed less than a load of hours, in
// which the compactor runs on its schedule and every request is metered.
func TestShortSampleMatchesSteadyLoad(t *testing.T) {
	w := lean(1, 9000)
	w.Keep, w.Consumed, w.Rate = 0, time.Hour, 1
	metered, billed := cost.CompactorCost(t, w, 32)
	steady, steadyBilled := cost.CompactorCost(t, w, 2*3600)
	t.Logf("per million: %.3f metered and %.3f billed for the sample, %.3f under a steady load", metered, billed, steady)
	near(t, "the bill of a long run", steadyBilled, steady)
	if billed < steady || billed > (metered+steady)/2 {
		t.Error("want the bill to be at least the steady cost, and closer to it than to the sample's")
	}
}
