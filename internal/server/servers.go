package server

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/background/cluster"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// clusterView implements rest.Cluster.
type clusterView struct {
	member  *cluster.Member
	records meta.Store
	catalog *catalog.Service
	address string
}

func (v clusterView) ID() string {
	// Only a server that takes part in ownership has the secret. Without addresses, no server can become an owner.
	if v.member.Secret() == nil || v.address == "" {
		return ""
	}
	return v.member.ID()
}

func (v clusterView) SoleOwner(m *catalog.Map) string { return v.member.SoleOwner(m.ID()) }

func (v clusterView) List(ctx context.Context) (list wire.ServerList, _ error) {
	servers, err := v.member.List(ctx)
	if err != nil {
		return list, err
	}
	segments, err := v.ownedSegments(ctx, servers)
	if err != nil {
		return list, err
	}
	self := servers[slices.IndexFunc(servers, func(s cluster.ServerStatus) bool { return s.ID == v.member.ID() })]
	list.Ownership.State = ownershipState(&self)
	for _, s := range servers {
		entry := wire.Server{
			ID: s.ID, Version: s.Version, Address: s.Address, Load: float64(s.Load), Leader: s.Leader, Self: s.ID == self.ID,
			Ownership: wire.Ownership{State: ownershipState(&s)}, Segments: segments[s.ID],
		}
		if list.Ownership.State == wire.OwnershipNoAddress && entry.Ownership.State == wire.OwnershipOn {
			list.Ownership.State = wire.OwnershipOn // a server without an address still forwards to those that have one
		}
		list.Servers = append(list.Servers, entry)
	}
	return list, nil
}

// ownershipState returns the state of a server, as this one sees it.
func ownershipState(s *cluster.ServerStatus) string {
	switch {
	case s.Disabled:
		return wire.OwnershipDisabled
	case s.Address == "":
		return wire.OwnershipNoAddress
	case s.Failing, s.Slow:
		return wire.OwnershipUnreachable
	}
	return wire.OwnershipOn
}

// ownedSegments returns the open segments of the busy topics, by the ID of their server.
func (v clusterView) ownedSegments(ctx context.Context, servers []cluster.ServerStatus) (map[string][]wire.OwnedSegment, error) {
	names, err := v.topicNames(ctx, servers)
	if err != nil {
		return nil, err
	}
	owned := make(map[string][]wire.OwnedSegment)
	for _, topic := range slices.Sorted(maps.Keys(names)) {
		m, err := v.catalog.Open(ctx, names[topic])
		if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
			continue
		}
		if err != nil {
			return nil, err
		}
		for _, s := range servers {
			for _, seg := range m.Open {
				if s.Serves(seg) {
					owned[s.ID] = append(owned[s.ID], wire.OwnedSegment{Topic: names[topic], ID: seg.ID})
				}
			}
		}
	}
	return owned, nil
}

// topicNames returns the names of the existing topics that have owned segments. It scans the namespace until it has found
// them all, because a topic's own record may lack the name.
func (v clusterView) topicNames(ctx context.Context, servers []cluster.ServerStatus) (map[queue.TopicID]string, error) {
	wanted := make(map[queue.TopicID]bool)
	for _, s := range servers {
		for _, topic := range s.Topics {
			wanted[topic] = true
		}
	}
	names := make(map[queue.TopicID]string)
	if len(wanted) == 0 {
		return names, nil
	}
	for item, err := range meta.Items(ctx, v.records, meta.Range{PK: record.NamespacePK, IncludeDamaged: true}) {
		if err != nil {
			return nil, err
		}
		if name, ok := item.Record.(*record.Name); ok && wanted[name.Topic] {
			names[name.Topic] = name.Name
		}
		if len(names) == len(wanted) {
			break
		}
	}
	return names, nil
}
