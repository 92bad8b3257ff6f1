package tenants

import (
	"fmt"
	"strings"
	"testing"
)

func TestJournalIsCheckedAgainstTheRules(t *testing.T) {
	jobs := []job{{ID: 0}, {ID: 1, Turn: 1}, {ID: 2, Turn: 2}, {ID: 3, Tenant: 1}}
	limited, ordered, flooded := Load{Tenants: 2, Limit: 2}, Load{Tenants: 2, Ordered: true}, Load{Tenants: 1, FloodJobs: 3}
	for name, c := range map[string]struct {
		load    Load
		journal []execution
		left    int
		err     string
	}{
		"at the limit":     {limited, []execution{{2, 2, 3, false}, {0, 0, 2, false}, {1, 1, 3, false}, {3, 1, 3, false}}, 0, ""},
		"over the limit":   {limited, []execution{{2, 1.9, 3, false}, {0, 0, 2, false}, {1, 1, 3, true}}, 0, "tenant 0 exceeded"},
		"no limit":         {limited.Unlimited(), []execution{{0, 0, 2, false}, {1, 0, 2, false}, {2, 0, 2, true}}, 2, ""},
		"in order":         {ordered, []execution{{0, 0, 1, false}, {0, 1, 2, false}, {1, 2, 3, false}}, 2, ""},
		"overtaken":        {ordered, []execution{{0, 0, 1, false}, {2, 1, 2, false}}, 0, "out of order"},
		"ordered, at once": {ordered, []execution{{0, 0, 2, false}, {1, 1, 3, false}}, 0, "limit of 1"},
		"flood remains":    {flooded, []execution{{3, 0, 1, false}}, 3, ""},
		"starved":          {flooded, []execution{{0, 0, 1, false}}, 0, "job 3 of a quiet tenant"},
		"unknown job":      {limited, []execution{{4, 0, 1, false}}, 0, "not submitted"},
		"nothing":          {limited, nil, 0, "no job"},
	} {
		left, err := checkJournal(c.load, jobs, c.journal)
		if left != c.left || (err == nil) != (c.err == "") || !strings.Contains(fmt.Sprint(err), c.err) {
			t.Errorf("%s: %d jobs are left with the error %v, want %d and %q", name, left, err, c.left, c.err)
		}
	}
}
