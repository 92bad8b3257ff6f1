package steady

import (
	"strings"
	"testing"
)

// This fails when a constant of the server is renamed or moved.
func TestDivisionsMatchTheSource(t *testing.T) {
	if _, err := divide("../../..", divisions(DefaultSpeedup)); err != nil {
		t.Error(err)
	}
	unknown := []division{{files: "internal/background/background.go", values: []string{"noSuchInterval"}, by: 2}}
	if _, err := divide("../../..", unknown); err == nil || !strings.Contains(err.Error(), "noSuchInterval") {
		t.Errorf("got %v, want an error that names the missing constant", err)
	}
}

func TestDivisionChangesOnlyItsValues(t *testing.T) {
	const source = "package p\nconst period = 2 * time.Hour // time.Hour\nconst timeout = time.Hour\nvar x = f(time.Hour, time.Second)\n"
	const want = "package p\nconst period = ((2 * time.Hour) / 60) // time.Hour\nconst timeout = time.Hour\n" +
		"var x = f(((time.Hour) / 60), time.Second)\n"
	d := division{values: []string{"period", "time.Hour"}, except: []string{"timeout"}, by: 60}
	if got, err := d.apply([]byte(source), map[string]bool{}); err != nil || string(got) != want {
		t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
	}
}
