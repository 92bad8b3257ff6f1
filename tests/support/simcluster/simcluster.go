// Package simcluster runs several servers inside a testing/synctest bubble. Each is the real engine with a real
// cluster.Member, and only the network between them is simulated.
//
// The network never fails, because the package is for measurements. tests/sim covers failures.
package simcluster

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/cluster"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Transit returns the assumed time that a request or response travels between two zones: 0.5 ms, at 1 Gbit/s.
func Transit(bytes int) time.Duration {
	return 500*time.Microsecond + time.Duration(bytes)*8*time.Nanosecond
}

// Options describe a cluster.
type Options struct {
	Servers        int
	NoOwnership    bool
	CommitInterval time.Duration
	// Deps returns the stores and settings of a server.
	Deps func(server int) system.Deps
	// OnTransfer, unless nil, is called when a server sends or receives the request or response of a call. It may sleep.
	OnTransfer func(server, bytes int)
	// CPU, unless nil, is the cluster.Deps.CPU of each server.
	CPU func(server int) float64
}

// Server is one server of a Cluster.
type Server struct {
	*system.System
	Member *cluster.Member
}

// Cluster is a set of running servers.
type Cluster struct {
	Servers []Server

	onTransfer func(server, bytes int)
	byAddress  map[string]int
	cancel     context.CancelFunc
	running    sync.WaitGroup

	mu    sync.Mutex // guards calls
	calls map[ownership.Method]int
}

// Start starts the servers on an empty store. Call Stop before the bubble ends.
func Start(t testing.TB, o Options) *Cluster {
	c := &Cluster{onTransfer: o.OnTransfer, byAddress: make(map[string]int), calls: make(map[ownership.Method]int)}
	if c.onTransfer == nil {
		c.onTransfer = func(int, int) {}
	}
	ctx, cancel := context.WithCancel(t.Context())
	c.cancel = cancel
	for i := range o.Servers {
		address := fmt.Sprintf("http://server-%d.invalid", i)
		c.byAddress[address] = i
		d := o.Deps(i)
		var cpu func() float64
		if o.CPU != nil {
			cpu = func() float64 { return o.CPU(i) }
		}
		member := cluster.New(cluster.Deps{
			Meta: d.Meta, IDs: queue.NewIDs(nil), Clock: time.Now, Logger: slog.New(slog.DiscardHandler), Transport: link{c, i},
			Address: address, CommitInterval: o.CommitInterval, Disabled: o.NoOwnership, CPU: cpu, Bucket: true,
		})
		d.Clock = time.Now
		d.Router = member
		d.Background = c.running.Go
		d.Profile = d.Profile.WithCommitInterval(o.CommitInterval)
		c.Servers = append(c.Servers, Server{system.New(d), member})
	}
	for _, s := range c.Servers {
		c.running.Go(func() { s.Member.Run(ctx) })
	}
	return c
}

// Stop ends all long polls, and waits for the servers' background work.
func (c *Cluster) Stop() {
	c.cancel()
	for _, s := range c.Servers {
		s.Hub.Close()
	}
	c.running.Wait()
}

// TakeCalls returns the number of calls between servers since the previous TakeCalls.
func (c *Cluster) TakeCalls() map[ownership.Method]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	calls := c.calls
	c.calls = make(map[ownership.Method]int)
	return calls
}

// link is the cluster.Transport of one server.
type link struct {
	*Cluster
	from int
}

func (l link) Send(ctx context.Context, to *record.Server, method ownership.Method, request []byte) ([]byte, error) {
	l.mu.Lock()
	l.calls[method]++
	l.mu.Unlock()
	target := l.byAddress[to.Address]
	l.transfer(l.from, target, len(request))
	recipient := l.Servers[target]
	response, err := recipient.Member.Handler(recipient.ServeCall)(ctx, method, request)
	l.transfer(target, l.from, len(response))
	return response, err
}

func (c *Cluster) transfer(from, to, bytes int) {
	c.onTransfer(from, bytes)
	time.Sleep(Transit(bytes))
	c.onTransfer(to, bytes)
}
