package spillway

import (
	"context"
	"fmt"
	"os/exec"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/systems/postgres"
	"github.com/spillway-mq/spillway/pkg/client"
)

// OutboxPeer returns a server on embedded storage that drains an outbox.
func OutboxPeer() peer.Peer {
	return outboxPeer("outbox", "Spillway on embedded storage", func(dir, _ string) []string { return embedded(dir) })
}

// PostgresOutboxPeer returns a server that drains an outbox and keeps its own data in the same database.
func PostgresOutboxPeer() peer.Peer {
	return outboxPeer("outbox-postgres", "Spillway on the same database", func(_, url string) []string { return []string{"--postgres", url} })
}

func outboxPeer(name, title string, storage func(dir, url string) []string) peer.Peer {
	return postgres.TxPeer(peer.Peer{Name: name, Title: title}, func(ctx context.Context, o peer.StartOptions, url string) (peer.Server, error) {
		install := exec.CommandContext(ctx, o.Spillway, "outbox", "install", url) // #nosec G204 -- the program under test
		if out, err := install.CombinedOutput(); err != nil {
			return nil, fmt.Errorf("install the outbox: %w: %s", err, out)
		}
		s, err := start(ctx, o, 1, func(dir string) []string { return append(storage(dir, url), "--outbox", url) })
		if err != nil {
			return nil, err
		}
		return outboxServer{s, url}, nil
	})
}

type outboxServer struct {
	*server
	databaseURL string
}

func (s outboxServer) Queue(ctx context.Context, spec peer.Spec) (peer.Queue, error) {
	if _, err := s.clients[0].CreateTopic(ctx, spec.Name, client.TopicConfig{}); err != nil {
		return nil, err
	}
	if _, err := s.clients[0].CreateSubscription(ctx, spec.Name, groupName(0), client.SubscriptionConfig{}); err != nil {
		return nil, err
	}
	enqueue := func(ctx context.Context, tx pgx.Tx, body []byte) error {
		_, err := tx.Exec(ctx, "SELECT spillway.enqueue($1, $2::bytea)", spec.Name, body)
		return err
	}
	return postgres.TxQueue{Queue: &topicQueue{spec: spec, consumers: s.clients}, URL: s.databaseURL, Enqueue: enqueue}, nil
}
