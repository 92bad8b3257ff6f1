package command

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/bench/internal/machine"
	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/tenants"
)

func TestTenantsPageFromMedians(t *testing.T) {
	var runs []result.Run
	for name, rate := range map[string]float64{"spillway-typescript": 300, "pg-boss": 100} {
		r := tenants.Figures{Started: 1, Rate: rate, Ideal: 400}.Result()
		r.Workload, r.Peer, r.Scale = tenants.Busy, name, 1
		runs = append(runs, r)
	}
	source := t.TempDir()
	if err := os.CopyFS(filepath.Join(source, resultsDir), os.DirFS(filepath.Join(repository, resultsDir))); err != nil {
		t.Fatal(err)
	}
	if err := result.SaveRows(filepath.Join(source, tenantsMedians), tenants.Medians(tenants.Systems(), runs, 1)); err != nil {
		t.Fatal(err)
	}
	if err := writeJSON(filepath.Join(source, tenantsMachine), machine.Machine{}); err != nil {
		t.Fatal(err)
	}
	if err := Run(t.Context(), []string{"tenants", "--kept", "--source", source}, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(source, tenantsPage))
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []string{"| Spillway, TypeScript | 0.75 |", "| pg-boss | 0.25 |", "| pg-boss | 3.00 |", "| DBOS | failed |"} {
		if !strings.Contains(string(text), row) {
			t.Errorf("the page lacks the row %s:\n%s", row, text)
		}
	}
}
