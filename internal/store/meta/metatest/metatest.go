// Package metatest is the conformance suite that every driver of the metadata store must pass.
//
// The suite relies only on the contract of package meta, so drivers that pass it are interchangeable. It covers
// concurrent use, and the outcomes of writes under the faults that a driver's harness injects. Each driver tests
// crashes in the middle of a write by itself.
package metatest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Harness adapts one driver to the suite.
type Harness struct {
	// New returns an empty store that is closed when the test ends.
	New func(t *testing.T) meta.Store
	// Reopen closes a store from New and opens it again. It is nil for drivers that are not durable.
	Reopen func(t *testing.T, s meta.Store) meta.Store
	// Expire makes a store remove every record that it may remove by itself at now.
	Expire func(t *testing.T, s meta.Store, now queue.Millis)
	// Damage changes the stored bytes of an existing record, so that they fail their checksum. It is nil for a store that
	// only wraps another one.
	Damage func(t *testing.T, s meta.Store, key meta.Key)
	// KeepsPayloads means that this store never expires payload records and their releases (record.PayloadExpiry).
	KeepsPayloads bool
	// UsesKnown means that a query returns the unchanged records of meta.Range.Known instead of decoding them.
	UsesKnown bool
	// Faults are the ways in which the driver's writes can fail. It is empty for a driver whose writes cannot.
	Faults []Fault
	// NewReplicated returns an empty store with a standby. It is nil for a driver that shows only durable writes.
	NewReplicated func(t *testing.T) (meta.Store, Standby)
}

// Run runs the whole suite. Each test gets a new store.
func Run(t *testing.T, h Harness) {
	t.Helper()
	type test struct {
		name string
		run  func(t *testing.T, h Harness)
	}
	tests := []test{
		{"FailedConditions", testFailedConditions},
		{"Put", testPut},
		{"KnownItems", testKnownItems},
		{"Delete", testDelete},
		{"Append", testAppend},
		{"AppendRolled", testAppendRolled},
		{"AppendPayload", testAppendPayload},
		{"TrimAndSeal", testTrimAndSeal},
		{"TrimIgnoresStaleHead", testTrimIgnoresStaleHead},
		{"Truncate", testTruncate},
		{"EvictedProducers", testEvictedProducers},
		{"GroupCommit", testGroupCommit},
		{"LargestGroupCommit", testLargestGroupCommit},
		{"FenceEpoch", testFenceEpoch},
		{"AwakeMarks", testAwakeMarks},
		{"NextOffset", testNextOffset},
		{"CheckAndTouch", testCheckAndTouch},
		{"SequenceBarrier", testSequenceBarrier},
		{"ClaimAndAck", testClaimAndAck},
		{"OnlyFirstExtensionIsStamped", testOnlyFirstExtensionIsStamped},
		{"Excuses", testExcuses},
		{"AddJobs", testAddJobs},
		{"JoinAndLeaveGroup", testJoinAndLeaveGroup},
		{"Leaves", testLeaves},
		{"KeyLeaves", testKeyLeaves},
		{"Distribution", testDistribution},
		{"RecordsRoundTrip", testRecordsRoundTrip},
		{"AdvisoryRoundTrip", testAdvisoryRoundTrip},
		{"OpsPreserveAdvisory", testOpsPreserveAdvisory},
		{"InvalidInput", testInvalidInput},
		{"TooLarge", testTooLarge},
		{"LongestKeys", testLongestKeys},
		{"Transact", testTransact},
		{"TransactConditionFailed", testTransactConditionFailed},
		{"TransactInput", testTransactInput},
		{"GetAll", testGetAll},
		{"Query", testQuery},
		{"QueryPages", testQueryPages},
		{"QueryHelpers", testQueryHelpers},
		{"Scan", testScan},
		{"PayloadLists", testPayloadLists},
		{"PayloadExpiry", testPayloadExpiry},
		{"Snapshots", testSnapshots},
		{"Canceled", testCanceled},
		{"WriteOutcomes", testWriteOutcomes},
		{"Replication", testReplication},
		{"Reopen", testReopen},
		{"RollRace", testRollRace},
		{"AbsenceRace", testAbsenceRace},
		{"AppendRace", testAppendRace},
		{"ClaimRace", testClaimRace},
		{"AckRace", testAckRace},
		{"CounterRace", testCounterRace},
		{"ReadYourWrites", testReadYourWrites},
	}
	if h.Damage != nil {
		tests = append(tests,
			test{"DamagedReads", testDamagedReads}, test{"DamagedWrites", testDamagedWrites}, test{"DamageAndExpiry", testDamageAndExpiry})
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) { tc.run(t, h) })
	}
}

// store adds assertions to a meta.Store.
type store struct {
	meta.Store
	t *testing.T
}

func open(t *testing.T, h Harness) store { return store{h.New(t), t} }

