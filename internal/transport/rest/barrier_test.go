package rest_test

import (
	"encoding/json"
	"net/http"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// wantNoSuccessWithoutStandby repeats a request at new processes. Its writes can be read but never reach the standby.
func (a *api) wantNoSuccessWithoutStandby(t *testing.T, method, target, body string) {
	t.Helper()
	store := fault.NewReplicated(a.Records, memmeta.New(t))
	store.DisconnectAfter(0)
	for attempt := range 3 {
		p := &api{System: a.System, handler: rest.New(a.NewProcess(testsys.WithMeta(store)).System, rest.Deps{}), skipSchemas: true}
		if got := p.do(t, method, target, body); got.StatusCode < 300 || method == http.MethodDelete && got.StatusCode == http.StatusNotFound {
			t.Errorf("%s %s, attempt %d: got %d without the standby", method, target, attempt+1, got.StatusCode)
		}
	}
}

func TestRepeatedChangeWaitsForTheStandby(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newAPI(t)
		a.wantNoSuccessWithoutStandby(t, "PUT", orders, `{}`)
		a.wantNoSuccessWithoutStandby(t, "DELETE", billing, "")
	})
}

func TestNoRouteSucceedsWithoutTheStandby_Slow(t *testing.T) {
	changeNothing := []string{"createUploads", "follow", "pollSegments", "endPoll", "fsck", "backup", "dryRunTopic", "dryRunSubscription", "dryRunRedrive"}
	// These respond with 200 and a result for each message. TestSuccessSurvivesAFailover covers them.
	perMessage := []string{"produce", "produceRaw", "submitReferences", "claim", "ack", "release", "extend"}
	faketime.Test(t, func(t *testing.T) {
		for path, item := range spec(t).Paths.Map() {
			for method, op := range item.Operations() {
				if method == http.MethodGet || slices.Contains(slices.Concat(changeNothing, perMessage), op.OperationID) {
					continue
				}
				var body []byte
				if op.RequestBody != nil {
					example := schemaWithExamples(op.RequestBody.Value.Content[wire.MediaTypeJSON]).Examples[0]
					body, _ = json.Marshal(example) // it was decoded from JSON
				}
				a := newPopulatedAPI(t)
				a.prepareExample(t, op.OperationID)
				a.wantNoSuccessWithoutStandby(t, method, a.fill(path), a.fill(string(body)))
			}
		}
	})
}
