package doctor_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func wantGate(t *testing.T, findings []doctor.Finding, status doctor.Status, parts ...string) {
	t.Helper()
	got := find(findings, "bucket.gate")
	if got.Status != status {
		t.Errorf("got %+v, want the status %q", got, status)
	}
	for _, part := range parts {
		if !strings.Contains(got.Message+" fix: "+got.Fix, part) {
			t.Errorf("got %+v, want it to contain %q", got, part)
		}
	}
}

func TestGateIsCheckedAgainstTheBucket(t *testing.T) {
	t.Parallel()
	s := testsys.New(teststore.New(t, teststore.Options{Running: true}), system.Deps{})
	storesOf := func(table string) *bucketowner.Stores {
		return &bucketowner.Stores{Meta: s.Meta, Blob: s.Blob, Clock: s.Now, Table: table, Bucket: "b"}
	}
	examine := func(table, wantOps string) []doctor.Finding {
		f := healthy()
		s.WantOps("the check", wantOps, func() { f.Gate = doctor.FactOf(doctor.ReadGate(t.Context(), storesOf(table))) })
		return doctor.Examine(f)
	}
	s.Must(storesOf("live").Claim(t.Context()))
	wantGate(t, examine("live", "get progress 1, list objects 1"), doctor.OK, "opens by itself")

	s.Must(storesOf("live").Gate().Maintain(t.Context()))
	wantGate(t, examine("live", "get object 1, get progress 1, list objects 1"), doctor.OK, "is open")

	// No process has run on the copy, so its records still say that the gate is open.
	s.CreateTopic("orders", topics.Config{})
	s.Subscribe("orders", "billing", topics.SubscriptionConfig{})
	s.Must(s.Topics.SetTrigger(t.Context(), s.Topic("orders"), "billing", func(*record.Trigger) *record.Trigger {
		return &record.Trigger{ID: s.IDs.ID(), TriggerConfig: record.TriggerConfig{Function: "bill"}}
	}))
	wantGate(t, examine("copy", "get object 1, get progress 1, list objects 1, query name 1, query topic 1"), doctor.Fail,
		"orders/billing (function)", "fix: If this deployment is a copy, do not take over", "Command: spillway takeover --aws --table copy --bucket b")
}

func TestUpgradedStoreIsToldToTakeOver(t *testing.T) {
	t.Parallel()
	s := teststore.New(t, teststore.Options{})
	stores := &bucketowner.Stores{Meta: s.Meta, Blob: s.Blob, Clock: s.Now, Table: "live", Bucket: "b"}
	s.Must(stores.Claim(t.Context()))
	s.Must(s.Meta.Apply(t.Context(), meta.Delete{Key: record.DeletionGateKey()}))
	f := healthy()
	f.Gate = doctor.FactOf(doctor.ReadGate(t.Context(), stores))
	wantGate(t, doctor.Examine(f), doctor.Fail, "no store has been chosen", "take over once", "Command: spillway takeover --aws --table live --bucket b")
}

func TestUnreadableGateIsUnknown(t *testing.T) {
	t.Parallel()
	f := healthy()
	f.Gate = trouble[doctor.Gate](doctor.Denied, "")
	wantGate(t, doctor.Examine(f), doctor.Unknown, "s3:ListBucket")
}

func TestForeignBucketGetsNoAdviceToTakeOver(t *testing.T) {
	t.Parallel()
	f := healthy()
	f.Pair, f.Gate.Value.State = fact("it is another table's"), bucketowner.StateClosed
	wantGate(t, doctor.Examine(f), "")
}

func TestGateAsAServerReportsIt(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		state   string
		problem *wire.Problem
		status  doctor.Status
		text    string
	}{
		"no bucket":             {},
		"open":                  {"open", nil, doctor.OK, "is open"},
		"waiting":               {"waiting", nil, doctor.OK, "opens by itself"},
		"waiting for too long":  {"waiting", &wire.Problem{Severity: wire.SeverityWarning, Cause: "C", Action: "A"}, doctor.Warn, "C fix: A"},
		"closed":                {"closed", &wire.Problem{Severity: wire.SeverityError, Action: "A", Command: "X"}, doctor.Fail, "A Command: X"},
		"closed, problem later": {"closed", nil, doctor.Fail, "spillway status"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			list := &doctor.Checklist{Servers: fact(wire.ServerList{DeletionGate: c.state})}
			wantGate(t, doctor.ExamineReportedGate(list, c.problem), c.status, c.text)
		})
	}
}