// must applies op, which must succeed.
func (s store) must(op meta.Op) meta.Result {
	s.t.Helper()
	res, err := s.Apply(s.t.Context(), op)
	if err != nil {
		s.t.Fatalf("%s: %v", op.Name(), err)
	}
	return res
}

// mustFail applies op, whose condition must fail with reason. The error must carry the current record, and that record
// must stay unchanged.
func (s store) mustFail(op meta.Op, reason meta.Reason) {
	s.t.Helper()
	before := s.find(op.Target())
	_, err := s.Apply(s.t.Context(), op)
	r, ok := meta.AsConditionFailed(err)
	if !ok || r.Reason != reason {
		s.t.Fatalf("%s: got error %v, want a failed condition: %s", op.Name(), err, reason)
	}
	if r.Op != op.Name() || r.Key != op.Target() || r.Index != 0 {
		s.t.Errorf("the error names op %q on %q at index %d, want this op at index 0", r.Op, r.Key, r.Index)
	}
	s.sameItem("ConditionFailed.Current", r.Current, before)
	s.sameItem("record after the failed condition", s.find(op.Target()), before)
}

// find reads a record, and returns nil if it does not exist.
func (s store) find(key meta.Key) *meta.Item {
	s.t.Helper()
	item, err := s.Get(s.t.Context(), key)
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	if err != nil {
		s.t.Fatalf("get %s: %v", key, err)
	}
	return &item
}

func (s store) head(seg queue.SegmentID) *record.Head {
	s.t.Helper()
	h, _, err := meta.Fetch[*record.Head](s.t.Context(), s.Store, record.HeadKey(seg))
	if err != nil {
		s.t.Fatal(err)
	}
	if err := h.Check(); err != nil {
		s.t.Error(err)
	}
	return h
}

func (s store) cursor() *record.Cursor {
	s.t.Helper()
	c, _, err := meta.Fetch[*record.Cursor](s.t.Context(), s.Store, record.CursorKey(subID, segID))
	if err != nil {
		s.t.Fatal(err)
	}
	if err := c.Check(); err != nil {
		s.t.Error(err)
	}
	return c
}

func (s store) sameItem(what string, got, want *meta.Item) {
	s.t.Helper()
	if (got == nil) != (want == nil) {
		s.t.Errorf("%s: got %v, want %v", what, got, want)
		return
	}
	if got == nil {
		return
	}
	if !bytes.Equal(encoded(s.t, got), encoded(s.t, want)) {
		s.t.Errorf("%s: got %+v, want %+v", what, got.Record, want.Record)
	}
	if got.Size != want.Size || got.Size <= 0 {
		s.t.Errorf("%s: size %d, want %d", what, got.Size, want.Size)
	}
}

func encoded(t *testing.T, item *meta.Item) []byte {
	t.Helper()
	data, err := record.Encode(nil, item)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

const (
	segID = queue.SegmentID("seg0000000000000")
	subID = queue.SubscriptionID("sub0000000000000")
	topID = queue.TopicID("top0000000000000")
)

// ref returns the n-th ref of a test, with count messages.
func ref(n uint64, count uint32) record.Ref {
	r := record.Ref{
		Kind: record.RefBatch, Object: fmt.Sprintf("batches/%d", n), Len: 100, Count: count,
		Created: queue.Millis(1000 + n), Bytes: 50,
	}
	binary.BigEndian.PutUint64(r.ID[:], n)
	return r
}

func refs(from, n uint64) []record.Ref {
	var out []record.Ref
	for i := range n {
		out = append(out, ref(from+i, 1))
	}
	return out
}

func newHead(refs ...record.Ref) *record.Head {
	return &record.Head{Segment: segID, Epoch: 3, Range: queue.Ring(), Tail: refs, Next: queue.Offset(record.CountOf(refs))}
}

func putHead(h *record.Head) meta.Op { return meta.Put{Record: h, If: meta.Absent(), Version: 1} }

func appendOf(refs ...record.Ref) record.Append {
	return record.Append{Segment: segID, Epoch: 3, Refs: refs, At: 2000}
}

func claimID(n byte) (id queue.ClaimID) { id[0] = n; return id }

func span(lo, hi queue.Offset) record.OffsetRange { return record.OffsetRange{Lo: lo, Hi: hi} }

// claim returns a first-attempt claim with one part.
func claim(n byte, lo, hi queue.Offset, expires queue.Millis) record.Claim {
	return record.Claim{ID: claimID(n), Attempt: 1, Parts: []record.Part{{OffsetRange: span(lo, hi), Expires: expires}}}
}

// claimNew returns the op that claims the new messages [lo, hi).
func claimNew(n byte, lo, hi queue.Offset) record.ClaimUpdate {
	return record.ClaimUpdate{Subscription: subID, Segment: segID, From: lo, To: hi, Add: []record.Claim{claim(n, lo, hi, 9000)}}
}

func ackOf(n byte) record.AckUpdate {
	return record.AckUpdate{Subscription: subID, Segment: segID, Claim: claimID(n)}
}
