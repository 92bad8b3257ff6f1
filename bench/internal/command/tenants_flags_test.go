package command

import (
	"io"
	"strings"
	"testing"
)

func TestTenantFlagsAreCheckedBeforeARun(t *testing.T) {
	for args, want := range map[string]string{
		"tenants --workers 0":                  "above 0",
		"tenants --limit -1":                   "negative",
		"tenants --jobs 0":                     "no jobs",
		"tenants --work 5":                     "invalid value",
		"tenants --store s3":                   "postgres or folder",
		"tenants --peers pg-boss --ordered":    "no ordered mode",
		"tenants --peers dbos --partitions 3":  "must divide",
		"tenants --workloads walk":             "choose from drain",
		"tenants-grid --spread random":         "--spread",
		"tenants-grid --workloads drain,flood": "choose from backlog",
	} {
		if err := Run(t.Context(), strings.Fields(args), io.Discard, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", args, err, want)
		}
	}
}
