package doctorcmd

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// namesServer reports whether the endpoint is a server, as opposed to a stack on AWS, which may have a custom domain.
func namesServer(ctx context.Context, c app.Config) bool {
	u, err := url.Parse(c.FirstEndpoint())
	if _, onAWS := sigv4.Region(c.FirstEndpoint()); err != nil || onAWS || c.Auth == app.AuthIAM {
		return false
	}
	if ip, _ := netip.ParseAddr(u.Hostname()); u.Scheme == "http" || server.IsLoopback(u.Hostname()) || ip.IsPrivate() {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, min(c.Timeout, serverProbeTimeout))
	defer cancel()
	resp, err := c.Send(ctx, http.MethodGet, "/metrics") // a stack has none
	if err != nil {
		return false
	}
	_ = resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// doctorServers checks what servers can tell about themselves, without access to their storage.
func doctorServers(ctx context.Context, env *app.Env, c app.Config) error {
	d := diagnosis{Endpoint: c.Endpoint}
	probe, list := c, checklist{env: env, config: c}
	probe.Timeout = min(c.Timeout, serverProbeTimeout)
	for endpoint := range strings.SplitSeq(c.Endpoint, ",") {
		probe.Endpoint = endpoint
		f := doctor.Finding{Check: "server", Subject: endpoint, Status: doctor.OK, Message: endpoint + " responds, and reads its storage"}
		err := probeDatabase(ctx, env, probe)
		if err != nil {
			// A rejected token fails the check too, because a pipeline would otherwise pass without having checked anything.
			f.Status, f.Message, f.Fix = doctor.Fail, doctor.OneLine(err), doctor.ServerFix(err)
		}
		d.Findings = append(d.Findings, f)
		if acceptsCaller(err) {
			d.Findings = append(d.Findings, list.serverFindings(ctx, endpoint)...)
		}
	}
	d.Findings = append(d.Findings, list.gateFindings()...)
	d.Findings = append(d.Findings, list.sharedFindings()...)
	env.Notify("the storage is not checked: add --postgres URL or --stack NAME, or run spillway fsck; " +
		"for late or failing messages, run spillway status")
	return printDiagnosis(env, c, d)
}
