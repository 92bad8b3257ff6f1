package testsys_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestProcessesShareStoresButNotFaults(t *testing.T) {
	s := testsys.New(teststore.New(t, teststore.Options{}), system.Deps{})
	s.CreateTopic("orders", topics.Config{})
	s.Subscribe("orders", "billing", topics.SubscriptionConfig{})

	failing := s.NewProcess(testsys.WithFaults(fault.NewPlan(fault.Options{}, fault.Rule{Fault: fault.FailBefore})))
	_, err := failing.TrySend(produce.Request{Topic: "orders", Messages: []produce.Message{{Body: []byte("lost")}}})
	teststore.WantCode(t, err, queue.CodeUnavailable)
	s.NewProcess().Send("orders", produce.Message{Body: []byte("stored")})

	receipts := testsys.Receipts(s.Claim("orders", "billing", 10))
	if len(receipts) != 1 {
		t.Fatalf("got %d receipts, want 1", len(receipts))
	}
	s.WantOps("ack", "settle 1", func() { s.Ack("orders", "billing", receipts...) })
	if found := s.Fsck(); len(found) > 0 {
		t.Errorf("fsck found %q", found)
	}
}
