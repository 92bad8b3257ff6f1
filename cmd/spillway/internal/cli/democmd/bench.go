package democmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/show/bench"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/show/latency"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/cputime"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type benchFlags struct {
	size     units.Size
	duration units.Duration
	o        bench.Options
	dir      string
	noDisk   bool
}

// benchReport is the JSON output of `spillway bench`.
type benchReport struct {
	bench.Report
	// CPUSeconds is the CPU time of this process: the clients, plus the server if it runs in-process.
	CPUSeconds float64 `json:"cpu_seconds"`
	CPUs       int     `json:"cpus"`
	// Store is nil for an external server. Disk is nil if the disk was not measured.
	Store *storeReport `json:"store,omitempty"`
	Disk  *bench.Disk  `json:"disk,omitempty"`
}

// storeReport describes the store calls that the workload caused.
type storeReport struct {
	CallsPerMessage float64        `json:"calls_per_message"`
	OpsPerMessage   float64        `json:"operations_per_message"`
	USDPerMillion   float64        `json:"usd_per_million_messages"`
	Meter           meter.Snapshot `json:"meter"`
	Cost            meter.Cost     `json:"cost"`
}

// BenchCommand returns `spillway bench`.
func BenchCommand(env *app.Env, startServer servercmd.StartFunc) *cobra.Command {
	f := benchFlags{size: units.NewSize(1 << 10), duration: units.NewDuration(10 * time.Second)}
	c := &cobra.Command{
		Use:   "bench",
		Short: "Measure the throughput and latency of a server",
		Long: `Measure a server's throughput in messages and bytes per second, its latency and the CPU time used.

Without --endpoint, bench starts a server in this process on a temporary folder. It then also reports the
number of store operations, their price on AWS, and how the throughput compares with the speed of the disk.
Every produce request is durable when it is acknowledged.`,
		Example: `  spillway bench --size 1KiB --batch 100 --producers 8 --consumers 4
  spillway bench --batch 1 --producers 64 --consumers 0 --duration 5s
  spillway bench --endpoint http://127.0.0.1:8080 --messages 100000
  spillway bench disk --dir /var/lib/spillway`,
		RunE: func(c *cobra.Command, _ []string) error { return runBench(c.Context(), env, startServer, f) },
	}
	fs := c.Flags()
	fs.Var(&f.size, "size", "size of each message body")
	fs.Var(&f.duration, "duration", "maximum time to produce")
	fs.Int64Var(&f.o.Messages, "messages", 1<<40, "maximum number of messages to produce")
	fs.IntVar(&f.o.Batch, "batch", 100, "messages per produce request")
	fs.IntVar(&f.o.Producers, "producers", 8, "number of producers")
	fs.IntVar(&f.o.Consumers, "consumers", 2, "number of consumers; 0 = none")
	fs.IntVar(&f.o.Segments, "segments", 4, "number of segments of the topic")
	fs.IntVar(&f.o.ClaimSize, "claim", 2000, "maximum number of messages per claim")
	fs.BoolVar(&f.o.ByReference, "by-reference", false, "upload batch files and submit references")
	fs.StringVar(&f.dir, "dir", "", "`folder` for the data of the in-process server (default: the system's temporary folder)")
	fs.BoolVar(&f.noDisk, "no-disk", false, "do not measure the disk")
	fs.Lookup("messages").DefValue = "no limit"
	app.NotWith(c, "endpoint", "dir", "no-disk")
	c.AddCommand(benchDisk(env))
	return c
}

