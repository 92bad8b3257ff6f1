package tenants

import (
	"testing"
	"time"
)

func TestFixedAxesShrinkTheGrid(t *testing.T) {
	all := Grid(func(*Load) {})
	for _, cell := range all {
		if err := cell.Validate(); err != nil || (cell.Rate > 0) != (cell.Name == Steady) {
			t.Errorf("the cell %+v has the error %v", cell, err)
		}
	}
	fixed := Grid(func(l *Load) { l.Tenants, l.Work = 7, time.Second })
	if len(all) != 160 || len(fixed) != 8 {
		t.Errorf("the grid has %d cells, and %d with two fixed axes, want 160 and 8", len(all), len(fixed))
	}
}
