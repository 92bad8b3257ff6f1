package segment_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestTransactOutcomes(t *testing.T) {
	fillTail := func(f *fixture, _ *record.Append) { f.fillHead(0) }
	fillBytes := func(f *fixture, op *record.Append) {
		op.Refs[0].Key = make([]byte, queue.MaxKeyBytes)
		op.Refs[0].Headers = make([]byte, 8<<10)
		f.fillHead(8 << 10)
	}
	tests := []struct {
		name   string
		setup  func(*fixture, *record.Append)
		faults []fault.Rule
		// want has the outcomes of consecutive attempts.
		want []segment.Outcome
	}{
		{name: "repeated", want: []segment.Outcome{segment.Appended, segment.Conflict}},
		{
			name: "lost response", faults: []fault.Rule{{Op: "transact", Nth: 1, Fault: fault.FailAfter}},
			want: []segment.Outcome{segment.Failed, segment.Conflict},
		},
		{name: "full tail", setup: fillTail, want: []segment.Outcome{segment.Retry, segment.Appended}},
		{
			name: "full tail and a failed roll", setup: fillTail, faults: []fault.Rule{{Op: "transact", Nth: 2, Fault: fault.FailBefore}},
			want: []segment.Outcome{segment.Retry, segment.Retry, segment.Appended},
		},
		{
			name: "large head and a failed read", setup: fillBytes, faults: []fault.Rule{{Op: "get", Nth: 1, Fault: fault.FailBefore}},
			want: []segment.Outcome{segment.Failed, segment.Retry, segment.Appended},
		},
		{name: "large head", setup: fillBytes, want: []segment.Outcome{segment.Retry, segment.Appended}},
		{
			name: "large payload", want: []segment.Outcome{segment.Failed},
			setup: func(_ *fixture, op *record.Append) {
				op.Payload = &record.Payload{ID: "1", Data: make([]byte, meta.MaxRecordBytes)}
			},
		},
		{name: "other epoch", setup: func(_ *fixture, op *record.Append) { op.Epoch++ }, want: []segment.Outcome{segment.StaleMap}},
		{
			name: "deleted segment", setup: func(_ *fixture, op *record.Append) { op.Segment = "fedcba9876543210" },
			want: []segment.Outcome{segment.StaleMap},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			op := f.commit(255, 1).Op()
			if tt.setup != nil {
				tt.setup(f, &op)
			}
			log := f.newLog(f.Faulty(fault.NewPlan(fault.Options{}, tt.faults...)))
			guard := meta.Put{Record: new(record.Occurrence), If: meta.Absent(), Version: 1}
			for i, want := range tt.want {
				_, got, err := log.Transact(t.Context(), []meta.Op{guard, op})
				if got != want || (err == nil) != (want == segment.Appended) {
					t.Fatalf("attempt %d: outcome %d with error %v, want outcome %d", i, got, err, want)
				}
			}
		})
	}
}
