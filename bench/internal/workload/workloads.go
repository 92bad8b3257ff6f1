// Package workload runs one workload against one peer and measures it. It knows nothing about specific peers.
//
// There are three kinds of workload. A flow sends and receives concurrently at full speed (closed loop). A trickle
// sends at a fixed rate (open loop). A backlog is filled first and then drained. A short warm-up applies the same load
// before measurement starts.
//
// The ledger validates every run: each acknowledged message must reach each group intact. Sending stops at the message
// count or the time limit, whichever comes first, which bounds the run of a slow peer. Open-loop latency is measured
// from when a message was due, so a peer cannot hide a stall by slowing the load (coordinated omission).
package workload

import "time"

// SDK names the workload of the clients in Python and TypeScript, which take only its Time from here.
const SDK = "sdk"

// Workload describes a load. Its counts and times apply at scale 1.
type Workload struct {
	Name, Title string
	kind        kind

	// Senders, and Receivers for each of the Groups, run concurrently. Each Send has Batch messages of Size bytes.
	Senders, Receivers, Groups, Batch, Size int
	// Messages and Time bound the sending.
	Messages int64
	Time     time.Duration
	// Rate is the send rate of a trickle, in messages per second.
	Rate int
	// Delay of each message.
	Delay time.Duration
	// Reference sends bodies through the peer's large-object store.
	Reference bool
	// Extra workloads run only when requested by name.
	Extra bool
	// OwnTable keeps the workload out of the tables of the main series.
	OwnTable bool
}

type kind int

const (
	flow kind = iota
	trickle
	backlog
)

// Trickle reports whether the workload measures latency rather than throughput.
func (w *Workload) Trickle() bool { return w.kind == trickle || w.Delay > 0 }

// Backlog reports whether the queue is filled first and drained afterwards.
func (w *Workload) Backlog() bool { return w.kind == backlog }

// All returns all workloads.
func All() []Workload {
	const kb, unbounded = 1000, 1 << 22
	return []Workload{
		{Name: "batch", Title: "1 KB, 100 a send, 8 senders", Senders: 8, Receivers: 4, Groups: 1, Batch: 100, Size: kb, Messages: unbounded, Time: 2500 * time.Millisecond},
		{Name: "single", Title: "1 KB, one a send, 64 senders", Senders: 64, Receivers: 4, Groups: 1, Batch: 1, Size: kb, Messages: unbounded, Time: 2500 * time.Millisecond},
		{Name: "large", Title: "100 KB, 10 a send, 4 senders", Senders: 4, Receivers: 4, Groups: 1, Batch: 10, Size: 100 * kb, Messages: unbounded, Time: 2500 * time.Millisecond},
		{
			Name: "reference", Title: "10 MB by reference, 2 senders", Senders: 2, Receivers: 2, Groups: 1, Batch: 1, Size: 10 * kb * kb,
			Messages: unbounded, Time: 2500 * time.Millisecond, Reference: true,
		},
		{Name: "fanout", Title: "1 KB, 100 a send, to 4 groups", Senders: 4, Receivers: 2, Groups: 4, Batch: 100, Size: kb, Messages: unbounded, Time: 2500 * time.Millisecond},
		{
			Name: "delayed", Title: "100,000 of 1 KB delayed by 5 s", Senders: 8, Receivers: 4, Groups: 1, Batch: 100, Size: kb,
			Messages: 100_000, Time: 6 * time.Second, Delay: 5 * time.Second,
		},
		{Name: "latency", Title: "1 KB, 500 a second, end to end", kind: trickle, Senders: 64, Receivers: 4, Groups: 1, Batch: 1, Size: kb, Time: 5 * time.Second, Rate: 500},
		{
			Name: "backlog", Title: "backlog of up to 1 million of 1 KB", kind: backlog, Senders: 8, Receivers: 4, Groups: 1, Batch: 100, Size: kb,
			Messages: 1_000_000, Time: 8 * time.Second,
		},
		{
			Name: "backlog-10m", Title: "backlog of 10 million of 1 KB", kind: backlog, Senders: 8, Receivers: 4, Groups: 1, Batch: 100, Size: kb,
			Messages: 10_000_000, Time: 20 * time.Minute, Extra: true,
		},
		{
			Name: "fanout-10", Title: "1 KB, 100 a send, to 10 groups", Senders: 4, Receivers: 2, Groups: 10, Batch: 100, Size: kb,
			Messages: 10_000, Time: 2500 * time.Millisecond, Extra: true, OwnTable: true,
		},
		{
			Name: "quiet", Title: "1 KB, 50 a second, end to end", kind: trickle, Senders: 8, Receivers: 2, Groups: 1, Batch: 1, Size: kb,
			Time: 4 * time.Second, Rate: 50, Extra: true, OwnTable: true,
		},
		{
			Name: "quiet-10", Title: "1 KB, 50 a second, to 10 groups", kind: trickle, Senders: 8, Receivers: 2, Groups: 10, Batch: 1, Size: kb,
			Time: 4 * time.Second, Rate: 50, Extra: true, OwnTable: true,
		},
		{
			Name: "tx-enqueue", Title: "1 writer, no consumer", kind: backlog, Senders: 1, Receivers: 4, Groups: 1, Batch: 1, Size: kb,
			Messages: unbounded, Time: 3 * time.Second, Extra: true, OwnTable: true,
		},
		{
			Name: "tx-drain", Title: "8 writers at full speed", Senders: 8, Receivers: 4, Groups: 1, Batch: 1, Size: kb,
			Messages: unbounded, Time: 6 * time.Second, Extra: true, OwnTable: true,
		},
		{
			Name: "tx-latency", Title: "100 transactions a second", kind: trickle, Senders: 8, Receivers: 4, Groups: 1, Batch: 1, Size: kb,
			Time: 4 * time.Second, Rate: 100, Extra: true, OwnTable: true,
		},
		{
			Name: SDK, Title: "1 KB, sent and then drained by one client", kind: backlog, Senders: 1, Receivers: 1, Groups: 1, Batch: 1000, Size: kb,
			Messages: unbounded, Time: 1500 * time.Millisecond, Extra: true, OwnTable: true,
		},
	}
}

// scaled returns the workload adjusted to scale.
func (w Workload) scaled(scale float64) Workload {
	w.Messages = max(int64(float64(w.Messages)*scale), int64(w.Batch))
	w.Time = max(time.Duration(float64(w.Time)*scale), 200*time.Millisecond)
	return w
}
