package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/bench/internal/driver"
	"github.com/spillway-mq/spillway/bench/internal/page"
	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/tenants"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

const (
	// minShare is the share below which a cell of the grid is listed again as a miss.
	minShare   = 0.6
	gridHeader = "| System | Submits | Workers × handlers | Job | Spread | Tenants | Jobs a second | The limit allows | Without a limit | Share |\n" +
		"| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n"
)

// runGrid runs each cell of the grid with and without its limit, and prints a row for it. After a full run, it also writes the table.
func (o *options) runGrid(ctx context.Context) error {
	all := []string{tenants.Backlog, tenants.Steady}
	names, err := choose(o.workloads, all, func(name *string) string { return *name }, func(*string) bool { return false })
	if err != nil {
		return err
	}
	cells := slices.DeleteFunc(tenants.Grid(o.tenants.adjust), func(l tenants.Load) bool { return !slices.Contains(names, l.Name) })
	systems, err := o.tenants.systems(cmp.Or(o.peers, "spillway-typescript"), cells)
	if err != nil {
		return err
	}
	m, dir, err := o.prepareDrivers()
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	programs, err := tenants.BuildDrivers(ctx, sdkworker.Checkout(o.source), o.tools, dir, systems)
	if err != nil {
		return err
	}
	_, _ = fmt.Fprintf(o.stdout, "%d cells\n\n%s", len(cells), gridHeader)
	var rows, misses []string
	var failures error
	for _, cell := range cells {
		for _, s := range systems {
			row, share, err := o.runCell(ctx, programs, &s, cell)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			_, _ = fmt.Fprint(o.stdout, row)
			rows, failures = append(rows, row), errors.Join(failures, err)
			if share < minShare {
				misses = append(misses, row)
			}
		}
	}
	summary := fmt.Sprintf("\nCells below %g: %d of %d.\n", minShare, len(misses), len(rows))
	if misses != nil {
		summary += "\n" + gridHeader + strings.Join(misses, "")
	}
	_, _ = fmt.Fprint(o.stdout, summary)
	if failures != nil || o.peers != "" || o.workloads != "" || !o.tenants.arePublished() {
		return failures
	}
	text := (&page.Page{Machine: m}).MachineLine() + "\n" + gridHeader + strings.Join(rows, "") + summary
	return replaceSection(filepath.Join(o.source, tenantsPage), "grid", text)
}

// runCell returns a cell's row and its share. After a failure, the row has the reason, and the share is 0.
func (o *options) runCell(ctx context.Context, programs *driver.Programs, s *tenants.System, cell tenants.Load) (row string, share float64, err error) {
	submits := "a backlog of " + strconv.Itoa(cell.Jobs)
	if cell.Rate > 0 {
		submits = fmt.Sprintf("%.4g a second", cell.Rate)
	}
	row = fmt.Sprintf("| %s | %s | %d × %d | %s | %s | %d |", s.Name, submits, cell.Workers, cell.Handlers, cell.Work, cell.Spread, cell.Tenants)
	var unlimited tenants.Figures
	limited, err := o.runTenantLoad(ctx, programs, s, cell)
	if err == nil {
		unlimited, err = o.runTenantLoad(ctx, programs, s, cell.Unlimited())
	}
	if err != nil {
		return row + " | | | " + result.Line(result.Failed, err) + " |\n", 0, err
	}
	share = tenants.Share(limited, unlimited)
	return row + fmt.Sprintf(" %s | %s | %s | %.2f |\n", gridRate(limited.Rate), gridRate(limited.Ideal), gridRate(unlimited.Rate), share), share, nil
}

// gridRate keeps the decimals that the rates of long jobs need.
func gridRate(rate float64) string {
	if rate < 100 {
		return fmt.Sprintf("%.3g", rate)
	}
	return fmt.Sprintf("%.0f", rate)
}