func (f *benchFlags) check() error {
	f.o.Size, f.o.Duration = int(f.size.Bytes), f.duration.D
	if f.o.Duration < time.Millisecond || f.o.Duration > 24*time.Hour {
		return exit.Usagef("--duration: must be 1ms to 24h")
	}
	if err := cmp.Or(
		app.CheckRange("--size", f.size.Bytes, 0, queue.MaxInlineMessageBytes), app.CheckRange("--batch", f.o.Batch, 1, queue.MaxBatchRecords),
		app.CheckRange("--producers", f.o.Producers, 1, 10_000), app.CheckRange("--consumers", f.o.Consumers, 0, 10_000),
		app.CheckRange("--segments", f.o.Segments, 1, queue.MaxSegments), app.CheckRange("--claim", f.o.ClaimSize, 1, queue.MaxClaimMessages),
		app.CheckRange("--messages", f.o.Messages, 1, 1<<40),
	); err != nil {
		return err
	}
	if requestBytes := int64(f.o.Batch) * (f.size.Bytes + 64); !f.o.ByReference && requestBytes > queue.MaxRequestBytes {
		return exit.Usagef("--batch times --size: a request of about %s is over the limit of %d bytes; use --by-reference",
			units.FormatBytes(float64(requestBytes)), queue.MaxRequestBytes)
	}
	return nil
}

func runBench(ctx context.Context, env *app.Env, startServer servercmd.StartFunc, f benchFlags) (err error) {
	if err := f.check(); err != nil {
		return err
	}
	cfg, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	report := benchReport{CPUs: runtime.GOMAXPROCS(0)}
	inProcessServer := env.Globals.Endpoint == ""
	var server *tempServer
	if inProcessServer {
		if server, err = startTempServer(ctx, env, startServer, f.dir); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, server.stop()) }()
		cfg.Endpoint, cfg.Auth = server.URL(), app.AuthNone
		if !f.noDisk {
			disk, err := bench.ProbeDisk(bench.DiskOptions{Dir: server.dir, SequentialBytes: 128 << 20, Each: 400 * time.Millisecond})
			if err != nil {
				return err
			}
			report.Disk = &disk
		}
	}
	options, err := cfg.ClientOptions(ctx, "spillway-bench/"+env.Version)
	if err != nil {
		return err
	}
	c, err := client.New(cfg.Endpoint, options)
	if err != nil {
		return err
	}
	defer c.Close()
	var before meter.Snapshot
	if inProcessServer {
		before = server.Meter()
	}
	cpu := cputime.Used()
	if report.Report, err = bench.Run(ctx, c, f.o); err != nil {
		return err
	}
	if report.Batch < f.o.Batch {
		env.Notify("requests of %d messages were refused as too large, so the run used batches of %d", f.o.Batch, report.Batch)
	}
	report.CPUSeconds = (cputime.Used() - cpu).Seconds()
	if inProcessServer {
		report.Store = storeReportOf(server.Meter().Sub(before), report.Produced)
	}
	return cfg.PrintResult(env.Stdout, report, report.text)
}

func storeReportOf(used meter.Snapshot, messages uint64) *storeReport {
	n := float64(max(messages, 1))
	total, cost := used.Total(), used.Cost(meter.USEast1())
	return &storeReport{
		CallsPerMessage: float64(total.Calls) / n, OpsPerMessage: float64(total.Ops) / n,
		USDPerMillion: cost.Total / n * 1e6, Meter: used, Cost: cost,
	}
}

