package server

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/cluster"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// clusterView implements rest.Cluster.
type clusterView struct {
	postgres bool
	member   *cluster.Member
	records  meta.Store
	address  string
}

func (v clusterView) ID() string {
	// Only a server that takes part in ownership has the secret. Without addresses, no server can become an owner.
	if v.member.Secret() == nil || v.address == "" {
		return ""
	}
	return v.member.ID()
}

func (v clusterView) SoleOwner(m *topics.Map) string { return v.member.SoleOwner(m) }

func (v clusterView) List(ctx context.Context) (list wire.ServerList, _ error) {
	level, err := record.ReadFormatLevel(ctx, v.records)
	if err != nil {
		return list, err
	}
	servers, err := v.member.List(ctx)
	if err != nil {
		return list, err
	}
	names, err := v.topicNames(ctx, servers)
	if err != nil {
		return list, err
	}
	self := servers[slices.IndexFunc(servers, func(s cluster.ServerStatus) bool { return s.ID == v.member.ID() })]
	list.FormatLevel = rest.DescribeFormatLevel(level, v.postgres)
	list.Ownership.State = ownershipState(level, self.Server, self.Server)
	for _, s := range servers {
		version, _ := s.Program()
		entry := wire.Server{
			ID: s.ID, Version: version, Address: s.Address, Load: float64(s.Load), Leader: s.Leader, Self: s.ID == self.ID,
			Ownership: wire.Ownership{State: ownershipState(level, self.Server, s.Server)},
		}
		for _, a := range s.Segments {
			if name, exists := names[a.Topic]; exists {
				entry.Segments = append(entry.Segments, wire.OwnedSegment{Topic: name, ID: a.Segment})
			}
		}
		if list.Ownership.State == wire.OwnershipNoAddress && entry.Ownership.State == wire.OwnershipOn {
			list.Ownership.State = wire.OwnershipOn // a server without an address still forwards to those that have one
		}
		list.Servers = append(list.Servers, entry)
	}
	return list, nil
}

// ownershipState returns the state of a server, as self sees it.
func ownershipState(level record.FormatLevel, self, s *record.Server) string {
	switch {
	case s.Disabled:
		return wire.OwnershipDisabled
	case level < record.FormatOwnership:
		return wire.OwnershipFormatLevel
	case s.Address == "":
		return wire.OwnershipNoAddress
	case slices.Contains(self.Unreachable, s.ID):
		return wire.OwnershipUnreachable
	}
	return wire.OwnershipOn
}

// topicNames returns the names of the existing topics that have owned segments. It scans the namespace until it has found
// them all, because a topic's own record may lack the name.
func (v clusterView) topicNames(ctx context.Context, servers []cluster.ServerStatus) (map[queue.TopicID]string, error) {
	wanted := make(map[queue.TopicID]bool)
	for _, s := range servers {
		for _, a := range s.Segments {
			wanted[a.Topic] = true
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
