package doctorcmd

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	// serverProbeTimeout bounds each probe, including the client's retries when a server is unavailable.
	serverProbeTimeout = 5 * time.Second
	clockOffsetMetric  = "spillway_postgres_clock_offset_seconds"
)

// probeServers probes each endpoint by itself, because a client with several would use only one of them.
func probeServers(ctx context.Context, env *app.Env, c app.Config) (servers []doctor.Server) {
	c.Timeout = min(c.Timeout, serverProbeTimeout)
	for endpoint := range strings.SplitSeq(c.Endpoint, ",") {
		c.Endpoint = endpoint
		servers = append(servers, doctor.Server{
			Endpoint: endpoint, Error: probeDatabase(ctx, env, c),
			Deployment: doctor.FactOf(c.DeploymentID(ctx)), ClockOffset: doctor.FactOf(clockOffset(ctx, &c)),
		})
	}
	return servers
}

// probeDatabase asks the server for a topic that does not exist. A server that reports it missing has read its database.
func probeDatabase(ctx context.Context, env *app.Env, c app.Config) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	api, err := c.NewClient(ctx, env.Version)
	if err != nil {
		return err
	}
	defer api.Close()
	if _, err := api.GetTopic(ctx, doctor.ProbeTopic); !errors.Is(err, client.ErrTopicNotFound) {
		return err
	}
	return nil
}

// acceptsCaller reports whether a server whose probe returned err is worth further requests. A token that may not read the
// probe's topic can still have other rights.
func acceptsCaller(err error) bool { return err == nil || errors.Is(err, client.ErrForbidden) }

// clockOffset reads the server's own comparison with the database. The Date header would not do, because proxies replace it.
func clockOffset(ctx context.Context, c *app.Config) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	resp, err := c.Send(ctx, http.MethodGet, "/metrics")
	if err != nil {
		return 0, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("/metrics responded with status %d", resp.StatusCode)
	}
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		if value, ok := strings.CutPrefix(lines.Text(), clockOffsetMetric+" "); ok {
			seconds, err := strconv.ParseFloat(value, 64)
			return time.Duration(seconds * float64(time.Second)), err
		}
	}
	if err := lines.Err(); err != nil {
		return 0, err
	}
	return 0, errors.New("the server does not export " + clockOffsetMetric)
}

// problemFindings returns a finding for each problem that one server reports about itself. It returns the problem of the
// deletion gate separately, because all servers share that.
func problemFindings(ctx context.Context, env *app.Env, c app.Config, endpoint string) (findings []doctor.Finding, gate *wire.Problem) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	c.Endpoint = endpoint
	var overview *wire.Overview
	api, err := c.NewClient(ctx, env.Version)
	if err == nil {
		defer api.Close()
		overview, err = api.Overview(ctx, client.OverviewOptions{Limit: 1})
	}
	if err != nil {
		return []doctor.Finding{{
			Check: "server.problems", Subject: endpoint, Status: doctor.Unknown,
			Message: "not checked: " + doctor.OneLine(err), Fix: "use a token with the right monitor",
		}}, nil
	}
	for _, p := range overview.Problems {
		if p.Code == wire.ProblemGateClosed || p.Code == wire.ProblemGateWaiting {
			gate = &p
			continue
		}
		area, _, _ := strings.Cut(p.Code, "_")
		findings = append(findings, doctor.Finding{
			Check: "server." + area, Subject: endpoint, Status: doctor.StatusOf(&p), Message: strings.TrimSpace(p.Cause + " " + p.Detail),
			Fix: cmp.Or(p.Command, p.Action),
		})
	}
	return findings, gate
}
