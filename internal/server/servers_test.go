package server

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/jobs/cluster"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestClusterView(t *testing.T) {
	stores := teststore.New(t, teststore.Options{})
	v := clusterView{member: cluster.New(cluster.Deps{Meta: stores.Meta, IDs: stores.IDs, Clock: time.Now, Version: "v1"}), records: stores.Meta}
	expect := func(state string) wire.ServerList {
		t.Helper()
		list, err := v.List(t.Context())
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

	owner := &record.Server{ID: "owner", Address: "http://owner.test"}
	for _, r := range []meta.Record{
		owner,
		&record.Name{Name: "orders", Topic: "t1"},
		&record.Assignments{Segments: []record.Assignment{{Topic: "t1", Segment: "s1", Owner: "owner"}, {Topic: "deleted", Segment: "s2", Owner: "owner"}}},
	} {
		if err := meta.Commit(t.Context(), stores.Meta, meta.Put{Record: r, Version: meta.NewVersion(stores.IDs)}); err != nil {
			t.Fatal(err)
		}
	}
	others := slices.DeleteFunc(expect(wire.OwnershipOn).Servers, func(s wire.Server) bool { return s.Self })
	if got := others[0].Segments; !slices.Equal(got, []wire.OwnedSegment{{Topic: "orders", ID: "s1"}}) {
		t.Errorf("the owner has the segments %v, want only s1 of orders", got)
	}
	self := &record.Server{Disabled: true, Unreachable: []string{owner.ID}}
	for want, s := range map[string]*record.Server{wire.OwnershipDisabled: self, wire.OwnershipUnreachable: owner} {
		if got := ownershipState(record.FormatOwnership, self, s); got != want {
			t.Errorf("got the state %s, want %s", got, want)
		}
	}
}
