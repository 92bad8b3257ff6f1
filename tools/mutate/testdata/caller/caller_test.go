package caller

import (
	"testing"

	"github.com/spillway-mq/spillway/tools/mutate/testdata/window"
)

func TestCount(t *testing.T) {
	if window.Count(true, false) != 1 {
		t.Fail()
	}
}
