package command

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/machine"
	"github.com/spillway-mq/spillway/bench/internal/page"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/transfers"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

type transferOptions struct {
	sdks          string
	mebibytes     int64
	breakInterval time.Duration
	rate          float64
}

func addTransferFlags(flags *flag.FlagSet, o *transferOptions) {
	flags.StringVar(&o.sdks, "sdks", "", "transfers: `names` of clients, with commas: "+strings.Join(sdkworker.Names(), ", "))
	flags.Int64Var(&o.mebibytes, "size", 0, "transfers: the size of the body in `MiB` (default: 5120 with breaks, 1024 for speed)")
	flags.DurationVar(&o.breakInterval, "break-interval", 20*time.Second, "transfers: the time between two breaks of the link")
	flags.Float64Var(&o.rate, "connection-rate", 20, "transfers: the limit of each connection in the case speed, in `MB/s`")
}

// runTransfers measures uploads and downloads of a large body, and prints the tables.
func (o *options) runTransfers(ctx context.Context) (err error) {
	for _, path := range []*string{&o.spillway, &o.servers, &o.out, &o.source} {
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
	}
	t := transfers.Options{
		Start: peer.StartOptions{Spillway: o.spillway, Servers: o.servers}, Checkout: sdkworker.Checkout(o.source),
		Cases: listOr(o.cases, transfers.Breaks, transfers.Speed), SDKs: listOr(o.transfers.sdks, sdkworker.Names()...),
		BreaksBytes: 5 << 30, SpeedBytes: 1 << 30, BreakInterval: o.transfers.breakInterval, ConnectionRate: o.transfers.rate * 1e6,
		Rounds: o.pairs, Log: o.stderr,
	}
	if o.transfers.mebibytes != 0 {
		t.BreaksBytes = o.transfers.mebibytes << 20
		t.SpeedBytes = t.BreaksBytes
	}
	if err := t.Validate(); err != nil {
		return err
	}
	if err := os.MkdirAll(o.out, 0o750); err != nil {
		return err
	}
	m, err := machine.Describe(o.out, o.commit, time.Now())
	if err != nil {
		return err
	}
	if t.Start.Dir, err = os.MkdirTemp(o.out, "run-"); err != nil {
		return err
	}
	if err := transfers.Run(ctx, t, o.stdout); err != nil {
		return fmt.Errorf("%w\nthe logs are in %s", err, t.Start.Dir)
	}
	if _, err := fmt.Fprint(o.stdout, (&page.Page{Machine: m}).MachineLine()); err != nil {
		return err
	}
	return os.RemoveAll(t.Start.Dir)
}

// listOr splits a comma-separated list. An empty list selects all.
func listOr(list string, all ...string) []string {
	if list == "" {
		return all
	}
	return strings.Split(list, ",")
}
