package rest

import (
	"context"
	"net/http"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Cluster describes the servers that share this server's storage. Only List may block.
type Cluster interface {
	// ID returns this server's ID, or "" while ownership is off. Clients spread only over servers that have an ID,
	// because servers without ownership compete for the same records.
	ID() string
	// SoleOwner returns the ID of the server that owns a topic, or "".
	SoleOwner(m *catalog.Map) string
	// List returns the servers with the segments of all busy topics. The caller adds the messages of the states.
	List(ctx context.Context) (wire.ServerList, error)
}

func (s *server) listServers(c *requestContext) error {
	checkTopics, err := c.query.flag("check_topics")
	if err != nil {
		return err
	}
	var list wire.ServerList
	switch {
	case s.Cluster != nil:
		if list, err = s.Cluster.List(c.Context()); err != nil {
			return err
		}
	case s.IAM:
		list.Ownership.State = wire.OwnershipLambda
	default:
		list.Ownership.State = wire.OwnershipEmbedded
	}
	out := wire.ServerList{Ownership: explainOwnership(list.Ownership.State), Servers: []wire.Server{}}
	for _, member := range list.Servers {
		visible := []wire.OwnedSegment{}
		for _, segment := range member.Segments {
			if c.scope().Covers(segment.Topic) {
				visible = append(visible, segment)
			}
		}
		member.Segments = visible
		member.Ownership = explainOwnership(member.Ownership.State)
		out.Servers = append(out.Servers, member)
	}
	out.DeletionGate = string(s.Gate.Status(c.Context()).State)
	out.Setup = new(s.Setup)
	out.Setup.BaseURL = strings.TrimSuffix(s.absoluteURL(c.Request, "/"), "/")
	out.Setup.DefaultRetention, out.Setup.DefaultBacklogLimit = s.sys.Topics.HasDefaults()
	if checkTopics {
		check, err := s.sys.Topics.CheckSettings(c.Context(), c.scope())
		if err != nil {
			return err
		}
		out.TopicCheck = &check
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func explainOwnership(state string) wire.Ownership {
	o := wire.Ownership{State: state}
	switch state {
	case wire.OwnershipEmbedded:
		o.Message = "an embedded server is the only server of its data, so segments need no owner"
	case wire.OwnershipLambda:
		o.Message = "Lambda functions have no address, so they cannot own segments"
	case wire.OwnershipDisabled:
		o.Message = "the server was started with --ownership=false"
	case wire.OwnershipNoAddress:
		o.Message = "the server has no address for other servers, so it cannot own segments; set --advertise-url"
	case wire.OwnershipUnreachable:
		o.Message = "the responding server cannot reach this address or finds it too slow, so it forwards nothing there"
	}
	return o
}

// announceServer sets wire.HeaderServer while ownership is on.
func (s *server) announceServer(h http.Header) {
	if s.Cluster == nil {
		return
	}
	if id := s.Cluster.ID(); id != "" {
		h.Set(wire.HeaderServer, id)
	}
}

// announceOwner updates wire.HeaderOwner for an authorized request. The header is only a hint, so it costs no store request.
func (s *server) announceOwner(c *requestContext) {
	if s.Cluster == nil || c.topic == "" {
		return
	}
	m := s.sys.Catalog.LastKnown(c.topic)
	if m == nil {
		return
	}
	if owner := s.Cluster.SoleOwner(m); owner != "" {
		c.w.Header().Set(wire.HeaderOwner, owner)
	} else {
		c.w.Header().Del(wire.HeaderOwner)
	}
}
