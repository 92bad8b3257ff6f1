package server

import (
	"context"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/cluster"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// members lets the members of a test call each other directly.
type members map[string]*cluster.Member

func (n members) Send(ctx context.Context, to *record.Server, method ownership.Method, request []byte) ([]byte, error) {
	return n[to.ID].Handler(nil)(ctx, method, request)
}

func TestClusterView(t *testing.T) {
	stores, network := teststore.New(t, teststore.Options{}), make(members)
	join := func(address string) *cluster.Member {
		m := cluster.New(cluster.Deps{Meta: stores.Meta, IDs: stores.IDs, Clock: stores.Now, Version: "v1", Address: address, Transport: network})
		network[m.ID()] = m
		stores.Must(m.Tick(t.Context()))
		return m
	}
	sys := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob})
	v := clusterView{member: join(""), records: stores.Meta, catalog: sys.Catalog}
	expect := func(state string) wire.ServerList {
		t.Helper()
		list, err := v.List(t.Context())
		if err != nil || list.Ownership.State != state {
			t.Fatalf("got %+v and %v, want the state %s", list, err, state)
		}
		return list
	}
	if list := expect(wire.OwnershipNoAddress); list.Servers[0].Version != "v1" {
		t.Errorf("got %+v, want the version v1", list)
	}
	if v.ID() != "" {
		t.Error("the server announces its ID while ownership is off")
	}

	orders, _, err := sys.Topics.Create(t.Context(), "orders", topics.Config{})
	stores.Must(err)
	owner := join("http://owner.test")
	for range 12 {
		stores.Advance(cluster.TickInterval)
		for _, m := range []*cluster.Member{v.member, owner} {
			for range 100 {
				m.Observe(orders.Open[0])
				m.Observe(&record.Segment{Topic: "deleted", ID: "s2"})
			}
			stores.Must(m.Tick(t.Context()))
		}
	}
	others := slices.DeleteFunc(expect(wire.OwnershipOn).Servers, func(s wire.Server) bool { return s.Self })
	if got := others[0].Segments; !slices.Equal(got, []wire.OwnedSegment{{Topic: "orders", ID: orders.Open[0].ID}}) {
		t.Errorf("the owner has the segments %v, want only %s of orders", got, orders.Open[0].ID)
	}
	for want, s := range map[string]*cluster.ServerStatus{
		wire.OwnershipDisabled:    {Server: record.Server{Disabled: true}},
		wire.OwnershipUnreachable: {Server: record.Server{Address: "http://owner.test"}, Failing: true},
	} {
		if got := ownershipState(s); got != want {
			t.Errorf("got the state %s, want %s", got, want)
		}
	}
}
