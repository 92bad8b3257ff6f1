package server

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/jobs/cluster"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestClusterView(t *testing.T) {
	stores := teststore.New(t, teststore.Options{})
	records := record.EnforceFormatLevel(stores.Meta, time.Now)
	v := clusterView{member: cluster.New(cluster.Deps{Meta: records, IDs: stores.IDs, Clock: time.Now, Version: "v1"}), records: records}
	expect := func(state string) wire.ServerList {
		t.Helper()
		list, err := v.List(t.Context(), "")
		if err != nil || list.Ownership.State != state {
			t.Fatalf("got %+v and %v, want the state %s", list, err, state)
		}
		return list
	}
	if list := expect(wire.OwnershipFormatLevel); list.FormatLevel.Level != 1 || list.Servers[0].Version != "v1" {
		t.Errorf("got %+v, want level 1 and the version v1", list)
	}
	if err := record.RaiseFormatLevel(t.Context(), stores.Meta, stores.IDs, record.FormatOwnership); err != nil {
		t.Fatal(err)
	}
	if err := v.member.Tick(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect(wire.OwnershipNoAddress)
	if v.ID() != "" {
		t.Error("the server announces its ID while ownership is off")
	}

	sys := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob})
	v.catalog = sys.Catalog
	orders, _, err := sys.Topics.Create(t.Context(), "orders", topics.Config{MinSegments: 2})
	stores.Must(err)
	segment := orders.Open[0].ID
	stores.PutRecord(&record.Server{ID: "owner", Address: "http://owner.test", Interval: time.Minute})
	stores.PutRecord(&record.Assignments{Segments: []record.Assignment{
		{Topic: orders.ID(), Segment: segment, Owner: "owner"}, {Topic: "deleted", Segment: "s2", Owner: "owner"},
	}})
	others := slices.DeleteFunc(expect(wire.OwnershipOn).Servers, func(s wire.Server) bool { return s.Self })
	if got := others[0].Segments; !slices.Equal(got, []wire.OwnedSegment{{Topic: "orders", ID: segment}}) {
		t.Errorf("the owner has the segments %v, want only %s of orders", got, segment)
	}
	for want, s := range map[string]*cluster.ServerStatus{
		wire.OwnershipDisabled:    {Server: record.Server{Disabled: true}},
		wire.OwnershipUnreachable: {Server: record.Server{Address: "http://owner.test"}, Failing: true},
	} {
		if got := ownershipState(record.FormatOwnership, s); got != want {
			t.Errorf("got the state %s, want %s", got, want)
		}
	}
}
