package postgres

import (
	"context"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/bench/internal/peer"
)

// TxWorkloads lists the workloads that enqueue in the application's transactions, separated by commas.
const TxWorkloads = "tx-enqueue,tx-drain,tx-latency"

// TxPeer is like Peer, for a peer that runs TxWorkloads.
func TxPeer(p peer.Peer, start StartFunc) peer.Peer {
	p = Peer(p, start)
	p.Workloads = strings.Split(TxWorkloads, ",")
	return p
}

// TxQueue replaces the senders of a queue. Each has its own connection to the database at URL, and commits one transaction for
// each Send.
type TxQueue struct {
	peer.Queue
	URL     string
	Enqueue func(ctx context.Context, tx pgx.Tx, body []byte) error
}

// Sender implements peer.Queue.
func (q TxQueue) Sender(ctx context.Context, _ int) (peer.Sender, error) {
	conn, err := pgx.Connect(ctx, q.URL)
	if err != nil {
		return nil, err
	}
	return txSender{q, conn}, nil
}

type txSender struct {
	queue TxQueue
	conn  *pgx.Conn
}

func (s txSender) Close() { _ = s.conn.Close(context.Background()) }

func (s txSender) Send(ctx context.Context, bodies [][]byte, _ time.Duration) error {
	return pgx.BeginFunc(ctx, s.conn, func(tx pgx.Tx) error {
		for _, body := range bodies {
			if err := s.queue.Enqueue(ctx, tx, body); err != nil {
				return err
			}
		}
		return nil
	})
}