func (r *benchReport) text() string {
	way := ""
	if r.ByReference {
		way = ", by reference"
	}
	out := render.NewTable()
	out.Add("workload", fmt.Sprintf("%d producers, %d messages of %s per request%s; %d consumers; %d segments; %d processors",
		r.Producers, r.Batch, units.FormatBytes(float64(r.Size)), way, r.Consumers, r.Segments, r.CPUs))
	out.Add("produced", fmt.Sprintf("%s messages/s, %s/s, %s requests/s (%s messages in %.1f s, each durable)",
		units.FormatCount(r.ProduceRate), units.FormatBytes(r.ProduceBytes), units.FormatCount(r.CallRate), units.Group(r.Produced), r.ProduceSeconds))
	if r.Consumers > 0 {
		out.Add("consumed", fmt.Sprintf("%s messages/s (%s messages in %.1f s)",
			units.FormatCount(r.ConsumeRate), units.Group(r.Consumed), r.ConsumeSeconds))
		out.Add("in and out", units.FormatCount(r.TogetherRate)+" messages/s")
	}
	out.Add("produce latency", latencyText(r.ProduceLatency))
	if r.Consumers > 0 {
		out.Add("end to end", latencyText(r.EndToEndLatency))
	}
	out.Add("processor time", fmt.Sprintf("%.1f s, %.1f µs per message, in this process",
		r.CPUSeconds, r.CPUSeconds*1e6/float64(max(r.Produced, 1))))
	if r.Missing > 0 {
		out.Add("MISSING", units.Group(r.Missing)+" messages were acknowledged and not consumed in time")
	}
	if s := r.Store; s != nil {
		out.Add("store calls", fmt.Sprintf("%.4f per message (%.4f operations)", s.CallsPerMessage, s.OpsPerMessage))
		out.Add("price on AWS", fmt.Sprintf("%.4f US$ for a million messages", s.USDPerMillion))
	}
	text := out.String()
	if r.Disk != nil {
		text += fmt.Sprintf("\n%sthe queue wrote bodies at %.0f %% of the sequential rate, and made %.1f durable requests for each durable 1 KiB append that one writer could have made\n",
			diskText(*r.Disk), 100*r.ProduceBytes/r.Disk.Sequential, r.CallRate/r.Disk.Appends[0].PerSecond)
	}
	if r.Store != nil {
		text += "\n" + r.Store.Meter.String()
	}
	return text
}

func latencyText(s latency.Summary) string {
	ms := func(v float64) string { return strings.TrimSpace(fmt.Sprintf("%.2f ms", v*1e3)) }
	return fmt.Sprintf("p50 %s, p99 %s, max %s", ms(s.P50), ms(s.P99), ms(s.Max))
}

func benchDisk(env *app.Env) *cobra.Command {
	dir := "."
	size, each := units.NewSize(512<<20), units.NewDuration(2*time.Second)
	c := env.WithArgs(&cobra.Command{
		Use:   "disk",
		Short: "Measure the speed of a disk",
		Long: `Measure the speed of the disk that holds a folder: large sequential writes with one sync at the end, and
appends of 1 KiB, 64 KiB and 1 MiB with a sync after each. A durable queue cannot be faster than its
disk, except by sharing one sync among several messages.`,
		RunE: func(*cobra.Command, []string) error {
			cfg, err := app.Configure(env.Globals, env.LookupEnv)
			if err != nil {
				return err
			}
			const maxBytes = 1 << 40
			if size.Bytes < 1<<20 || size.Bytes > maxBytes || each.D <= 0 || each.D > time.Hour {
				return exit.Usagef("--size must be 1MiB to 1TiB, --each above 0 and at most 1h")
			}
			disk, err := bench.ProbeDisk(bench.DiskOptions{Dir: dir, SequentialBytes: size.Bytes, Each: each.D})
			if err != nil {
				return err
			}
			return cfg.PrintResult(env.Stdout, disk, func() string { return diskText(disk) })
		},
	})
	fs := c.Flags()
	fs.StringVar(&dir, "dir", dir, "`folder` to write in")
	fs.Var(&size, "size", "amount to write sequentially")
	fs.Var(&each, "each", "how long to measure each append size")
	return c
}

func diskText(d bench.Disk) string {
	out := render.NewTable()
	out.Add("sequential write", units.FormatBytes(d.Sequential)+"/s")
	for _, r := range d.Appends {
		out.Add("append+fdatasync "+units.FormatBytes(float64(r.Size)), fmt.Sprintf("%s/s, %s/s, %.2f ms each",
			units.FormatCount(r.PerSecond), units.FormatBytes(r.Bytes), r.Mean*1e3))
	}
	return out.String()
}
