package produce_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// An object reference that no ref names would keep the upload after its message is dropped.
func TestRetriedSubmissionLeavesOneObjectReference(t *testing.T) {
	key := produce.Idempotency{IdempotencyKey: "key", BodyHash: strings.Repeat("0", 64)}
	sequence := produce.Idempotency{ProducerID: "producer", Sequence: 1}
	for name, c := range map[string]struct {
		idempotency produce.Idempotency
		dedupID     string
	}{"key": {key, ""}, "sequence": {sequence, ""}, "key and dedup": {key, "id"}, "sequence and dedup": {sequence, "id"}} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				faketime.Test(t, func(t *testing.T) {
					f := newFixture(t)
					f.createTopic("t", topics.Config{DedupWindow: time.Hour})
					upload := f.uploadBody("t")
					req := produce.ReferencesRequest{
						Topic: "t", Idempotency: c.idempotency, References: []produce.Reference{{Object: upload, DedupID: c.dedupID}},
					}
					_, _ = f.newProducer(testsys.WithFaults(plan)).References(t.Context(), req)
					f.Advance(queue.CommitTimeout)
					f.Must(f.Produce.References(t.Context(), req))
					refs, stored := f.firstHead("t").Tail, f.QueryAll(record.ObjectPK(upload, false))
					if len(refs) != 1 || len(stored) != 1 {
						t.Fatalf("got %d refs and %d object references, want one of each", len(refs), len(stored))
					}
					if reference, _ := stored[0].Record.(*record.ObjectReference); reference.ID != refs[0].Reference.String() {
						t.Errorf("the ref names the object reference %s, but %s is stored", refs[0].Reference, reference.ID)
					}
				})
			}, append(fault.DefaultFaults(), fault.Throttle)...)
		})
	}
}
