package page

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/tenants"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

// TenantsResults returns a description of the machine and of the systems, and their figures and ratios with ranges.
func (p *Page) TenantsResults(systems []tenants.System) string {
	described := [][]string{{"System", "Version", "Settings"}}
	for _, s := range systems {
		at := slices.IndexFunc(p.Rows, func(r result.Row) bool { return r.Peer == s.Name })
		if at >= 0 && s.Settings != "" {
			described = append(described, []string{s.Title(), p.Rows[at].Version, s.Settings})
		}
	}
	return p.MachineLine() + "\n" + doctable.Render(described) + "\n" + p.TenantsTables(systems)
}

// TenantsTables returns the systems' figures, CPU times and ratios.
func (p *Page) TenantsTables(systems []tenants.System) string {
	fraction := func(v float64) string { return fmt.Sprintf("%.2f", v) }
	perThousand := func(perMillion float64) string { return fraction(perMillion / 1000) }
	rate := func(r *result.Row) string { return spread(r.Out, whole) }
	serverCPU := func(r *result.Row) string { return spread(r.ServerCPU, perThousand) }
	workerCPU := func(r *result.Row) string { return spread(r.ClientCPU, perThousand) }
	rateRatio := func(r *result.Row) string { return spread(r.RatioOut, fraction) }
	compared := slices.DeleteFunc(slices.Clone(systems), func(s tenants.System) bool {
		return !slices.ContainsFunc(systems, func(base tenants.System) bool { return base.Name == s.Base })
	})
	tables := []string{
		p.tenantsTable("System", systems, []column{
			{"Drain: jobs a second", tenants.Drain, rate},
			{"Short drain: jobs a second", tenants.DrainShort, rate},
			{"Busy: share of the ideal", tenants.Busy, func(r *result.Row) string { return spread(r.Share, fraction) }},
			{"Flood: p50", tenants.Flood, func(r *result.Row) string { return spread(r.EndP50, duration) }},
			{"Flood: p99", tenants.Flood, func(r *result.Row) string { return spread(r.EndP99, duration) }},
		}),
		p.tenantsTable("CPU seconds for 1,000 jobs", systems, []column{
			{"Drain: server and database", tenants.Drain, serverCPU},
			{"Drain: worker", tenants.Drain, workerCPU},
			{"Short drain: server and database", tenants.DrainShort, serverCPU},
			{"Short drain: worker", tenants.DrainShort, workerCPU},
		}),
		p.tenantsTable("Spillway's figure in the same language divided by that of", compared, []column{
			{"Drain", tenants.Drain, rateRatio},
			{"Short drain", tenants.DrainShort, rateRatio},
			{"Busy", tenants.Busy, rateRatio},
			{"Flood: p99", tenants.Flood, func(r *result.Row) string { return spread(r.RatioEnd, fraction) }},
		}),
	}
	return strings.Join(slices.DeleteFunc(tables, func(table string) bool { return table == "" }), "\n")
}

// tenantsTable leaves out the columns without results, and returns "" if nothing remains.
func (p *Page) tenantsTable(title string, systems []tenants.System, columns []column) string {
	columns = slices.DeleteFunc(columns, func(c column) bool {
		return !slices.ContainsFunc(p.Rows, func(r result.Row) bool { return r.Workload == c.workload })
	})
	if len(columns) == 0 || len(systems) == 0 {
		return ""
	}
	rows := [][]string{{title}}
	for _, c := range columns {
		rows[0] = append(rows[0], c.title)
	}
	for _, s := range systems {
		cells := []string{s.Title()}
		for _, c := range columns {
			text := result.Failed
			if r := p.row(c.workload, s.Name); r != nil && r.Runs > 0 {
				text = c.figure(r)
			}
			cells = append(cells, text)
		}
		rows = append(rows, cells)
	}
	return doctable.Render(rows)
}
