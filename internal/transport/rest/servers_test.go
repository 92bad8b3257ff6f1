package rest_test

import (
	"context"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// twoServers is the server "a" of a deployment in which "b" owns all topics but shop.quiet.
type twoServers struct{}

func (twoServers) ID() string { return "a" }

func (twoServers) SoleOwner(m *catalog.Map) string {
	if m.Name == "shop.quiet" {
		return ""
	}
	return "b"
}

func (twoServers) List(context.Context) (wire.ServerList, error) {
	on := wire.Ownership{State: wire.OwnershipOn}
	owned := []wire.OwnedSegment{{Topic: "bank.orders", ID: "1"}, {Topic: "shop.orders", ID: "2"}}
	return wire.ServerList{Ownership: on, Servers: []wire.Server{
		{ID: "a", Ownership: on},
		{ID: "b", Ownership: wire.Ownership{State: wire.OwnershipUnreachable}, Segments: owned},
	}}, nil
}

func TestServersSaysWhyOwnershipIsOff(t *testing.T) {
	for state, iam := range map[string]bool{wire.OwnershipEmbedded: false, wire.OwnershipLambda: true} {
		got := get[wire.ServerList](t, newSystem(t, func(d *rest.Deps) { d.IAM = iam }), "/v1/servers")
		if got.Ownership.State != state || got.Ownership.Message == "" {
			t.Errorf("got %+v, want the state %s with a message", got.Ownership, state)
		}
	}
}

func TestServersAndOwnersRespectPrefixes(t *testing.T) {
	a := newSystem(t, func(d *rest.Deps) {
		d.Cluster = twoServers{}
		d.Tokens = []rest.Token{{Name: "shop", Secret: "s3cret", Rights: []rest.Right{rest.RightRead}, Prefixes: []string{"shop."}}}
	})
	token := []string{"Authorization", "Bearer s3cret"}
	var list wire.ServerList
	a.ok(t, &list, "GET", "/v1/servers", "", token...)
	wantEqual(t, "segments", list.Servers[1].Segments, []wire.OwnedSegment{{Topic: "shop.orders", ID: "2"}})

	for topic, owner := range map[string]string{"shop.orders": "b", "shop.quiet": "", "bank.orders": ""} {
		a.CreateTopic(topic, topics.Config{})
		if _, err := a.Catalog.Open(t.Context(), topic); err != nil {
			t.Fatal(err)
		}
		response := a.do(t, "GET", "/v1/topics/"+topic, "", token...)
		wantEqual(t, "server", response.Header.Get(wire.HeaderServer), "a")
		wantEqual(t, "owner of "+topic, response.Header.Get(wire.HeaderOwner), owner)
	}
}
