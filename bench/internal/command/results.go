package command

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/bench/internal/jobs"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/systems/spillway"
	"github.com/spillway-mq/spillway/pkg/client"
)

const (
	resultsHeader = "| peer | subscription | jobs/s | plain jobs/s | ratio |"
	// resultsJobs is the backlog of one run at scale 1.
	resultsJobs = 25_000
)

// runResults compares jobs with and without results on each of Spillway's stores, and prints the medians of the pairs.
func (o *options) runResults(ctx context.Context) error {
	n := int(resultsJobs * o.scale)
	if n < 1 {
		return errors.New("--scale is too small for a single job")
	}
	return o.runFleetPeers(ctx, spillway.FleetPeers(), resultsHeader, func(ctx context.Context, name string, server *peer.FleetServer) error {
		c, err := client.New(server.URL, client.Options{})
		if err != nil {
			return err
		}
		defer c.Close()
		comparisons, err := jobs.Compare(ctx, c, n, o.pairs)
		for _, row := range comparisons {
			ratio := result.SpreadOf(row.Ratios)
			_, _ = fmt.Fprintf(o.stdout, "| %s | %s | %.0f | %.0f | %.2f (%.2f–%.2f) |\n",
				name, row.Name, result.SpreadOf(row.With).Median, result.SpreadOf(row.Without).Median, ratio.Median, ratio.Least, ratio.Most)
		}
		return err
	})
}
