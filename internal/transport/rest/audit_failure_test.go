package rest_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// outageAfterWrite applies the first write, and then is unavailable.
type outageAfterWrite struct {
	meta.Store
	// losesResponse makes the outcome of the first write unknown.
	losesResponse bool
	// readable lets reads succeed during the outage.
	readable bool
	written  atomic.Bool
}

func (s *outageAfterWrite) write(apply func() error) error {
	if s.written.Swap(true) {
		return &queue.Error{Kind: queue.KindUnavailable}
	}
	if err := apply(); err != nil || !s.losesResponse {
		return err
	}
	return &queue.Error{Kind: queue.KindOutcomeUnknown}
}

func (s *outageAfterWrite) Apply(ctx context.Context, op meta.Op) (result meta.Result, err error) {
	err = s.write(func() error { result, err = s.Store.Apply(ctx, op); return err })
	return result, err
}

func (s *outageAfterWrite) Transact(ctx context.Context, ops []meta.Op) (results []meta.Result, err error) {
	err = s.write(func() error { results, err = s.Store.Transact(ctx, ops); return err })
	return results, err
}

func (s *outageAfterWrite) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.written.Load() && !s.readable {
		return meta.Item{}, &queue.Error{Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

func TestChangeThatFailsAfterTakingEffectIsLogged(t *testing.T) {
	const (
		unknown = `level=WARN msg="the outcome of a change is unknown" topic=orders `
		partial = `level=WARN msg="a request failed after it had taken effect, at least in part" topic=orders `
		shorten = `{"retention":{"age":60}}`
	)
	for _, tt := range []struct {
		name, method, path, body string
		losesResponse, readable  bool
		succeeds                 bool
		want                     []string
	}{
		{
			name: "update whose response is lost", method: "PATCH", path: orders, body: shorten, losesResponse: true,
			want: []string{unknown, "change=updated code=", "old.topic.retention.age=forever new.topic.retention.age=1m"},
		},
		{
			name: "update that a read confirms", method: "PATCH", path: orders, body: shorten, losesResponse: true, readable: true, succeeds: true,
			want: []string{"level=INFO msg=updated", "old.topic.retention.age=forever new.topic.retention.age=1m"},
		},
		{
			name: "seek whose response is lost", method: "POST", path: billing + "/seek", body: `{"to":"latest"}`, losesResponse: true,
			want: []string{unknown, "to=latest", "old.subscription.position="},
		},
		{
			name: "purge whose response is lost", method: "POST", path: billing + "/purge", losesResponse: true,
			want: []string{unknown, "messages=30", "change=purged"},
		},
		{
			name: "deletion that stops after its first write", method: "DELETE", path: orders,
			want: []string{partial, "change=deleted", "old.topic.delays=allowed"},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				system := newPopulatedAPI(t)
				id := system.Topic("orders").ID()
				stored := func() [2]meta.Version {
					items, err := system.Records.GetAll(t.Context(), []meta.Key{record.TopicKey(id), record.SubscriptionKey(id, "billing")})
					system.Must(err)
					return [2]meta.Version{items[0].Version, items[1].Version}
				}
				before := stored()
				store := &outageAfterWrite{Store: system.Records, losesResponse: tt.losesResponse, readable: tt.readable}
				status, logged := newLoggedAPI(system.NewProcess(testsys.WithMeta(store))).do(tt.method, tt.path, tt.body)
				wantEqual(t, "the change took effect", stored() != before, true)
				wantEqual(t, "the request succeeded", status < 300, tt.succeeds)
				wantEqual(t, "lines about the change", strings.Count(logged, " operation="), 1)
				wantLogged(t, logged, append(tt.want, "token=oncall", "address=192.0.2.1")...)
			})
		})
	}
}
