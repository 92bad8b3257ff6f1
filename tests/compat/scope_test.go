package compat

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// TestStoredScopes fixes the text and the meaning of the scopes that links, dead-letter settings, triggers, schedules and
// redrives store. Add cases, but never change one.
func TestStoredScopes(t *testing.T) {
	type route struct{ source, destination string }
	orders := record.NewScope([]string{record.ExactPattern("orders"), "shop."})
	emails := record.NewScope([]string{record.ExactPattern("emails"), "sms."})
	for stored, tc := range map[record.Scope]struct {
		written         record.Scope
		allowed, denied []route
	}{
		"orders$ shop.": {
			orders.WithDestinations(orders),
			[]route{{"orders", "shop.a"}, {"shop.a", "orders"}},
			[]route{{"orders2", "orders"}, {"orders", "orders2"}},
		},
		"orders$ shop. > emails$ sms.": {
			orders.WithDestinations(emails),
			[]route{{"orders", "emails"}, {"shop.a", "sms.a"}},
			[]route{{"emails", "emails"}, {"orders", "orders"}, {"orders", "emails2"}},
		},
		"orders$ shop. > ":  {orders.WithDestinations(""), []route{{"orders", "any"}}, []route{{"any", "orders"}}},
		" > emails$ sms.":   {record.Scope("").WithDestinations(emails), []route{{"any", "emails"}}, []route{{"emails", "any"}}},
		"orders$ shop. > ~": {orders.WithDestinations(record.NoTopics), nil, []route{{"orders", "orders"}}},
	} {
		if tc.written != stored {
			t.Errorf("the scope %q is now written as %q", stored, tc.written)
		}
		for want, routes := range map[bool][]route{true: tc.allowed, false: tc.denied} {
			for _, r := range routes {
				if got := stored.Connects(r.source, r.destination); got != want {
					t.Errorf("the scope %q connects %s to %s: got %v, want %v", stored, r.source, r.destination, got, want)
				}
			}
		}
	}
}
